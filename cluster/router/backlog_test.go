package router_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
)

func TestPurgeEmptiesEveryPartition(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	for via := range 3 {
		for shard := range 3 {
			f.send(shard, "q", "a", "b")
		}
		f.receive(1, "q", 1)
		f.must(f.Client(via).Purge(t.Context(), "q"))
		f.wantStored("q", 0, 0, 0)
		f.wantError(f.Client(via).Purge(t.Context(), "missing"), core.ErrNoQueue)
	}
}

func TestPurgeDeletesNothingWhileAPartitionIsMissing(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	for shard := range 3 {
		f.send(shard, "q", "a")
	}
	f.stop(2)
	f.wantError(f.Client(1).Purge(t.Context(), "q"), core.ErrShardUnavailable)
	f.restart(2)
	f.wantStored("q", 1, 1, 1)
}

func TestRepeatedOrLatePurgeKeepsNewerMessages(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	c, now := f.Client(1), f.Shard(1).Engine.Now()
	q, err := c.Queue(t.Context(), "q")
	f.must(err)
	f.send(1, "q", "old")
	f.wantError(core.PartitionOf(c, "q").Purge(t.Context(), q.QID, now-1), core.ErrShardUnavailable)
	f.wantStored("q", 0, 1)
	for want := range int64(2) {
		f.must(core.PartitionOf(c, "q").Purge(t.Context(), q.QID, now+time.Hour.Milliseconds()))
		f.wantStored("q", 0, want)
		f.send(1, "q", "new")
	}
}

// peekAll pages through a queue. Each page is requested through the next shard.
func (f *fixture) peekAll(shards int, queue string, limit int) (all []core.Peeked, pages int) {
	f.t.Helper()
	for pos := (core.PeekPos{}); ; pages++ {
		page, next, err := f.Client(pages%shards).Peek(f.t.Context(), queue, pos, limit)
		f.must(err)
		if next == pos {
			return all, pages
		}
		all, pos = append(all, page...), next
	}
}

func TestPeekPagesThroughAllPartitions(t *testing.T) {
	f := newFixture(t, 4)
	f.declare("q", standard())
	f.send(0, "q", numbered("a", 4)...)
	f.send(1, "q", numbered("b", 3)...)
	f.send(3, "q", numbered("d", 5)...)
	want := slices.Concat(numbered("a", 4), numbered("b", 3), numbered("d", 5))
	var all []core.Peeked
	for _, limit := range []int{1, 3, 4, 100} {
		var got []string
		var pages int
		all, pages = f.peekAll(4, "q", limit)
		for _, p := range all {
			got = append(got, string(p.Body))
		}
		if !slices.Equal(got, want) || pages != (len(want)+limit-1)/limit {
			t.Fatalf("limit %d: got %v in %d pages", limit, got, pages)
		}
	}
	for _, p := range all[2:10] {
		f.must(errors.Join(f.trySettle(2, "q", core.SettleDelete, string(f.Client(0).AppendHandle(nil, p.Receipt)))...))
	}
	f.wantStored("q", 2, 0, 0, 2)
	f.stop(3)
	_, _, err := f.Client(0).Peek(t.Context(), "q", core.PeekPos{}, 100)
	f.wantError(err, core.ErrShardUnavailable)
}

func TestPeekLimitsBytesAcrossPartitions(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard())
	const size = 200 << 10
	for shard := range 2 {
		f.send(shard, "q", slices.Repeat([]string{string(bytes.Repeat([]byte{'x'}, size))}, 15)...)
	}
	if all, pages := f.peekAll(2, "q", 100); len(all) != 30 || pages != 2 || len(all[20].Body) != size {
		t.Errorf("got %d messages in %d pages", len(all), pages)
	}
}

// onAudit is a log handler that calls a function for each audit log entry.
type onAudit struct {
	slog.Handler
	f func()
}

func (onAudit) Enabled(context.Context, slog.Level) bool    { return true }
func (h onAudit) Handle(context.Context, slog.Record) error { h.f(); return nil }

func TestPurgeFailsIfAShardIsLostHalfway(t *testing.T) {
	var f *fixture
	f = newFixture(t, 2, func(o *core.Options) {
		if o.Shard == 1 { // the shard writes the entry after it has purged its partition, and before it responds
			o.Audit = audit.New(onAudit{slog.DiscardHandler, func() { f.Network.Cut(0, 1) }})
		}
	})
	f.declare("q", standard())
	err := f.Shard(0).Engine.Client(core.Principal{Name: "ann"}).Purge(t.Context(), "q")
	f.wantError(err, core.ErrOutcomeUnknown)
	if errors.Is(err, core.ErrShardUnavailable) || !strings.Contains(err.Error(), "shards [1]") {
		t.Errorf("got %v, want an unknown outcome on shard 1", err)
	}
}
