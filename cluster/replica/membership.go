package replica

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/cluster/relay"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

const (
	logMemberCount = recovery.LogMemberCount
	roleBroker     = "broker" // gossip role of nodes that store queues
	// joinPollInterval is how often a new node checks whether it can join the cluster.
	joinPollInterval = 50 * time.Millisecond
)

// membership tracks which nodes exist, their addresses, and which one is the primary.
type membership struct {
	opts    *Options
	gossip  *gossip.Gossip
	meta    *metadataFile
	holder  atomic.Pointer[leaseHolder]
	leading atomic.Uint32 // epoch in which this node is the primary, or 0
	changed chan struct{} // wakes the watch loop; capacity 1
}

// leaseHolder is the primary of an epoch according to the log.
type leaseHolder struct {
	generation, epoch uint32
	node              string // the primary's name; empty if there is none or it is unknown
}

func startMembership(
	o *Options, id *identity.Identity, meta *metadataFile, relayAddr netip.AddrPort,
) (*membership, error) {
	self := gossip.Node{Name: o.Node, Shard: o.Shard, Version: o.Version, Clients: map[string]string{}}
	for name, addr := range o.Addrs {
		if a, err := netip.ParseAddrPort(addr); err == nil {
			self.Clients[name] = o.clientAddress(a).String()
		}
	}
	for _, f := range peers.Features() {
		self.Features = append(self.Features, string(f))
	}
	setAdvertised(&self, o.Advertised)
	if !o.Witness {
		self.Relay = o.advertised(relayAddr).String()
		self.Roles = append(self.Roles, roleBroker)
	}
	self.LogAddr = o.advertised(o.LogAddr).String()
	if driver, _ := o.database(); driver != nil {
		self.Roles = append(self.Roles, driver.Name())
	} else {
		self.Roles = append(self.Roles, gossip.RoleLog)
	}
	meta.get().announce(&self)
	options := gossip.Options{Cluster: o.Cluster, Bind: o.GossipAddr, Seeds: o.Join, Logger: o.Logger, Node: self}
	if o.Secret != nil {
		options.Keys = id.GossipKeys()
	}
	options.Advertise = o.advertised(o.GossipAddr)
	o.Logger.Info("announcing this node to its peers", "address", options.Advertise)
	if err := meta.recordAddress(options.Advertise.String()); err != nil {
		o.Logger.Warn("saving this node's address failed", "error", err) // a full disk must not prevent the start
	}
	options.ID = gossip.MovedID(meta.get().ID, meta.get().Moves)
	g, err := gossip.Start(options)
	return &membership{opts: o, gossip: g, meta: meta, changed: make(chan struct{}, 1)}, err
}

func isBroker(m gossip.Member) bool { return slices.Contains(m.Node.Roles, roleBroker) }

// bootstrap finds out which nodes store the log, and saves the list. It does nothing if a list is already saved.
//
// A broker that is not on the list becomes an added broker. It has no log replica.
func (m *membership) bootstrap(ctx context.Context) error {
	if len(m.meta.get().Log) > 0 {
		return nil
	}
	m.opts.Logger.Info("waiting for the initial cluster members",
		"nodes", logMemberCount, "join", strings.Join(m.opts.Join, ", "))
	names, err := m.gossip.Bootstrap(ctx, logMemberCount)
	if err != nil {
		return err
	}
	if m.opts.Witness && !slices.Contains(names, m.opts.Node) {
		return gossip.NotMemberError{Node: m.opts.Node, LogMembers: names}
	}
	if !slices.Contains(names, m.opts.Node) {
		// Sleep even before the first check, so that gossip has time to detect another node with the same name. Gossip
		// discovers nodes one at a time and may not have found such a node yet.
		for wait.For(ctx.Done(), joinPollInterval) && m.hasPredecessor() {
		}
		if err := cmp.Or(ctx.Err(), m.gossip.Conflict()); err != nil {
			return err
		}
	}
	record := func(md *metadata) { md.Log = withAddresses(namedMembers(names), m.gossip.Members()) }
	if err := m.meta.update(record); err != nil {
		return err
	}
	return m.gossip.Update(m.meta.get().announce)
}

// hasPredecessor reports whether gossip still lists an earlier process with this node's name and address as alive.
func (m *membership) hasPredecessor() bool {
	self := m.gossip.Self()
	return slices.ContainsFunc(m.gossip.Members(), func(p gossip.Member) bool {
		return p.State == gossip.Alive && p.ID != self.ID && p.Address == self.Address && p.Node.Name == self.Node.Name
	})
}

// joinObstacle explains why a new node has not saved the names of the log members yet.
func (m *membership) joinObstacle() string {
	alive := m.alive()
	slices.Sort(alive)
	if m.hasPredecessor() {
		return "waiting for the other nodes to notice that the previous node with this name and address has stopped"
	}
	if len(alive) < logMemberCount {
		return fmt.Sprintf("waiting for all %d nodes, which a node's first start requires; found %s",
			logMemberCount, strings.Join(alive, ", "))
	}
	if missing := m.gossip.MissingSeeds(); missing != nil {
		return "a new cluster needs every node in cluster.join, because a missing one may have data; " +
			"start or remove " + strings.Join(missing, ", ")
	}
	return "choosing the nodes that will store the log; found " + strings.Join(alive, ", ")
}

// announce adds the list of log members to the node's gossip metadata. If the node joined without a log replica,
// announce also removes gossip.RoleLog from the node's roles.
func (md *metadata) announce(n *gossip.Node) {
	n.LogMembers = md.logMembers()
	if md.added() {
		n.Roles = []string{roleBroker}
	}
}

// nodes returns the gossip members that belong to the cluster. It omits any node that claims to store the log but is
// not on the saved list of log members. It also omits removed and forgotten brokers.
func (m *membership) nodes() []gossip.Member {
	names := m.meta.get().logMembers()
	return slices.DeleteFunc(m.gossip.Members(), func(p gossip.Member) bool {
		if m.removed(p) || m.forgotten(p) {
			return true
		}
		return names != nil && slices.Contains(p.Node.Roles, gossip.RoleLog) && !slices.Contains(names, p.Node.Name)
	})
}

// announceFault gossips this node's fault, so that peers can show it even while the log is down.
func (m *membership) announceFault(fault string) {
	if err := m.gossip.Update(func(n *gossip.Node) { n.Fault = fault }); err != nil {
		m.opts.Logger.Warn("announcing the node's health failed", "error", err)
	}
}

// watch calls onChange initially and whenever gossip or the primary changes, until ctx is canceled.
func (m *membership) watch(ctx context.Context, onChange func()) {
	for ctx.Err() == nil {
		members, changed := m.gossip.Watch()
		m.saveAddresses(members)
		onChange()
		select {
		case <-changed:
		case <-m.changed:
		case <-ctx.Done():
		}
	}
}

// notify wakes the watch loop, which then calls its onChange callback.
func (m *membership) notify() { wait.Signal(m.changed) }

// withAddresses returns a copy of the list, updated with the current address and role of each live member.
func withAddresses(list []recovery.LogMember, members []gossip.Member) []recovery.LogMember {
	list = slices.Clone(list)
	for i := range list {
		for _, peer := range members {
			n := peer.Node
			if peer.State == gossip.Alive && n.Name == list[i].Node && heldBy(list[i], peer) && n.LogAddr != "" {
				list[i].LogAddr = n.LogAddr
				list[i].Witness = !isBroker(peer)
			}
		}
	}
	return list
}

// saveAddresses updates cluster.json when gossip reports a new address for a node that stores the log.
func (m *membership) saveAddresses(members []gossip.Member) {
	saved := m.meta.get().Log
	if !slices.Equal(withAddresses(saved, members), saved) {
		if err := m.meta.update(func(md *metadata) { md.Log = withAddresses(md.Log, members) }); err != nil {
			m.opts.Logger.Error("saving peer addresses failed", "error", err)
		}
	}
}

// setLeading announces by gossip that this node is the primary in the given epoch. Epoch 0 announces that it is no
// longer the primary.
func (m *membership) setLeading(epoch uint32) {
	m.leading.Store(epoch)
	err := m.gossip.Update(func(n *gossip.Node) {
		n.PrimaryEpoch = epoch
		n.Generation = m.meta.get().Generation
	})
	if err != nil {
		m.opts.Logger.Warn("announcing the role change failed", "error", err)
	}
}

// observeEpoch remembers which node is the primary according to an epoch record read from the log.
func (m *membership) observeEpoch(epoch uint32, e cluster.Epoch) {
	h := &leaseHolder{generation: m.meta.get().Generation, epoch: epoch}
	if !e.Vacant {
		h.node = e.Node
	}
	m.holder.Store(h)
	m.notify()
}

// leaseHolder returns the primary named by the latest epoch record that this node has read. It returns the zero value
// if the node has read no epoch record in the log's current generation.
func (m *membership) leaseHolder() leaseHolder {
	if h := m.holder.Load(); h != nil && h.generation == m.meta.get().Generation {
		return *h
	}
	return leaseHolder{}
}

// primary returns the node to relay clients to. This is the primary named in the log, unless a live node announces a
// later epoch by gossip.
//
// After a restart, this node reads no epoch record until the next promotion, so only gossip is used. It then keeps a
// primary that gossip declares dead, because gossip can be wrong and dropping the primary disconnects relayed clients.
func (m *membership) primary() relay.Primary {
	members, _ := m.gossip.Watch()
	return m.primaryAmong(members)
}

func (m *membership) primaryAmong(members []gossip.Member) (p relay.Primary) {
	holder := m.leaseHolder()
	md := m.meta.get()
	for _, peer := range members {
		n := peer.Node
		mayHoldLease := peer.State == gossip.Dead && holder.epoch == 0 && n.Generation == md.Generation
		counts := peer.State == gossip.Alive || mayHoldLease
		switch {
		case n.Relay == "", !heldBy(recovery.FindMember(md.Log, n.Name), peer):
		case holder.epoch > 0 && n.PrimaryEpoch <= holder.epoch:
			if n.Name == holder.node && holder.epoch >= p.Epoch {
				p = relay.Primary{Node: n.Name, Address: n.Relay, Epoch: holder.epoch}
			}
		case counts && n.PrimaryEpoch > p.Epoch:
			p = relay.Primary{Node: n.Name, Address: n.Relay, Epoch: n.PrimaryEpoch}
		}
	}
	return p
}

// alive returns the names of the nodes that gossip considers alive.
func (m *membership) alive() (names []string) {
	for _, peer := range m.nodes() {
		if peer.State == gossip.Alive {
			names = append(names, peer.Node.Name)
		}
	}
	return names
}

// sharedNames returns a problem for each name under which gossip knows several live nodes.
func (m *membership) sharedNames() (problems []string) {
	seen := map[string]netip.AddrPort{}
	for _, peer := range m.gossip.Members() {
		if peer.State != gossip.Alive {
			continue
		}
		// An earlier process at the same address has stopped, although gossip may not have noticed yet.
		if other, ok := seen[peer.Node.Name]; ok && other != peer.Address {
			problems = append(problems, fmt.Sprintf("two nodes are named %s, at %s and %s; stop one of them",
				peer.Node.Name, other, peer.Address))
		}
		seen[peer.Node.Name] = peer.Address
	}
	return problems
}

// brokers returns the sorted names of all known brokers, reachable or not.
func (m *membership) brokers() (names []string) {
	for _, e := range m.meta.get().Brokers {
		if !e.Removed {
			names = append(names, e.Node)
		}
	}
	for _, l := range m.meta.get().Log {
		if !l.Witness {
			names = append(names, l.Node)
		}
	}
	for _, peer := range m.nodes() {
		if peer.State != gossip.Left && isBroker(peer) {
			names = append(names, peer.Node.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// fallbackStatuses returns, for each known node, the status to show if that node does not respond. A broker that has
// stopped stays in the result until an operator removes it from the cluster. Until this node has joined, it cannot
// query the others, so their silence says nothing about them.
func (m *membership) fallbackStatuses(joined bool) map[string]status.Node {
	role := func(witness bool) string {
		if witness {
			return string(peers.RoleWitness)
		}
		return string(peers.RoleStandby)
	}
	byName := map[string]status.Node{}
	for _, name := range m.brokers() {
		byName[name] = status.Node{Node: name, Role: role(false), Warning: "unreachable"}
	}
	for _, l := range m.meta.get().Log {
		byName[l.Node] = status.Node{Node: l.Node, Role: role(l.Witness), Warning: "unreachable"}
	}
	for _, peer := range m.nodes() {
		n := peer.Node
		s := status.Node{
			Node:      n.Name,
			Role:      role(!isBroker(peer)),
			Version:   n.Version,
			Addresses: n.Clients,
			Warning:   "not responding",
		}
		if peer.State == gossip.Dead {
			s.Warning = "unreachable"
		} else if n.Fault != "" {
			s.Warning = n.Fault
			s.Faulty = true
		}
		if peer.State == gossip.Alive && slices.Contains(n.Roles, gossip.RoleLog) && !joined {
			s.Warning = cmp.Or(n.Fault, "found by gossip; status unknown")
			s.Discovered = true
		}
		// After a node is replaced, gossip can list both the old and the new node under one name. If the entry already
		// stored for that name reports a fault, do not overwrite it.
		if peer.State != gossip.Left && !byName[n.Name].Faulty {
			byName[n.Name] = s
		}
	}
	return byName
}
