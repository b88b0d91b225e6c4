package gossip

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestShardsShareGossipButBootstrapSeparately(t *testing.T) {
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

func TestVersionsWithoutShardsSeeNoRoleInOtherShards(t *testing.T) {
	n := Node{
		Name: "a1", Shard: 1, Route: "host:1", Relay: "host:2", Roles: []string{"broker", RoleLog},
		PrimaryEpoch: 7, Expect: 3, LogMembers: []string{"a1", "b1", "w1"},
	}
	encoded, err := n.encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := decode(encoded); err != nil || !cmp.Equal(got, n) {
		t.Errorf("decoded %+v (error %v), want %+v", got, err, n)
	}
	var old Node // decoded as versions without shards do
	if err := json.Unmarshal(encoded, &old); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(Node{Name: "a1", Roles: []string{RoleLog}, Leaving: true, Elastic: true}, old); diff != "" {
		t.Errorf("view of an older version (-want +got):\n%s", diff)
	}
	if found, err := candidates([]Member{{ID: "x", Node: old, State: Alive}}, Member{}, 3); len(found) > 0 || err != nil {
		t.Errorf("an older version considers %v for its log (error %v)", found, err)
	}
}
