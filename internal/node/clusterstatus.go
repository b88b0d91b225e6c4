package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/gossip"
	"github.com/leasemq/broker/cluster/jetstream"
	"github.com/leasemq/broker/cluster/peers"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/admin"
)

// clusterCheckpointsDir is where copies for other nodes are made.
const clusterCheckpointsDir = "checkpoints"

// answerPeers begins to answer the other nodes.
func (m *clusterNode) answerPeers() error {
	ask, err := peers.New(m.conn, peers.AskOptions{Cluster: m.config.Name, Nodes: m.expected})
	if err != nil {
		return err
	}
	o := peers.Options{Cluster: m.config.Name, Node: m.config.Node, Status: m.status, Logger: m.log}
	if !m.config.Witness {
		o.Handover, o.Digest, o.Checkpoint = m.handover, m.digest, m.checkpoint
		o.Dir = filepath.Join(m.dir, clusterCheckpointsDir)
	}
	answers, err := peers.Serve(m.conn, o)
	if err != nil {
		return err
	}
	m.mu.Lock()
	m.peers, m.answers = ask, answers
	m.mu.Unlock()
	return nil
}

// expected lists the nodes that are there, as far as is known.
func (m *clusterNode) expected() []string {
	members, _ := m.gossip.Watch()
	var names []string
	for _, other := range members {
		if other.State == gossip.Alive {
			names = append(names, other.Node.Name)
		}
	}
	return names
}

// role is what this node is just now.
func (m *clusterNode) role() peers.Role {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.leads.Load() != 0 && m.member != nil && m.member.LeaseValid():
		return peers.RolePrimary
	case m.config.Witness && m.replica != nil:
		return peers.RoleWitness
	case m.member != nil:
		return peers.RoleStandby
	}
	return peers.RoleStarting
}

// status is what this node tells the others of itself.
func (m *clusterNode) status() peers.Status {
	self := m.gossip.Self().Node
	s := peers.Status{
		Node: m.config.Node, Role: m.role(), Version: m.node.settings.version,
		Relay: self.Relay, Clients: self.Clients, TimeMS: time.Now().UnixMilli(),
	}
	if db := m.node.db.Load(); db != nil {
		// Durable is read first: it follows.
		durable := db.Durable().Seq
		s.SetApplied(db.Applied())
		s.Durable = min(durable, s.Applied)
		if err := db.Err(); err != nil {
			s.Degraded = err.Error()
		}
	} else {
		s.Generation = m.generation()
	}
	m.mu.Lock()
	s.Degraded = cmp.Or(s.Degraded, m.copying)
	m.mu.Unlock()
	if err := m.gossip.Conflict(); err != nil && s.Degraded == "" {
		s.Degraded = err.Error()
	}
	s.Degraded = cmp.Or(s.Degraded, m.waitsForLog(), m.weakness(s.Role))
	return s
}

// waitsForLog says that this node has not reached the log yet, and whose absence may be
// why: a log that begins needs all who keep it.
func (m *clusterNode) waitsForLog() string {
	m.mu.Lock()
	open := m.replica != nil
	m.mu.Unlock()
	if open {
		return ""
	}
	alive := map[string]bool{}
	members, _ := m.gossip.Watch()
	for _, other := range members {
		alive[other.Node.Name] = other.State == gossip.Alive
	}
	var absent []string
	for _, l := range m.logMembers() {
		if l.Node != m.config.Node && !alive[l.Node] {
			absent = append(absent, l.Node)
		}
	}
	if len(absent) == 0 {
		return "waits for the log"
	}
	return "waits for the log; of the nodes that keep it are not reached: " + strings.Join(absent, ", ") +
		" (if one is gone for good, start an empty one of its name)"
}

// weakness says what this node does not guarantee, as it is set or stands.
func (m *clusterNode) weakness(role peers.Role) string {
	db := m.node.db.Load()
	switch {
	case m.config.Witness || db == nil:
	case m.config.Sync == syncAsync:
		return "answers do not wait for the log (cluster.sync async): what was acknowledged may be lost with the primary"
	case role == peers.RoleStandby:
		record, err := db.Record(cluster.TrimSetRecord)
		set, badErr := cluster.DecodeTrimSet(record)
		if err == nil && badErr == nil && len(set) > 0 && !slices.Contains(set, m.config.Node) {
			return "the log is not kept for this node: it is too far behind, or has just come"
		}
	}
	return ""
}

// errNoState is what a node answers that has no state at the moment.
var errNoState = errors.New("node has no state at the moment")

func (m *clusterNode) digest(ctx context.Context, at uint64, wait time.Duration) (change.LogPosition, [32]byte, error) {
	db := m.node.db.Load()
	if db == nil {
		return change.LogPosition{}, [32]byte{}, errNoState
	}
	return db.DigestAt(ctx, at, wait)
}

func (m *clusterNode) checkpoint(dir string) (change.LogPosition, error) {
	db := m.node.db.Load()
	if db == nil {
		return change.LogPosition{}, errNoState
	}
	return db.Checkpoint(dir)
}

func (m *clusterNode) generation() uint32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state.Generation
}

// handover hands over what this node leads.
func (m *clusterNode) handover(ctx context.Context, to string) error {
	m.mu.Lock()
	member := m.member
	m.mu.Unlock()
	if member == nil {
		return core.ErrNotPrimary
	}
	return member.Handover(ctx, to)
}

// statusWait is how long a node has to answer before its absence is told. Whoever looks
// may be in a hurry.
const statusWait = time.Second

// clusterAdmin implements admin.Cluster on a node.
type clusterAdmin struct{ node *Node }

var _ admin.Cluster = clusterAdmin{}

// clusterAdmin is what admins ask about the cluster; nil: there is none.
func (n *Node) clusterAdmin() admin.Cluster {
	if !n.settings.config.Cluster.On() {
		return nil
	}
	return clusterAdmin{n}
}

// primaryAdmin is admin.Options.Primary. The host stands for the node that dialPrimaryAdmin
// reaches.
func (n *Node) primaryAdmin() func() (string, bool) {
	if !n.settings.config.Cluster.On() {
		return nil
	}
	return func() (string, bool) {
		m := n.cluster
		if m == nil {
			return "", false
		}
		members, _ := m.gossip.Watch()
		p := m.primaryAmong(members)
		return "http://" + p.Node, p.Node != "" && p.Node != m.config.Node
	}
}

// dialPrimaryAdmin is admin.Options.DialPrimary: as clients, admins are relayed over the
// port of the cluster. The admin listener of the primary may be reached by its own machine
// alone.
func (n *Node) dialPrimaryAdmin(ctx context.Context, _, _ string) (net.Conn, error) {
	return n.cluster.forwarder.Dial(ctx, adminName)
}

// member returns what the node has with the others.
func (a clusterAdmin) member() (*clusterNode, *peers.Peers, error) {
	m := a.node.cluster
	if m == nil {
		return nil, nil, fmt.Errorf("%w: the node is being started", admin.ErrClusterState)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m, m.peers, nil
}

// Status implements admin.Cluster.
func (a clusterAdmin) Status(ctx context.Context) (admin.ClusterStatus, error) {
	m, ask, err := a.member()
	if err != nil {
		return admin.ClusterStatus{}, err
	}
	own := m.status()
	st := admin.ClusterStatus{
		Node: own.Node, Role: string(own.Role), Epoch: uint64(own.Epoch), Generation: uint64(own.Generation),
		Log: admin.ClusterLog{Durability: jetstream.Unverified.String()},
	}
	ctx, cancel := context.WithTimeout(ctx, statusWait)
	defer cancel()
	var wait sync.WaitGroup
	wait.Go(func() { m.logStatus(ctx, &st.Log) })
	answered := []peers.Status{own}
	if ask != nil {
		if answered, err = ask.All(ctx); err != nil {
			m.log.Debug("status of the cluster", "error", err)
		}
	}
	wait.Wait()
	byName := map[string]admin.ClusterNode{}
	for _, n := range m.knownNodes() {
		byName[n.Node] = n
	}
	first := uint64(0)
	for _, s := range answered {
		byName[s.Node] = admin.ClusterNode{
			Node: s.Node, Role: string(s.Role), Epoch: uint64(s.Epoch), Applied: s.Applied, Durable: s.Durable,
			Reachable: true, Version: s.Version, Addresses: s.Clients, Warning: s.Degraded,
		}
		if s.Role == peers.RolePrimary && uint64(s.Epoch) >= st.Epoch {
			st.Primary, st.Epoch, first = s.Node, uint64(s.Epoch), s.Applied
		}
	}
	if own.Role == peers.RolePrimary && st.Primary != own.Node && st.Primary != "" {
		st.Role = string(peers.RoleStandby) // it was, when this began
	}
	keepers := m.logMembers()
	for _, n := range byName {
		if n.Role != string(peers.RoleWitness) && n.Reachable && n.Applied < first {
			n.Lag = first - n.Applied
		}
		n.KeepsLog = slices.ContainsFunc(keepers, func(l logMember) bool { return l.Node == n.Node })
		st.Nodes = append(st.Nodes, n)
	}
	slices.SortFunc(st.Nodes, func(a, b admin.ClusterNode) int { return cmp.Compare(a.Node, b.Node) })
	st.Troubles = troubles(&st)
	return st, nil
}

// troubles says what keeps a cluster from being sound.
func troubles(st *admin.ClusterStatus) []string {
	wrong := []string{}
	if st.Primary == "" {
		wrong = append(wrong, "no node is primary")
	}
	for _, n := range st.Nodes {
		switch {
		case !n.Reachable:
			wrong = append(wrong, n.Node+" cannot be reached")
		case n.Role == string(peers.RoleStarting):
			wrong = append(wrong, n.Node+" does not follow the log: "+n.Warning)
		}
	}
	return wrong
}

// logStatus asks the servers of the log, if they are reached.
func (m *clusterNode) logStatus(ctx context.Context, l *admin.ClusterLog) {
	m.mu.Lock()
	replica := m.replica
	m.mu.Unlock()
	if replica == nil {
		return
	}
	s, err := replica.State(ctx)
	l.Durability = replica.Durability().String()
	if err != nil {
		m.log.Debug("state of the log", "error", err)
		return
	}
	l.Leader, l.First, l.Last, l.Bytes, l.MaxBytes = s.Leader, s.First, s.Last, s.Bytes, s.MaxBytes
}

// knownNodes lists the nodes that are known of, as they are until they answer.
func (m *clusterNode) knownNodes() []admin.ClusterNode {
	members, _ := m.gossip.Watch()
	byName := map[string]admin.ClusterNode{}
	m.mu.Lock()
	for _, l := range m.state.Log {
		n := admin.ClusterNode{Node: l.Node, Role: string(peers.RoleStandby), Warning: "is not reached"}
		if l.Witness {
			n.Role = string(peers.RoleWitness)
		}
		byName[l.Node] = n
	}
	m.mu.Unlock()
	for _, other := range members {
		if other.State == gossip.Left {
			continue // it said so; who keeps the log is missed all the same
		}
		n := admin.ClusterNode{Node: other.Node.Name, Role: string(peers.RoleStandby), Version: other.Node.Version, Addresses: other.Node.Clients}
		if !slices.Contains(other.Node.Roles, roleBroker) {
			n.Role = string(peers.RoleWitness)
		}
		n.Warning = "does not answer"
		if other.State == gossip.Dead {
			n.Warning = "is not reached"
		}
		byName[n.Node] = n
	}
	var list []admin.ClusterNode
	for _, n := range byName {
		list = append(list, n)
	}
	return list
}

// Handover implements admin.Cluster.
func (a clusterAdmin) Handover(ctx context.Context, to string) error {
	m, ask, err := a.member()
	if err != nil {
		return err
	}
	if ask == nil {
		return fmt.Errorf("%w: the node does not reach the others yet", admin.ErrClusterState)
	}
	all, err := ask.All(ctx)
	if err != nil && len(all) == 0 {
		return err
	}
	primary, target := "", false
	for _, s := range all {
		if s.Role == peers.RolePrimary {
			primary = s.Node
		}
		target = target || s.Role == peers.RoleStandby && (to == "" || s.Node == to)
	}
	switch {
	case primary == "":
		return fmt.Errorf("%w: there is no primary", admin.ErrClusterState)
	case primary == to:
		return fmt.Errorf("%w: %s is the primary", admin.ErrClusterState, to)
	case !target && to == "":
		return fmt.Errorf("%w: no standby answers", admin.ErrClusterState)
	case !target:
		return fmt.Errorf("%w: %s is no standby that answers", admin.ErrClusterState, to)
	case primary == m.config.Node:
		return m.handover(ctx, to)
	}
	return ask.Handover(ctx, primary, to)
}

// Verify implements admin.Cluster.
func (a clusterAdmin) Verify(ctx context.Context) (admin.ClusterVerify, error) {
	_, ask, err := a.member()
	if err != nil {
		return admin.ClusterVerify{}, err
	}
	if ask == nil {
		return admin.ClusterVerify{}, fmt.Errorf("%w: the node does not reach the others yet", admin.ErrClusterState)
	}
	return verify(ctx, ask)
}
