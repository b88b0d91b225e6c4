package core

import (
	"testing"
	"time"
)

// A great many groups whose delays end at once, or in another order than they were
// met, keep the lock of their queue for a moment only: commits of all queues wait for
// it.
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
	case <-time.After(20 * time.Second): // it takes a fraction of a second
		t.Fatal("the groups are still being woken")
	}
	if n := len(dp.lanes.sleeping); n != 0 {
		t.Errorf("%d groups sleep on", n)
	}
}
