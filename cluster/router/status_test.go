package router_test

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestStatusDescribesEveryShardFromAnyShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	f.status(0) // the count of partitions must not stay cached
	f.declare("other", standard(2))
	f.send(2, "q", "a", "b", "c")
	f.send(0, "other", "d")
	_, err := f.Client(2).Publish(t.Context(), "q", []core.Message{{Body: []byte("e"), Delay: 10 * time.Minute}}, nil)
	f.must(err)
	f.receive(0, "q", 1)
	f.Start(3)
	f.eventually("shard 3 has joined and is current", func() bool {
		shards := f.status(0).Shards
		return len(shards) == 4 && !slices.ContainsFunc(shards, func(s router.ShardStatus) bool { return !s.CatalogCurrent })
	})
	for via := range 3 {
		status := f.status(via)
		if len(status.Problems) > 0 {
			t.Fatalf("problems: %q", status.Problems)
		}
		if s := status.Shards[3]; s.State != router.Joined || !s.Reachable {
			t.Errorf("shard 3 through shard %d: %+v", via, s)
		}
		c := status.Shards[2].Contents
		if got := []int64{int64(c.Partitions), c.Messages, c.Ready, c.InFlight, c.Delayed}; !slices.Equal(got, []int64{2, 5, 3, 1, 1}) || c.Largest[0].Queue != "q" {
			t.Errorf("shard 2 through shard %d: %+v", via, c)
		}
	}
	if links := f.Shard(0).Router.Links(); len(links) != 2 || links[1].Shard != 2 || !links[1].Reachable || links[1].Calls == 0 {
		t.Errorf("links: %+v", links)
	}
}

func TestStatusWorksWhileShardsAreDownOrSilent(t *testing.T) {
	f := newFixture(t, 3)
	f.stop(0)
	f.Network.Pause(1, 2)
	status := f.status(1)
	for shard, s := range status.Shards {
		if s.State != router.Active || s.Reachable != (shard == 1) || (s.Contents != nil) != (shard == 1) {
			t.Errorf("shard %d: %+v", shard, s)
		}
	}
	if len(status.Shards) != 3 || len(status.Problems) != 2 {
		t.Errorf("got %+v", status)
	}
}

func TestCountsAreSumsAndNeverSilentlyPartial(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1, 2))
	f.send(1, "q", "a")
	f.send(2, "q", "bb", "cc")
	f.receive(2, "q", 1)
	f.must(f.tryDeclare(1, "internal/x", settings.DefaultQueueConfig(settings.KindStandard)))
	f.send(1, "internal/x", "d")
	oldest := min(f.local(1, "q").OldestAt, f.local(2, "q").OldestAt) // each shard has its own clock
	for via := range 3 {
		got, err := f.Client(via).Stats(t.Context(), "q")
		if err != nil || got.Messages != 3 || got.Ready != 2 || got.InFlight != 1 || got.Bytes != 5 || got.OldestAt != oldest {
			t.Errorf("through shard %d: got %+v, %v", via, got, err)
		}
		if got, err = f.Client(via).Stats(t.Context(), "internal/x"); err != nil || got.Messages != 1 {
			t.Errorf("internal queue through shard %d: got %+v, %v", via, got, err)
		}
		_, err = f.Client(via).Stats(t.Context(), "missing")
		f.wantError(err, core.ErrNoQueue)
	}
	f.stop(2)
	got, err := f.Client(0).Stats(t.Context(), "q")
	f.wantError(err, core.ErrShardUnavailable)
	if got.Messages != 1 {
		t.Errorf("partial sums: %+v", got)
	}
}
