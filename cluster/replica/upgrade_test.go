package replica

import (
	"fmt"
	"testing"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/peers"
)

func TestFeatureCheckNamesOldAndAbsentNodes(t *testing.T) {
	current := func(name string, state gossip.State) gossip.Member {
		return gossip.Member{Node: gossip.Node{Name: name, Features: []string{string(peers.Format8)}}, State: state}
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
		"never seen":           {nil, "node b is down"},
		"down":                 {[]gossip.Member{current("b", gossip.Dead)}, "node b is down"},
		"replaced":             {[]gossip.Member{b, old("b", gossip.Left)}, "<nil>"},
		"two of one name":      {[]gossip.Member{old("b", gossip.Alive), b}, "node b runs an earlier version"},
		"other shard is old":   {[]gossip.Member{b, old("x", gossip.Alive), old("y", gossip.Left)}, "node x runs an earlier version, node y is down"},
		"other shard has left": {[]gossip.Member{b, current("x", gossip.Left)}, "<nil>"},
	} {
		err := checkFeature(peers.Format8, []string{"a", "b"}, append(c.others, current("a", gossip.Alive)))
		if fmt.Sprint(err) != c.want {
			t.Errorf("%s: got %v, want %s", name, err, c.want)
		}
	}
}
