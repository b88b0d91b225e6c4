package replica

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/internal/wait"
)

func supports(p gossip.Member, f peers.Feature) bool {
	return slices.Contains(p.Node.Features, string(f))
}

// isOutdated reports whether p is running, and lacks store format 8. No connection to such a node is allowed.
func isOutdated(p gossip.Member) bool { return p.State == gossip.Alive && !supports(p, peers.Format8) }

// outdatedProblems returns a problem for each outdated node among the members.
func outdatedProblems(members []gossip.Member) (problems []string) {
	for _, p := range members {
		if isOutdated(p) {
			problems = append(problems, "node "+p.Node.Name+" is refused, because it runs v0.1.0: "+
				"upgrade the cluster to v0.2.0 first, or stop all nodes and then upgrade them")
		}
	}
	return problems
}

// runsOutdatedCluster reports whether a node of the given shard would start beside a cluster that still runs v0.1.0. That is
// so if an outdated node is the primary of any shard, or if at least half of this shard's running nodes are outdated. A shard
// whose primary is not outdated has only stray nodes, which must not keep the others from starting.
func runsOutdatedCluster(members []gossip.Member, shard int) bool {
	running := 0
	outdated := 0
	outdatedPrimary := false
	for _, p := range members {
		if p.State != gossip.Alive {
			continue
		}
		primary := p.Node.PrimaryEpoch > 0
		if primary && isOutdated(p) {
			outdatedPrimary = true
		}
		if p.Node.Shard != shard {
			continue
		}
		running++
		if isOutdated(p) {
			outdated++
		} else if primary {
			return false
		}
	}
	halfOutdated := outdated > 0 && 2*outdated >= running
	return outdatedPrimary || halfOutdated
}

// awaitSeeds waits until every seed has been tried, or until another running node is known. It looks for such a node after
// each discoveryTimeout, because a seed that drops packets takes seconds to fail.
func (m *membership) awaitSeeds(ctx context.Context) {
	isOther := func(p gossip.Member) bool { return p.State == gossip.Alive && p.Node.Name != m.opts.Node }
	for ctx.Err() == nil && wait.For(m.gossip.SeedsTried(), discoveryTimeout) {
		if slices.ContainsFunc(m.currentMembers(), isOther) {
			return
		}
	}
}

// awaitOutdatedNodes waits until this node would no longer start beside a cluster that runs v0.1.0. Call it before opening the
// store or the log, so that the node can still return to its earlier binary.
func (r *Replica) awaitOutdatedNodes(ctx context.Context) error {
	defer r.activity.Store("")
	r.members.awaitSeeds(ctx)
	for logged := ""; ; {
		members := r.members.currentMembers()
		if !runsOutdatedCluster(members, r.opts.Shard) {
			return ctx.Err() // if it has ended, the members may be incomplete
		}
		if reason := outdatedProblems(members)[0]; reason != logged {
			r.logger.Error("cannot join the cluster", "reason", reason)
			r.activity.Store(reason)
			logged = reason
		}
		if err := wait.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}
}

// checkDialects implements core.Options.CheckDialects. It relies on gossip, which covers all shards. It requires no node to be
// running, because nothing records that the upgrade has ended, and any later outage of a node would then refuse schedules.
func (m *membership) checkDialects() error {
	readsNoSchedules := func(p gossip.Member) bool { return !supports(p, peers.Format8) }
	return checkFeature(peers.CronDialects, slices.DeleteFunc(m.currentMembers(), readsNoSchedules))
}

// currentMembers returns the nodes of all shards that gossip knows, except those that have been removed.
func (m *membership) currentMembers() []gossip.Member {
	all, _ := m.gossip.WatchAll()
	return slices.DeleteFunc(slices.Clone(all), func(p gossip.Member) bool {
		removedHere := p.Node.Shard == m.opts.Shard && m.removed(p)
		return p.Node.Name == "" || removedHere || removalAnnounced(p, all) || m.forgotten(p)
	})
}

// checkFeature returns an error that names the members that may lack f. Those that are down count as they were last seen.
func checkFeature(f peers.Feature, members []gossip.Member) error {
	const down, old = " is down", " runs an earlier version"
	obstacles := map[string]string{}
	for _, p := range members {
		if p.State != gossip.Alive && !supports(p, f) {
			obstacles[p.Node.Name] = down
		}
	}
	for _, p := range members {
		switch name := p.Node.Name; {
		case p.State != gossip.Alive:
		case !supports(p, f):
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
