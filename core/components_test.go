package core

import (
	"errors"
	"hash/maphash"
	"log/slog"
	"slices"
	"testing"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// newTestSequencer returns a sequencer that is not running, so edits accumulate in its open batch.
func newTestSequencer() *sequencer {
	life := lifecycle.New(slog.New(slog.DiscardHandler), nil)
	return newSequencer(life, clock.New(clock.Options{Logger: life.Log}), new(event.Bus), 1)
}

func TestDedupOverlayWaitsForOriginalBatch(t *testing.T) {
	overlay := dedupOverlay{{1}: {batch: 7}}
	overlay.durable(6, []dedupKey{{1}}) // the entry was written by batch 7, so it must outlive the commit of batch 6
	key := func(b byte) dedupKeys { return dedupKeys{byScope: [2]dedupKey{settings.DedupQueue: {b}}} }
	pending := []pendingMessage{{dedup: key(1)}, {dedup: key(2)}, {dedup: key(2)}}
	batch, err := overlay.findDuplicates(&dedupIndex{clock: newTestSequencer().clock}, 1, pending)
	fresh := len(slices.DeleteFunc(pending, func(d pendingMessage) bool { return d.original != nil || d.sameAs != nil }))
	if fresh != 1 || batch != 7 || err != nil {
		t.Errorf("findDuplicates returned %d new messages, commit batch %d to wait for, and error %v; want 1, 7, nil", fresh, batch, err)
	}
}

func TestBodyStoreReapsOnlyClosedUnreferencedSegments(t *testing.T) {
	seq := newTestSequencer()
	bodies := bodyStore{seq: seq, byID: map[QID]*bodySegment{}, maxBytes: 1}
	for _, refs := range []int64{0, 0, 1, 0, 0} {
		id, _ := bodies.add(seq.open, []byte("body"))
		bodies.addRefs(seq.open, id, refs)
	}
	bodies.markDead(seq.open)
	if got, want := bodies.takeDead(10), []Ref{{QID: 1, Seq: 2}, {QID: 4, Seq: 4}}; !slices.Equal(got, want) {
		t.Errorf("ranges of unreferenced body segments = %v, want %v", got, want)
	}
}

func TestRetainedExpirySparesReplacedMessage(t *testing.T) {
	seq := newTestSequencer()
	store := retainedStore{discards: discard.NewCounter(nil), seq: seq, usage: retainedUsage{seed: maphash.MakeSeed()}}
	store.put(seq.open, "topic", message.AppendRecord(nil, &Message{}, MessageID{}, 0, 0, 0))
	// The put above added one edit. Expiry must skip the message until its batch, number 1, is durable. Deleting the
	// message then adds two edits: one for the message, and one for the record of its publisher.
	for durable, want := range []int{1, 3} {
		if err := store.drop("topic", uint64(durable)); err != nil || len(seq.open.change.Edits) != want {
			t.Errorf("after an expiry scan that saw commits up to batch %d, the open batch has %d edits (error %v), want %d", durable, len(seq.open.change.Edits), err, want)
		}
	}
}

func TestCatalogKeepsRecreatedQueue(t *testing.T) {
	c := newQueueTable()
	deleted, recreated := &queue{name: "q"}, &queue{name: "q"}
	c.add(deleted)
	c.add(recreated)
	c.remove(deleted)
	if c.get("q") != recreated {
		t.Error("removing a deleted queue from the catalog also removed a newer queue with the same name")
	}
}

func TestLifecycleKeepsFirstFailure(t *testing.T) {
	life, aborts := newTestSequencer().life, 0
	for _, cause := range []error{ErrDiskFull, ErrCorrupt} {
		_ = life.Fail(cause, func(error) { aborts++ })
	}
	if err := life.CheckServing(); !errors.Is(err, ErrStopped) || !errors.Is(err, ErrDiskFull) || aborts != 1 {
		t.Errorf("got error %v and %d calls of the failure callback, want an error wrapping ErrStopped and ErrDiskFull, and 1 call", err, aborts)
	}
}
