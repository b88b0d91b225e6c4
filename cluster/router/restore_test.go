package router_test

import (
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// The test follows the procedure in docs/operations.md.
func TestOperatorCanRemovePartitionsThatARestoredShardBringsBack(t *testing.T) {
	f := newFixture(t, 2)
	queues := map[string]settings.QueueConfig{"empty": standard(1), "full": standard(1), "full.fifo": fifo(1), "reused": fifo(1)}
	for name, cfg := range queues {
		if f.declare(name, cfg); name != "empty" {
			f.must(f.trySend(1, name, "group", "a"))
		}
	}
	f.stop(1)
	restore := f.Backup(1)
	f.restart(1)
	for name := range queues {
		f.must(f.Client(0).Delete(t.Context(), name))
	}
	f.declare("reused", standard(0))
	f.stop(1)
	restore()
	f.restart(1)

	f.awaitProblem(`"reused"`, "another kind", "delete that queue")
	f.must(f.Client(0).Delete(t.Context(), "reused"))
	for name, cfg := range queues {
		f.awaitProblem(`"`+name+`"`, "--shards 1", "broker queue rm")
		f.must(f.tryDeclare(1, name, cfg))
		if name == "full" {
			f.consume(0, name, 1)
		}
		f.must(f.Client(1).Delete(t.Context(), name))
		_, err := f.Client(1).Local().Queue(t.Context(), name)
		f.wantError(err, core.ErrNoQueue)
	}
	if status := f.status(0); len(status.Problems) > 0 || status.Shards[1].Contents.Messages > 0 {
		t.Errorf("got the problems %q and %d messages, want none", status.Problems, status.Shards[1].Contents.Messages)
	}
}

func TestOperatorCanRemoveOrphanedPartitionFromDrainingShard(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard())
	f.send(1, "q", "a")
	f.stop(1)
	restore := f.Backup(1)
	f.restart(1)
	f.must(f.Client(0).Delete(t.Context(), "q"))
	f.stop(1)
	restore()
	f.restart(1)
	f.must(f.tryDrain(0, 1))
	f.declare("q", standard(0))
	f.wantPlacement(0, "q", []int{0}, []int{0, 1})
	f.must(f.Client(0).Delete(t.Context(), "q"))
	f.awaitRetired(1)
}
