package raftlog

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
	"github.com/leasemq/broker/cluster/internal/transport"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/inflight"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

const (
	tickInterval = 100 * time.Millisecond // also the interval between the leader's heartbeats
	// A silent leader is replaced after a fifth of the lease, within these limits.
	electionsPerLease = 5
	minElectionTicks  = 4
	maxElectionTicks  = 10
)

// checkingLog is the problem of a replica until it has started or failed for the first time.
const checkingLog = "this node is checking its log"

// Options configures a Replica or a Client. All fields except Preferred are required.
type Options struct {
	Node    string   // this node's name
	Members []string // the names of the three log members, sorted
	// Preferred names the member that should lead if several could, such as a witness.
	Preferred string
	// Dial connects to a member.
	Dial   func(ctx context.Context, member, protocol string) (net.Conn, error)
	Lease  time.Duration // the primary's lease, which scales the timeouts
	Logger *slog.Logger
}

// id returns a member's Raft ID, or 0 for any other name.
func (o *Options) id(node string) uint64 { return uint64(slices.Index(o.Members, node) + 1) }

// Replica is one member's replica of the log. It is safe for concurrent use.
type Replica struct {
	o        Options
	disk     Disk
	reads    readWatch
	writes   inflight.Set
	limited  *slog.Logger  // limits the rate of messages
	wakeDisk chan struct{} // signals that the node has writes or has stopped
	leading  chan struct{} // see Log.Leading; unbuffered, so that no signal outlives the leadership
	// view can be read while a disk blocks the holder of mu.
	view     atomic.Pointer[replicaView]
	isolated atomic.Bool
	// committed is what this node's client last heard from a leader. A stopped replica learns of trims only this way.
	committed atomic.Pointer[wal.Bounds]

	mu         sync.Mutex
	node       *consensus.Node // nil while the replica is stopped
	log        *wal.Log        // nil until it has been checked, and while it is being replaced
	problem    string          // why node is nil
	peers      [consensus.Voters + 1]*stream
	clients    map[*stream]struct{}
	leaderTerm uint64 // as announced to the clients
}

// replicaView is the state of a replica at one moment.
type replicaView struct {
	viewState
	changed chan struct{} // closed when there is a newer view
}

type viewState struct {
	log       *wal.Log
	applied   wal.Bounds
	hasLeader bool
	fence     wal.Fence
	problem   string
	connected [consensus.Voters + 1]bool
}

// NewReplica returns a replica. The caller must call Run, and pass it the connections of both protocols.
func NewReplica(o Options, disk Disk) *Replica {
	r := &Replica{
		o:        o,
		disk:     disk,
		limited:  loglimit.New(o.Logger),
		wakeDisk: make(chan struct{}, 1),
		leading:  make(chan struct{}),
		clients:  map[*stream]struct{}{},
		problem:  checkingLog,
	}
	r.view.Store(&replicaView{viewState{problem: r.problem}, make(chan struct{})})
	return r
}

// Run operates the replica until ctx ends. It has no fatal errors; see Problem.
func (r *Replica) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer crash.Wait(&running)
	running.Go(func() { r.runDisk(ctx) })
	for _, member := range r.o.Members[r.o.id(r.o.Node):] {
		running.Go(func() {
			keepConnected(ctx, func() (net.Conn, error) { return r.o.Dial(ctx, member, ReplicaProtocol) },
				func(conn net.Conn) { r.ServeReplica(member, conn) })
		})
	}
	for wait.Tick(ctx.Done(), tickInterval) {
		r.update(r.tick)
	}
}

// keepConnected passes one connection after another to use, until ctx ends. That also closes the connection.
func keepConnected(ctx context.Context, dial func() (net.Conn, error), use func(net.Conn)) {
	for pause := time.Duration(0); wait.For(ctx.Done(), pause); pause = transport.RedialInterval {
		if conn, err := dial(); err == nil {
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
			use(conn)
			stop()
		}
	}
}

func (r *Replica) tick(n *consensus.Node) {
	for id, s := range r.peers {
		if s != nil && s.receiving.Swap(false) {
			n.Receiving(uint64(id))
		}
	}
	n.Tick()
	if n.LeaderTerm() != 0 {
		select {
		case r.leading <- struct{}{}:
		default:
		}
	}
}

// update calls f if the replica is running, and then acts on the node's new state.
func (r *Replica) update(f func(*consensus.Node)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.node != nil {
		f(r.node)
		r.flushLocked()
	}
}

// flushLocked flushes the node, and tells the disk's goroutine, the clients and the readers what has changed.
func (r *Replica) flushLocked() {
	v := viewState{log: r.log, problem: r.problem}
	term := uint64(0)
	n := r.node
	if n != nil {
		n.Flush()
		if n.HasWrites() || n.Err() != nil {
			wait.Signal(r.wakeDisk)
		}
		term = n.LeaderTerm()
		v.hasLeader = n.HasLeader()
		v.problem = describe(n.Err())
	}
	r.isolated.Store(n != nil && n.Isolated())
	if term != r.leaderTerm {
		r.leaderTerm = term
		for s := range r.clients {
			s.send(frame{body: &leadership{term}})
		}
	}

	if r.log != nil {
		v.applied = r.log.Applied().Bounds
		v.fence = r.log.State().Fence
	}
	for id, s := range r.peers {
		v.connected[id] = s != nil
	}
	if old := r.view.Load(); old.viewState != v {
		r.view.Store(&replicaView{v, make(chan struct{})})
		close(old.changed)
	}
}

// startNodeLocked starts the state machine on r.log.
func (r *Replica) startNodeLocked() {
	r.node = consensus.New(consensus.Config{
		ID:            r.o.id(r.o.Node),
		Preferred:     r.o.id(r.o.Preferred),
		ElectionTicks: min(max(int(r.o.Lease/electionsPerLease/tickInterval), minElectionTicks), maxElectionTicks),
		Log:           r.log,
		Send:          r.sendLocked,
		Rand:          rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64())),
		Logger:        r.o.Logger,
	})
	for id, s := range r.peers {
		if s != nil {
			r.node.SetConnected(uint64(id), true)
		}
	}
	r.flushLocked()
}

func (r *Replica) sendLocked(to uint64, m consensus.Message) {
	switch s := r.peers[to]; {
	case s == nil:
	case m.Raft != nil:
		s.send(frame{body: m.Raft})
	default:
		s.send(frame{body: m.Survey})
	}
}

// ServeReplica exchanges messages with another member's replica until the connection fails or is replaced.
func (r *Replica) ServeReplica(member string, conn net.Conn) {
	id := r.o.id(member)
	if id == 0 || member == r.o.Node {
		return
	}
	s := newStream(conn)
	r.mu.Lock()
	r.setPeerLocked(id, s)
	r.mu.Unlock()
	err := s.run(func(frames []frame) {
		r.update(func(n *consensus.Node) {
			if r.peers[id] != s || s.revoked() {
				return
			}
			for _, f := range frames {
				switch body := f.body.(type) {
				case *pb.Message:
					n.Step(id, consensus.Message{Raft: body})
				case *consensus.Survey:
					n.Step(id, consensus.Message{Survey: body})
				}
			}
		})
	})
	logUndecodable(r.limited, member, err)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.peers[id] == s {
		r.setPeerLocked(id, nil)
	}
}

// setPeerLocked closes the stream to a replica, if there is one, and replaces it with s, which may be nil.
func (r *Replica) setPeerLocked(id uint64, s *stream) {
	old := r.peers[id]
	r.peers[id] = s
	if old != nil {
		old.close()
	}
	if r.node != nil && old != nil {
		r.node.SetConnected(id, false)
	}
	if r.node != nil && s != nil {
		r.node.SetConnected(id, true)
	}
	r.flushLocked()
}

// Connected reports whether the replica has a stream to the named member.
func (r *Replica) Connected(member string) bool { return r.view.Load().connected[r.o.id(member)] }

// Condition reports whether the log has been checked for damage, and whether it is known to have forgotten something that
// it has not recovered yet.
func (r *Replica) Condition() (checked, rebuilding bool) {
	v := r.view.Load()
	return v.log != nil, v.fence != 0
}

// Stopped reports whether the replica has stopped, for example because its disk is full.
func (r *Replica) Stopped() bool {
	problem := r.view.Load().problem
	return problem != "" && problem != checkingLog
}

// DiskStall returns the age of the oldest read or write of the log that has not returned, or 0.
func (r *Replica) DiskStall() time.Duration { return max(r.reads.Oldest(), r.writes.Oldest()) }

// Problem explains why the replica cannot vote, and how to fix that. It returns "" if there is no problem.
func (r *Replica) Problem() string {
	v := r.view.Load()
	if v.problem == "" && v.fence != 0 {
		return "this node's log " + v.fence.String() + ", so it does not vote until it has caught up; " +
			"start both other nodes on working disks, with their data, or replace a node that is lost"
	}
	return v.problem
}

// describe returns the problem of a replica that err has stopped, or "" if err is nil.
func describe(err error) string {
	switch {
	case err == nil:
		return ""
	case errmatch.NoSpace(err):
		return "this node's disk is full, so its log replica is stopped; it resumes when you free some space"
	case errors.Is(err, errStopping):
		return err.Error()
	case errors.Is(err, consensus.ErrStalled), errors.Is(err, errReadStalled):
		return "this node's log replica is stopped until its disk responds: " + err.Error()
	case errors.Is(err, wal.ErrDamaged):
		return "this node's log replica is stopped: " + err.Error()
	}
	return "this node's log replica is stopped; check its disk, or remove its log directory to rebuild it: " + err.Error()
}
