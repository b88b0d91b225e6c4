package router_test

import (
	"errors"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// produce sends a producer's message with the given sequence number, and reports whether it was a duplicate.
func (f *fixture) produce(via int, queue, producer string, seq int64) (duplicate bool, err error) {
	tx := f.stage(f.Client(via), sendStep(queue, ""))
	tx.Deduplicate(producer, seq)
	_, err = tx.Commit(f.t.Context())
	return tx.Duplicate(), err
}

// produceAll sends one message for each of 40 producers. Like a failover client, it repeats a send that is refused.
func (f *fixture) produceAll(via int, queue string, seq int64, wantDuplicate bool) {
	f.t.Helper()
	for _, producer := range numbered("producer", 40) {
		f.eventually("the message is accepted", func() bool {
			duplicate, err := f.produce(via, queue, producer, seq)
			if errors.Is(err, core.ErrShardUnavailable) {
				return false
			}
			if err != nil || duplicate != wantDuplicate {
				f.t.Fatalf("message %d of %s: got duplicate = %v and error %v, want %v", seq, producer, duplicate, err, wantDuplicate)
			}
			return true
		})
	}
}

func TestProducerStaysOnOneShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	for via := range 3 {
		f.produceAll(via, "q", 1, via > 0)
	}
	for shard := range 3 {
		if n := f.local(shard, "q").Messages; n < 5 {
			t.Errorf("shard %d has only %d of the 40 producers", shard, n)
		}
	}
	var onLast, elsewhere string
	for _, producer := range numbered("producer", 40) {
		before := f.local(2, "q").Messages
		_, err := f.produce(0, "q", producer, 2)
		f.must(err)
		if f.local(2, "q").Messages > before {
			onLast = producer
		} else {
			elsewhere = producer
		}
	}
	f.stop(2)
	_, err := f.produce(0, "q", elsewhere, 3)
	f.must(err)
	_, err = f.produce(0, "q", onLast, 2)
	f.wantError(err, core.ErrShardUnavailable)
	f.restart(2)
	f.produceAll(1, "q", 2, true)
}

func TestReplayIsStoredOnceAfterThePlacementChanges(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard())
	f.produceAll(0, "q", 1, false)
	f.Start(2)
	f.Add(2)
	f.produceAll(2, "q", 1, true)
	f.produceAll(1, "q", 2, false)
	if f.local(2, "q").Messages == 0 {
		t.Error("no producer moved to the new shard")
	}
	f.setShards("q", 1)
	f.produceAll(0, "q", 2, true)
	f.produceAll(0, "q", 3, false)
	f.setShards("q", 0, 2)
	f.produceAll(1, "q", 3, true)
}

func TestProducerDoesNotMoveWhileItsShardHasTheOldPlacement(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1))
	f.Network.Cut(0, 1)
	f.AwaitLink(0, 1, false)
	_, err := f.Client(0).Configure(t.Context(), "q", func(cfg *settings.QueueConfig) error {
		cfg.Shards = settings.ShardSet{List: []int{2}}
		return nil
	})
	f.wantError(err, core.ErrShardUnavailable)
	f.eventually("shard 2 has the new placement", func() bool {
		route, err := f.Shard(2).Engine.Catalog().Route("q")
		return err == nil && route.Sends[0] == 2
	})
	_, err = f.produce(2, "q", "producer000", 1)
	f.wantError(err, core.ErrShardUnavailable)
	f.produceAll(1, "q", 1, false)
	f.Network.Heal(0, 1)
	f.produceAll(2, "q", 1, true)
	f.wantStored("q", 0, 40, 0)
}

func TestProducersLeaveADrainingShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	f.produceAll(0, "q", 1, false)
	backlog := f.local(2, "q").Messages
	f.must(f.Shard(0).Router.Drain(t.Context(), 2))
	f.produceAll(2, "q", 1, true)
	f.produceAll(2, "q", 2, false)
	if n := f.local(2, "q").Messages; n != backlog {
		t.Errorf("the draining shard has %d messages, want its backlog of %d", n, backlog)
	}
}

func TestReplayIsStoredOnceAfterItsShardHasRetired(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	f.produceAll(0, "q", 1, false)
	f.consume(0, "q", 40)
	f.must(f.Shard(0).Router.Drain(t.Context(), 2))
	f.awaitRetirement(2, "q")
	f.Stop(2)
	f.produceAll(1, "q", 1, true)
}
