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
	q := &queue{engine: &Engine{}, due: &dueLane{}}
	q.setRecord(&queueRecord{Config: QueueConfig{Kind: KindFIFO}})
	q.tail = q.newLane(Place{}, laneState{})
	awake := make(chan struct{})
	go func() {
		defer close(awake)
		for i := range groups {
			q.sleep(&lane{place: Place{Kind: PlaceGroup, N: uint64(i)}, atTail: true, count: 1}, Seq(i), int64(i*7919%groups))
		}
		q.due.ripe(q, groups)
	}()
	select {
	case <-awake:
	case <-time.After(20 * time.Second): // it takes a fraction of a second
		t.Fatal("the groups are still being woken")
	}
	if n := len(q.sleeping); n != 0 {
		t.Errorf("%d groups sleep on", n)
	}
}
