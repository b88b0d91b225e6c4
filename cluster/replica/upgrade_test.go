package replica

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/peers"
)

func TestFeatureCheckNamesOldAndAbsentNodes(t *testing.T) {
	current := func(name string, state gossip.State) gossip.Member {
		return gossip.Member{Node: gossip.Node{Name: name, Features: []string{string(peers.CronDialects)}}, State: state}
	}
	old := func(name string, state gossip.State) gossip.Member {
		return gossip.Member{Node: gossip.Node{Name: name}, State: state}
	}
	b := current("b", gossip.Alive)
	for name, c := range map[string]struct {
		others []gossip.Member
		want   string
	}{
		"upgraded":             {[]gossip.Member{b}, "<nil>"},
		"old":                  {[]gossip.Member{old("b", gossip.Alive)}, "node b runs an earlier version"},
		"never seen":           {nil, "<nil>"},
		"down":                 {[]gossip.Member{current("b", gossip.Dead)}, "<nil>"},
		"replaced":             {[]gossip.Member{b, old("b", gossip.Left)}, "<nil>"},
		"two of one name":      {[]gossip.Member{old("b", gossip.Alive), b}, "node b runs an earlier version"},
		"other shard is old":   {[]gossip.Member{b, old("x", gossip.Alive), old("y", gossip.Left)}, "node x runs an earlier version, node y is down"},
		"other shard has left": {[]gossip.Member{b, current("x", gossip.Left)}, "<nil>"},
	} {
		err := checkFeature(peers.CronDialects, append(c.others, current("a", gossip.Alive)))
		if fmt.Sprint(err) != c.want {
			t.Errorf("%s: got %v, want %s", name, err, c.want)
		}
	}
}

func TestNodeWaitsForAnOutdatedClusterButNotForAStrayNode(t *testing.T) {
	// Each member is described by words. The starting node belongs to shard 0, and is not listed.
	for description, want := range map[string]bool{
		"new, new":                     false,
		"old primary, old":             true,
		"old, old":                     true,
		"old":                          true,
		"old primary, new":             true,
		"old, new":                     false,
		"old, old, new primary":        false,
		"old primary dead, old dead":   false,
		"new, new, old primary far":    true,
		"new, new, old far":            false,
		"new primary, old primary far": false,
		"old, old, new primary far":    true,
		"old, new primary dead":        true,
	} {
		var members []gossip.Member
		for words := range strings.SplitSeq("new, "+description, ", ") {
			p := gossip.Member{State: gossip.Alive}
			for word := range strings.FieldsSeq(words) {
				switch word {
				case "new":
					p.Node.Features = []string{string(peers.Format8)}
				case "primary":
					p.Node.PrimaryEpoch = 1
				case "dead":
					p.State = gossip.Dead
				case "far":
					p.Node.Shard = 1
				}
			}
			members = append(members, p)
		}
		if got := runsOutdatedCluster(members, 0); got != want {
			t.Errorf("beside %q, waiting is %t, want %t", description, got, want)
		}
	}
}
