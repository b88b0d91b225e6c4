package gossip

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/leasemq/broker/internal/testing/tier"
)

func TestShardsShareGossipButBootstrapSeparately(t *testing.T) {
	tier.Integration(t)
	seed := start(t, options("a"))
	all := []*Gossip{seed}
	for i, name := range []string{"b", "c", "d", "e", "f"} {
		o := options(name, address(seed))
		o.Node.Shard = (i + 1) % 2
		all = append(all, start(t, o))
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for i, g := range all {
		wg.Go(func() {
			want := [][]string{{"a", "c", "e"}, {"b", "d", "f"}}[i%2]
			if got, err := g.Bootstrap(ctx, 3); err != nil || !slices.Equal(got, want) {
				t.Errorf("%s chose the log members %v (error %v), want %v", g.o.ID, got, err, want)
			}
		})
	}
	wg.Wait()
	for _, g := range all {
		await(t, g, "six nodes, three of them in its shard", func(own []Member) bool {
			everyone, _ := g.WatchAll()
			return len(own) == 3 && len(everyone) == 6
		})
	}
}

func TestNamesAreUniqueAcrossShards(t *testing.T) {
	home := start(t, options("a"))
	o := options("a", address(home))
	o.ID, o.Node.Shard = "other", 1
	g := start(t, o)
	await(t, g, "a conflict", func([]Member) bool { return g.Conflict() != nil })
}
