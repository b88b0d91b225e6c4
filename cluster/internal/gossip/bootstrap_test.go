package gossip

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Five nodes vote in random order, each with a partial and outdated view of the others. No node learns of another
// node's decision, yet all decisions must name the same log members.
func TestNodesWithDifferentViewsDecideOnOneList(t *testing.T) {
	tier.Integration(t)
	const nodes = 5
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 0))
		var views [nodes][nodes]Node
		for i := range nodes {
			views[i][i].Name = string(rune('a' + i))
		}
		var decided []string
		for step := range 600 {
			i, j := r.IntN(nodes), r.IntN(nodes)
			// In this step, node i may learn node j's state. A node makes a proposal only if it knows of no node with a
			// lower name. The test wants competing proposals, so in the early steps it rarely lets a node discover one
			// with a lower name.
			if views[j][j].LogMembers == nil && (j > i || views[i][j].Name != "" || r.IntN(300) < step) {
				views[i][j] = views[j][j]
			}
			self := &views[i][i]
			if self.LogMembers != nil {
				continue
			}
			var found []Member
			for _, n := range views[i] {
				if n.Name != "" {
					found = append(found, Member{Node: n})
				}
			}
			var preferred []string
			if len(found) >= 3 && found[0].Node.Name == self.Name {
				preferred = sortedNames(found[:3])
			}
			self.vote(found, preferred)
			if decided == nil {
				decided = self.LogMembers
			} else if self.LogMembers != nil && !slices.Equal(decided, self.LogMembers) {
				t.Fatalf("seed %d: nodes decided on both %v and %v", seed, decided, self.LogMembers)
			}
		}
		if decided == nil {
			t.Fatalf("seed %d: no node decided", seed)
		}
	}
}

func TestWitnessesAndSeedsArePreferredAsLogMembers(t *testing.T) {
	g := &Gossip{o: Options{Seeds: []string{"127.0.0.1:2", "127.0.0.1:3"}}}
	var found []Member
	for port, name := range []string{"a", "b", "c", "d", "w"} {
		address := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), uint16(port))
		found = append(found, Member{Address: address, Node: Node{Name: name, Roles: []string{"broker", RoleLog}}})
	}
	found[4].Node.Roles = []string{RoleLog}
	if got := g.choose(found, 3); !slices.Equal(got, []string{"c", "d", "w"}) {
		t.Errorf("chose %v, want the seeds and the witness", got)
	}
}

// A seed that is down may be the last member of an existing cluster that has data.
func TestNewClusterWaitsForEverySeed(t *testing.T) {
	late := options("z")
	late.Bind = netip.MustParseAddrPort(clustertest.FreeAddresses(t, 1)[0])
	a := start(t, options("a", late.Bind.String()))
	all := []*Gossip{a, start(t, options("b", address(a))), start(t, options("c", address(a)))}
	await(t, a, "three members alive", func(ms []Member) bool { return alive(ms) == 3 })
	found, err := candidates(a.Members(), a.Self(), len(all))
	_, _ = a.negotiate(found, len(all), time.Hour)
	if err != nil || a.Self().Node.Proposal != nil {
		t.Fatalf("proposed %v (error %v) although a seed is missing", a.Self().Node.Proposal, err)
	}
	start(t, late)
	await(t, a, "the seed", func(ms []Member) bool { return alive(ms) == 4 })
	_, _ = a.negotiate(found, len(all), time.Hour)
	if a.Self().Node.Proposal == nil {
		t.Errorf("no proposal after the seed has started; missing seeds: %v", a.MissingSeeds())
	}
}
