package router_test

import (
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// interruptedDelete starts three shards. The returned function deletes the queue "q", and calls meanwhile when the
// router checks the permission again. The deletion has read the queue's placement by then, but has changed nothing.
func interruptedDelete(t *testing.T) (_ *fixture, deleteQueue func(meanwhile func()) error) {
	var hook atomic.Pointer[func()]
	f := newFixture(t, 3, func(o *core.Options) {
		usertest.Of(o).Access = func() *access.Policy {
			if meanwhile := hook.Swap(nil); meanwhile != nil {
				(*meanwhile)()
			}
			return nil
		}
	})
	return f, func(meanwhile func()) error {
		skipFirstCheck := func() { hook.Store(&meanwhile) }
		hook.Store(&skipFirstCheck)
		return f.Shard(0).Engine.Client(core.Principal{Name: "ann"}).Delete(t.Context(), "q")
	}
}

func TestDeletionCoversPartitionThatIsAddedMeanwhile(t *testing.T) {
	for name, shard := range map[string]int{"queue on the home shard": 0, "queue on another shard": 1} {
		t.Run(name, func(t *testing.T) {
			f, deleteQueue := interruptedDelete(t)
			f.declare("q", standard(shard))
			f.wantError(deleteQueue(func() {
				f.must(f.configure(0, "q", func(c *settings.QueueConfig) { c.Shards.List = []int{2} }))
				f.send(2, "q", "old")
				f.stop(2)
			}), core.ErrShardUnavailable)
			f.wantError(f.tryDeclare(0, "q", standard(0)), core.ErrShardUnavailable)
			f.restart(2)
			f.eventually("the name is free", func() bool { return f.tryDeclare(0, "q", standard()) == nil })
			f.wantStored("q", 0, 0, 0)
		})
	}
}

func TestDeletionSparesQueueThatIsCreatedAgainMeanwhile(t *testing.T) {
	f, deleteQueue := interruptedDelete(t)
	f.declare("q", standard(1))
	f.wantError(deleteQueue(func() {
		f.must(f.Client(0).Delete(t.Context(), "q"))
		f.declare("q", standard(2))
		f.send(2, "q", "new")
	}), core.ErrNoQueue)
	f.consume(0, "q", 1)
}
