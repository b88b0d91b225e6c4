package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

var errRemoved = errors.New("this node was removed with 'broker cluster remove'; " +
	"to add it again, start it with an empty data directory")

// removed reports whether this node was removed from the cluster. A removal applies to one data directory. If the node
// starts again under the same name with a new data directory, it counts as a new node and removed returns false.
func (md *metadata) removed() bool {
	e := md.Brokers.Find(md.Node)
	return e.Removed && e.ID == md.ID
}

// isRemoved reports whether the named broker was removed and has not joined again.
func (m *membership) isRemoved(name string) bool { return m.meta.get().Brokers.Find(name).Removed }

// removed reports whether p was removed from this shard. A running node with the same name and a new data directory was not.
func (m *membership) removed(p gossip.Member) bool {
	e := m.meta.get().Brokers.Find(p.Node.Name)
	return e.Removed && (e.ID == p.OriginalID() || p.State != gossip.Alive)
}

// announceRemovals gossips the removed brokers that gossip still lists, because the other shards lack this shard's roster.
func (m *membership) announceRemovals() {
	var names []string
	for _, p := range m.gossip.Members() {
		if m.removed(p) {
			names = append(names, p.Node.Name)
		}
	}
	slices.Sort(names)
	_ = m.gossip.Update(func(n *gossip.Node) { n.Removed = slices.Compact(names) }) // names that do not fit are left out
}

// removalAnnounced reports whether p is not running, and a running node of its shard announces that it was removed.
func removalAnnounced(p gossip.Member, all []gossip.Member) bool {
	return p.State != gossip.Alive && slices.ContainsFunc(all, func(q gossip.Member) bool {
		return q.State == gossip.Alive && q.Node.Shard == p.Node.Shard && slices.Contains(q.Node.Removed, p.Node.Name)
	})
}

func (m *membership) saveRoster(entries ...peers.RosterEntry) error {
	return m.meta.update(func(md *metadata) { md.Brokers = md.Brokers.Merge(entries...) })
}

// syncRoster merges the peers' rosters into this node's roster. A broker without a log replica also adds its own entry,
// provided that the broker has not been removed.
func (m *membership) syncRoster(all []peers.Status) {
	md := m.meta.get()
	merged := md.Brokers
	for _, s := range all {
		merged = merged.Merge(s.Roster...)
	}
	own := merged.Find(md.Node)
	addedBroker := !m.opts.Witness && !slices.Contains(md.logMembers(), md.Node)
	if own.ID != md.ID && addedBroker && m.gossip.Conflict() == nil {
		merged = merged.Merge(peers.RosterEntry{Node: md.Node, ID: md.ID, Version: own.Version + 1})
	}
	forgetting := m.hasAllBrokers(all)
	alive := m.alive()
	withoutForgotten := func(r peers.Roster) peers.Roster {
		return slices.DeleteFunc(slices.Clone(r), func(e peers.RosterEntry) bool {
			return forgetting && !e.Removed && !slices.Contains(alive, e.Node)
		})
	}
	if slices.Equal(withoutForgotten(merged), md.Brokers) {
		return
	}
	if err := m.meta.update(func(md *metadata) { md.Brokers = withoutForgotten(md.Brokers.Merge(merged...)) }); err != nil {
		m.opts.Logger.Error("saving the list of brokers failed", "error", err)
	}
}

// hasAllBrokers reports whether the brokers that are down can be forgotten. They can if the database holds all data, and as
// many brokers have responded as cluster.join lists. A broker that was replaced under a new name then leaves nothing behind.
func (m *membership) hasAllBrokers(all []peers.Status) bool {
	holdsAllData := slices.ContainsFunc(all, func(s peers.Status) bool { return s.HoldsAllData })
	return holdsAllData && len(all) >= len(m.opts.Join)
}

// forgotten reports whether a node of this shard is down and has been dropped from the roster; see hasAllBrokers.
func (m *membership) forgotten(p gossip.Member) bool {
	down := p.State != gossip.Alive && p.Node.Shard == m.opts.Shard
	return down && m.opts.DatabaseURL != "" && m.meta.get().Brokers.Find(p.Node.Name).Node == ""
}

// Remove permanently removes a broker that holds no log replica. Remove may be called on any node.
//
// The removed broker stops, after a handover if it is the primary. If the broker is down, it stops when it next
// connects to the cluster. Its data directory is kept.
func (r *Replica) Remove(ctx context.Context, name string) error {
	if err := r.checkOwnShard(name); err != nil {
		return err
	}
	st := r.Status(ctx)
	if r.members.isRemoved(name) {
		return nil
	}
	successor, err := checkRemove(&st, name)
	if err != nil {
		return err
	}
	all, err := r.peerStatuses(ctx)
	if err != nil {
		return err
	}
	if st.Primary == name {
		if err := r.Handover(ctx, successor); err != nil {
			return err
		}
		for epoch := st.Epoch; st.Primary == "" || st.Epoch <= epoch; st = r.Status(ctx) {
			if !wait.For(ctx.Done(), retryInterval) {
				return fmt.Errorf("%w: %s was not removed because no other broker became the primary", ErrState, name)
			}
		}
	}
	// Record the removal on the primary before telling the other nodes. The primary refuses to record its own removal,
	// so even concurrent calls to Remove cannot remove every broker.
	removal := r.members.removal(name)
	if err := r.peers.Load().Remove(ctx, st.Primary, removal); err != nil {
		return fmt.Errorf("%w: the primary did not confirm the removal; try again: %w", ErrState, err)
	}
	for _, s := range all {
		_ = r.peers.Load().Remove(ctx, s.Node, removal) // on failure, the node learns of the removal from a peer
	}
	r.logger.Info("broker removed", "broker", name)
	return nil
}

// removal returns the roster entry that removes the named broker.
func (m *membership) removal(name string) peers.RosterEntry {
	e := m.meta.get().Brokers.Find(name)
	e.Node = name
	e.Version = max(e.Version+1, time.Now().UnixMilli())
	e.Removed = true
	// The entry needs the ID of the broker's data directory. A broker that has not connected to the log yet is not in
	// the roster, so look for its ID in gossip.
	for _, peer := range m.nodes() {
		runsWithOtherID := peer.State == gossip.Alive && peer.OriginalID() != e.ID
		if peer.Node.Name == name && (e.ID == "" || runsWithOtherID) {
			e.ID = peer.OriginalID()
			break
		}
	}
	return e
}

// checkRemove returns an error if the named node cannot be safely removed. Otherwise, it returns the name of the most
// up-to-date other broker, which can take over if the named node is the primary.
func checkRemove(st *status.Cluster, name string) (successor string, err error) {
	var target, best status.Node
	for _, n := range st.Nodes {
		switch {
		case n.Node == name:
			target = n
		case !n.Reachable, n.Delayed, n.Node != st.Primary && (n.Faulty || n.Role != string(peers.RoleStandby)):
		case best.Node == "" || n.Lag < best.Lag:
			best = n
		}
	}
	switch {
	case target.Node == "":
		return "", fmt.Errorf("%w: the cluster has no node named %.100q", core.ErrInvalidArgument, name)
	case target.LogMember:
		return "", fmt.Errorf("%w: %s holds one of the %d log replicas, so removing it would endanger the quorum",
			ErrState, name, logMemberCount)
	case confirmedPrimary(st) == "":
		return "", fmt.Errorf("%w: there is no primary, so %s may have the only current copy of the data",
			ErrState, name)
	case best.Node == "":
		return "", fmt.Errorf("%w: no healthy broker other than %s is reachable; start one first", ErrState, name)
	}
	return best.Node, nil
}

// recordRemoval handles a request from a node that is running Remove.
func (r *Replica) recordRemoval(e peers.RosterEntry) error {
	if e.Node == r.opts.Node && r.role() == peers.RolePrimary {
		return fmt.Errorf("%s is the primary and cannot remove itself", e.Node)
	}
	return r.members.saveRoster(e)
}

// removalError returns the error that Run reports for a node that was removed from the cluster. The started argument is
// when the node started. If the removal came later, the result is nil, because the operator asked for this stop. If the
// node had already been removed when it started, the result is errRemoved.
func (r *Replica) removalError(started time.Time) error {
	if r.meta.get().Brokers.Find(r.opts.Node).Version < started.UnixMilli() {
		return errRemoved
	}
	r.logger.Info("this node was removed from the cluster; stopping")
	return nil
}
