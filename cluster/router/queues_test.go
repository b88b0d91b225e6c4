package router_test

import (
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestRepeatedCreateWaitsForPartitionAfterFailoverOfHomeShard(t *testing.T) {
	var delay atomic.Pointer[func()]
	f := newFixture(t, 3, withSlowHome(&delay))
	f.declare("slow", standard(0))
	f.declare("elsewhere", standard(0, 1))
	f.stop(2)
	_, _, err := f.Client(0).Local().Declare(t.Context(), "q", standard()) // the primary fails before it responds
	f.must(err)
	f.stop(0)
	delay.Store(new(func() { <-t.Context().Done() })) // the next term never finishes comparing the copies
	f.restart(0)
	f.wantError(f.tryDeclare(1, "q", standard()), core.ErrShardUnavailable)
	f.must(f.tryDeclare(1, "elsewhere", standard(0, 1)))

	// SQS, STOMP and OpenWire look a queue up before they create it, so their clients can still start.
	_, err = f.Client(1).Queue(t.Context(), "q")
	f.must(err)

	f.restart(2)
	f.must(f.tryDeclare(1, "q", standard()))
	f.wantStored("q", 0, 0, 0)
}

func TestRepeatedCreateOfConfirmedQueueSucceedsWhileShardsAreDown(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	f.stop(0)
	f.must(f.tryDeclare(1, "q", standard()))
	f.restart(0)
	f.eventually("the copy has been compared", func() bool { return f.status(0).Shards[2].CatalogCurrent })
	f.stop(2)
	f.must(f.tryDeclare(1, "q", standard()))
}
