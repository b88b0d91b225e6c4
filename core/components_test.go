package core

import (
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/settings"
)

func TestDedupOverlayWaitsForOriginalBatch(t *testing.T) {
	overlay := dedupOverlay{{1}: {batch: 7}}
	overlay.durable(6, []dedupKey{{1}}) // the entry was written by batch 7, so it must outlive the commit of batch 6
	key := func(b byte) dedupKeys { return dedupKeys{byScope: [2]dedupKey{settings.DedupQueue: {b}}} }
	pending := []pendingMessage{{dedup: key(1)}, {dedup: key(2)}, {dedup: key(2)}}
	batch, err := overlay.findDuplicates(&dedupIndex{clock: clock.New(clock.Options{Logger: slog.Default()})}, 1, pending)
	fresh := len(slices.DeleteFunc(pending, func(d pendingMessage) bool { return d.original != nil || d.sameAs != nil }))
	if fresh != 1 || batch != 7 || err != nil {
		t.Errorf("findDuplicates returned %d new messages, commit batch %d to wait for, and error %v; want 1, 7, nil", fresh, batch, err)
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
	life := lifecycle.New(slog.New(slog.DiscardHandler), nil)
	aborts := 0
	for _, cause := range []error{ErrDiskFull, ErrCorrupt} {
		_ = life.Fail(cause, func(error) { aborts++ })
	}
	if err := life.CheckServing(); !errors.Is(err, ErrStopped) || !errors.Is(err, ErrDiskFull) || aborts != 1 {
		t.Errorf("got error %v and %d calls of the failure callback, want an error wrapping ErrStopped and ErrDiskFull, and 1 call", err, aborts)
	}
}
