package replica

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/peers"
)

// checkUpgraded implements core.Options.CheckUpgraded. It relies on gossip rather than on the nodes' statuses, because gossip
// covers all shards, and knows every node of a new cluster before the first primary is elected.
func (m *membership) checkUpgraded() error {
	return checkFeature(peers.Format8, slices.Concat(m.brokers(), m.meta.get().logMembers()), m.currentMembers())
}

// checkDialects implements core.Options.CheckDialects. It requires no node to be running, because nothing records that the
// upgrade has ended, and any later outage of a node would then refuse schedules.
func (m *membership) checkDialects() error {
	return checkFeature(peers.CronDialects, nil, m.currentMembers())
}

// currentMembers returns the nodes of all shards that gossip knows, except those that have been removed.
func (m *membership) currentMembers() []gossip.Member {
	all, _ := m.gossip.WatchAll()
	return slices.DeleteFunc(slices.Clone(all), func(p gossip.Member) bool {
		removedHere := p.Node.Shard == m.opts.Shard && m.removed(p)
		return p.Node.Name == "" || removedHere || removalAnnounced(p, all) || m.forgotten(p)
	})
}

// checkFeature returns an error that names the nodes that may lack f. The required nodes must be running, because they
// could return with any version. Other members count as they were last seen.
func checkFeature(f peers.Feature, required []string, members []gossip.Member) error {
	const down, old = " is down", " runs an earlier version"
	obstacles := map[string]string{}
	for _, name := range required {
		obstacles[name] = down
	}
	supports := func(p gossip.Member) bool { return slices.Contains(p.Node.Features, string(f)) }
	for _, p := range members {
		if p.State != gossip.Alive && !supports(p) {
			obstacles[p.Node.Name] = down
		}
	}
	for _, p := range members {
		switch name := p.Node.Name; {
		case p.State != gossip.Alive:
		case !supports(p):
			obstacles[name] = old
		case obstacles[name] == down:
			delete(obstacles, name)
		}
	}
	if len(obstacles) == 0 {
		return nil
	}
	var texts []string
	for _, name := range slices.Sorted(maps.Keys(obstacles)) {
		texts = append(texts, "node "+name+obstacles[name])
	}
	return errors.New(strings.Join(texts, ", "))
}
