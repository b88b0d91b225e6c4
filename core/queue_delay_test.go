package core

import (
	"testing"
	"time"
)

// Waking many delayed groups must be fast in any order, because it holds the queue lock and so blocks the
// commits of all queues.
func TestManyGroupsWakeAtOnce(t *testing.T) {
	const groups = 300_000
	dp := newTestDispatcher(KindFIFO)
	awake := make(chan struct{})
	go func() {
		defer close(awake)
		for i := range groups {
			dp.lanes.sleep(&lane{place: Place{Kind: PlaceGroup, N: uint64(i)}, atTail: true, count: 1}, Seq(i), int64(i*7919%groups))
		}
		dp.advance(groups)
	}()
	select {
	case <-awake:
	case <-time.After(20 * time.Second): // normally takes under a second
		t.Fatal("the groups are still being woken")
	}
	if n := len(dp.lanes.sleeping); n != 0 {
		t.Errorf("%d groups are still sleeping", n)
	}
}
