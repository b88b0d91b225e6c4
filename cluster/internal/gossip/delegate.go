package gossip

import (
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// delegate receives memberlist's callbacks, which run under memberlist's lock.
type delegate struct{ g *Gossip }

// NodeMeta returns this node's encoded metadata.
func (d *delegate) NodeMeta(int) []byte {
	d.g.mu.Lock()
	defer d.g.mu.Unlock()
	return d.g.encoded
}

// NotifyMsg is called with a request or response of Gossip.Call.
func (d *delegate) NotifyMsg(b []byte) { d.g.receive(b) }

// GetBroadcasts returns nil, because this package broadcasts nothing but metadata.
func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState returns nil, because nodes exchange nothing but their metadata.
func (d *delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState does nothing, because nodes exchange nothing but their metadata.
func (d *delegate) MergeRemoteState([]byte, bool) {}

// NotifyJoin is called when a member joins or rejoins.
func (d *delegate) NotifyJoin(n *memberlist.Node) { d.g.updateMember(n) }

// NotifyUpdate is called when a member's metadata changes.
func (d *delegate) NotifyUpdate(n *memberlist.Node) { d.g.updateMember(n) }

// NotifyLeave is called when a member leaves or fails. Node.Leaving distinguishes a departure from a failure.
func (d *delegate) NotifyLeave(n *memberlist.Node) {
	if m, ok := d.g.markGone(n.Name); ok && m.ID != d.g.o.ID {
		d.g.log.Info("member is gone", "member", m.Node.Name, "id", m.ID, "state", m.State.String())
	}
}

// NotifyConflict is called when a node claims a member's ID from a different address.
func (d *delegate) NotifyConflict(existing, other *memberlist.Node) {
	if existing.Name == d.g.o.ID {
		d.g.recordConflict(other.Address())
	}
	d.g.log.Warn("duplicate node ID",
		"id", existing.Name, "address", existing.Address(), "other_address", other.Address())
}

// updateMember records a live member's address and metadata.
func (g *Gossip) updateMember(n *memberlist.Node) {
	ip, _ := netip.AddrFromSlice(n.Addr) // an invalid address yields the zero Addr
	m := Member{ID: n.Name, Address: netip.AddrPortFrom(ip.Unmap(), n.Port), State: Alive, Since: time.Now()}
	node, err := decode(n.Meta)
	if err != nil {
		g.log.Warn("invalid member metadata", "id", m.ID, "address", m.Address, "error", err)
	}
	m.Node = node
	if g.markAlive(m) && m.ID != g.o.ID {
		g.log.Info("member is alive", "member", m.Node.Name, "id", m.ID, "address", m.Address)
	}
}

// markAlive stores m and reports whether it was previously unknown or gone.
func (g *Gossip) markAlive(m Member) (joined bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	before, known := g.members[m.ID]
	joined = !known || before.State != Alive
	if !joined {
		m.Since = before.Since
	}
	g.members[m.ID] = m
	g.notifyLocked()
	return joined
}

// markGone records that a member left or failed, and returns it.
func (g *Gossip) markGone(id string) (Member, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, ok := g.members[id]
	if !ok {
		return m, false
	}
	m.State = Dead
	m.Since = time.Now()
	if m.Node.Leaving {
		m.State = Left
	}
	g.members[id] = m
	g.pruneLocked()
	g.notifyLocked()
	return m, true
}

// recordConflict records that the node at the given address claims this node's ID.
func (g *Gossip) recordConflict(address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.conflict = address
	g.conflictUntil = time.Now().Add(g.timing.conflict)
	g.notifyLocked()
}

// notifyLocked wakes the callers of Watch.
func (g *Gossip) notifyLocked() {
	close(g.changed)
	g.changed = make(chan struct{})
}

// pruneLocked forgets the member that has been gone longest, if more than maxGone members have failed or left.
func (g *Gossip) pruneLocked() {
	gone := 0
	oldest := Member{}
	for _, m := range g.members {
		if m.State == Alive {
			continue
		}
		gone++
		if gone == 1 || m.Since.Before(oldest.Since) {
			oldest = m
		}
	}
	if gone > maxGone {
		delete(g.members, oldest.ID)
	}
}
