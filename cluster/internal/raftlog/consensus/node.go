package consensus

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

// Voters is the number of replicas. Their IDs start at 1.
const Voters = 3

// Limits on what the leader sends to one follower.
const (
	maxMessageBytes  = 256 << 10 // one full record; larger messages would delay heartbeats
	maxInflight      = 256       // messages
	maxInflightBytes = 4 << 20   // fills 1 Gbit/s at a round trip of 30 ms, and bounds the memory of a slow follower
	maxProbeBytes    = 16 << 10  // probes are repeated, and must not fill a slow link
)

// stallElections is how many election timeouts a write may take before the replica stops taking part.
const stallElections = 8

// ErrStalled means that a node has stopped because a write did not return.
var ErrStalled = errors.New("a write to the log has not returned")

var errForked = fmt.Errorf("%w: the other replicas have lost entries that it holds, and have written others", wal.ErrDamaged)

// Message travels between two replicas. Exactly one field is set.
type Message struct {
	Raft   *pb.Message
	Survey *Survey
}

// Config configures a Node. All fields except Preferred are required.
type Config struct {
	ID uint64
	// Preferred, if set, is the replica that should lead if several could.
	Preferred uint64
	// ElectionTicks is how long a silent leader keeps its followers, at least 2. A leader sends heartbeats on each tick.
	ElectionTicks int
	Log           *wal.Log // must have no write in progress
	// Send passes a message to another replica without blocking. It may lose the message, but must not reorder messages.
	Send   func(to uint64, m Message)
	Rand   *rand.Rand
	Logger *slog.Logger
}

// Node is the state of one replica.
type Node struct {
	c       Config
	storage storage
	raft    *raft.RawNode // nil until a fenced node has found its floor, and after an error
	err     error

	state    wal.State // as of the last queued write
	leaderID uint64    // as of the last Flush; 0 if unknown
	leader   *leader   // nil unless this node leads
	timer    electionTimer
	fence    fence

	connected [Voters + 1]bool
	now       int // in ticks
	heardAt   int // when any replica last sent a message

	bridgeUntil int // see bridgeTicks

	queued, saving []write
	savingTicks    int
}

// write is a change to the log, and what must wait until it is durable.
type write struct {
	wal.Write
	responses []*pb.Message
	then      func()
}

// New returns a node that continues from the state in c.Log.
func New(c Config) *Node {
	// Time starts late enough that the zero time, which means never, lies outside every period.
	n := &Node{c: c, storage: storage{log: c.Log}, state: c.Log.State(), now: graceTicks + 1}
	n.heardAt = n.now
	n.timer = electionTimer{timeout: c.ElectionTicks, rand: c.Rand}
	if n.state.Fence == 0 {
		n.startRaft()
	} else {
		n.beginSurvey()
	}
	return n
}

// startRaft starts Raft from the durable state.
func (n *Node) startRaft() {
	n.raft, _ = raft.NewRawNode(&raft.Config{ // returns no errors
		ID:                        n.c.ID,
		ElectionTick:              n.c.ElectionTicks,
		HeartbeatTick:             1,
		Storage:                   &n.storage,
		Applied:                   n.c.Log.Applied().Index,
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             maxMessageBytes,
		MaxInflightMsgs:           maxInflight,
		MaxInflightBytes:          maxInflightBytes,
		CheckQuorum:               true,
		PreVote:                   true,
		DisableProposalForwarding: true,
		Logger:                    newRaftLogger(n.c.Logger),
	})
	n.timer.restart()
}

// stopRaft forgets everything that is not durable, as a crash would.
func (n *Node) stopRaft() {
	n.raft = nil
	n.leaderID = 0
	n.leader = nil
	n.fence = fence{}
	n.queued = nil
	for i := range n.saving {
		n.saving[i].responses = nil
		n.saving[i].then = nil
	}
}

// Stop makes the node stop taking part. Only the first error is kept.
func (n *Node) Stop(err error) {
	if n.err == nil {
		n.err = err
		n.stopRaft()
	}
}

// Err returns why the node has stopped, or nil.
func (n *Node) Err() error { return n.err }

// HasLeader reports whether the node is receiving the log from a leader, or leads.
func (n *Node) HasLeader() bool { return n.leaderID != 0 }

// Isolated reports whether the node has not heard from another one for so long that it must be cut off from both.
func (n *Node) Isolated() bool { return n.err == nil && n.now-n.heardAt > 2*n.c.ElectionTicks }

// Tick advances time by one heartbeat interval.
func (n *Node) Tick() {
	if n.err != nil {
		return
	}
	n.now++
	if n.saving != nil {
		n.savingTicks++
	}
	if n.savingTicks > stallElections*n.c.ElectionTicks {
		n.Stop(ErrStalled)
		return
	}
	n.tickFence()
	switch {
	case n.leader != nil:
		n.raft.Tick()
		n.tickLeader()
	case n.raft != nil && n.savingTicks <= 1: // a node that waits for its own disk cannot blame the others
		n.tickElection()
	}
}

// SetConnected reports that a stream to a replica has opened or closed.
func (n *Node) SetConnected(peer uint64, connected bool) {
	n.connected[peer] = connected
	switch {
	case connected:
		n.askPeer(peer)
	case n.leader != nil:
		n.raft.ReportUnreachable(peer)
		n.leader.followers[peer] = follower{}
	case n.raft != nil && n.leaderID == peer:
		n.replaceLeader(n.campaignsFirst(peer))
	}
}

// Receiving reports that a replica is in the middle of sending a message. On a slow link, a large message delays the
// leader's heartbeats, so its progress counts as one.
func (n *Node) Receiving(peer uint64) {
	if n.leaderID == peer {
		n.forgeHeartbeat(peer)
	}
}

// forgeHeartbeat handles a heartbeat that the leader never sent. Raft responds to it, and the leader counts the response
// toward its quorum. The heartbeat has no commit index and no context, so it commits nothing and confirms no ReadIndex.
func (n *Node) forgeHeartbeat(leaderID uint64) {
	n.Step(leaderID, Message{Raft: &pb.Message{
		Type: pb.MsgHeartbeat.Enum(), From: new(leaderID), To: new(n.c.ID), Term: new(n.state.Term),
	}})
}

// Step handles a message from another replica.
func (n *Node) Step(from uint64, m Message) {
	n.heardAt = n.now
	switch {
	case n.err != nil:
	case m.Survey != nil:
		n.stepSurvey(from, m.Survey)
	case n.raft != nil && m.Raft.GetFrom() == from && !n.fence.blocks(m.Raft):
		n.stepRaft(m.Raft)
	}
}

func (n *Node) stepRaft(m *pb.Message) {
	current := m.GetTerm() >= n.state.Term
	if current && m.GetType() == pb.MsgApp && n.contradictsLog(m) {
		n.Stop(errForked)
		return
	}
	switch m.GetType() {
	case pb.MsgHeartbeat:
		// The leader announces only a commit index that this replica has acknowledged.
		if m.GetCommit() > n.c.Log.Last().Index && m.GetTerm() >= n.raft.BasicStatus().GetTerm() {
			n.fenceShortenedLog()
			return
		}
		fallthrough
	case pb.MsgApp, pb.MsgSnap:
		if current {
			n.timer.heardLeader()
		}
	case pb.MsgPreVote:
		if current {
			n.observeCampaign(m.GetFrom())
		}
	case pb.MsgAppResp, pb.MsgHeartbeatResp:
		if n.leader != nil {
			n.leader.followers[m.GetFrom()].observe(m, n.now)
		}
	case pb.MsgPreVoteResp, pb.MsgVote, pb.MsgVoteResp, pb.MsgTransferLeader, pb.MsgTimeoutNow:
	default:
		return
	}
	_ = n.raft.Step(m) // fails only for the types that are dropped above
}

// contradictsLog reports whether a leader's MsgApp proves that its log lacks entries which this replica has applied. That
// takes the loss of committed entries on both other replicas, as when their disks are restored from snapshots. Raft does not
// compare committed entries, and would acknowledge the leader's without storing them.
func (n *Node) contradictsLog(m *pb.Message) bool {
	applied := n.c.Log.Applied()
	differs := func(index, term uint64) bool {
		if index > applied.Index {
			return false
		}
		own, err := n.c.Log.Term(index)
		if err != nil { // compacted
			return term > applied.Term
		}
		return term != own
	}
	reusedTerm := m.GetTerm() == applied.Term && m.GetCommit() < applied.Index
	return reusedTerm || differs(m.GetIndex(), m.GetLogTerm()) ||
		slices.ContainsFunc(m.GetEntries(), func(e *pb.Entry) bool { return differs(e.GetIndex(), e.GetTerm()) })
}

// Flush sends the messages, queues the writes and completes the requests that earlier calls have caused.
func (n *Node) Flush() {
	for n.raft != nil {
		if n.raft.HasReady() {
			n.handleReady(n.raft.Ready())
		} else if n.leader == nil || !n.serveRequests() {
			break
		}
	}
	if n.storage.err != nil {
		n.Stop(n.storage.err)
	}
}

func (n *Node) handleReady(rd raft.Ready) {
	if n.storage.err != nil {
		n.Stop(n.storage.err) // rd may hold placeholders for unreadable entries
		return
	}
	if h := rd.HardState; !raft.IsEmptyHardState(h) {
		changed := h.GetTerm() != n.state.Term || h.GetVote() != n.state.Vote
		if changed && h.GetVote() != 0 {
			n.timer.voted()
		}
		n.state.Term = h.GetTerm()
		n.state.Vote = h.GetVote()
	}
	if rd.SoftState != nil {
		n.leaderID = rd.Lead
	}
	n.updateRole()
	for _, m := range rd.Messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			n.queueAppend(m)
		case raft.LocalApplyThread:
			n.c.Log.Apply(m.GetEntries())
			n.deliver(m.GetResponses()...)
		default:
			n.deliver(m)
		}
	}
	if n.leader != nil {
		n.respond(rd.ReadStates)
	}
}

// queueAppend queues the write that a MsgStorageAppend describes. The commit index alone is not worth a write.
func (n *Node) queueAppend(m *pb.Message) {
	w := write{Write: wal.Write{Entries: m.GetEntries()}, responses: m.GetResponses()}
	if !raft.IsEmptySnap(m.GetSnapshot()) {
		w.Snapshot = decodeSnapshot(m.GetSnapshot())
	}
	changes := len(w.Entries) > 0 || w.Snapshot != nil || n.state != n.c.Log.State()
	busy := n.queued != nil || n.saving != nil
	mustWait := busy && len(w.responses) > 0
	if changes || mustWait {
		n.queue(w)
	} else {
		n.deliver(w.responses...)
	}
}

func (n *Node) queue(w write) {
	w.State = n.state
	n.queued = append(n.queued, w)
}

// deliver passes on messages from Raft.
func (n *Node) deliver(messages ...*pb.Message) {
	for _, m := range messages {
		switch {
		case m.GetTo() == n.c.ID:
			_ = n.raft.Step(m) // cannot fail for Raft's own messages
		case n.fence.blocks(m):
		case m.GetType() == pb.MsgHeartbeatResp:
			n.reportThirdLink(m)
			n.c.Send(m.GetTo(), Message{Raft: m})
		case m.GetType() == pb.MsgSnap:
			n.c.Send(m.GetTo(), Message{Raft: m})
			n.raft.ReportSnapshot(m.GetTo(), raft.SnapshotFinish) // if it is lost, the next probe fails
		default:
			n.shortenProbe(m)
			n.c.Send(m.GetTo(), Message{Raft: m})
		}
	}
}

// reportThirdLink tells the leader, in a heartbeat's response, whether this node lacks a stream to the other follower. Raft
// does not use the Reject field of that message.
func (n *Node) reportThirdLink(m *pb.Message) {
	m.Reject = new(!n.connected[n.third(m.GetTo())])
}

// shortenProbe removes large entries from a message that looks for the end of a follower's log. Raft repeats that message
// after every heartbeat, which would flood a slow link. Raft does not count a probe's entries as sent, so it sends the
// removed ones as soon as the follower has accepted the probe, even an empty one.
func (n *Node) shortenProbe(m *pb.Message) {
	size := 0
	for i, e := range m.GetEntries() {
		size += len(e.GetData())
		if size <= maxProbeBytes {
			continue
		}
		if n.progress(m.GetTo()).State == tracker.StateProbe {
			m.Entries = m.Entries[:i:i]
		}
		return
	}
}

// progress returns what the leader knows about a replica's log.
func (n *Node) progress(peer uint64) (progress tracker.Progress) {
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if id == peer {
			progress = p
		}
	})
	return progress
}

// HasWrites reports whether TakeWrites would return any.
func (n *Node) HasWrites() bool { return n.queued != nil && n.saving == nil }

// TakeWrites returns the queued writes, or nil. The caller must pass them to wal.Log.Save, and then call Saved.
func (n *Node) TakeWrites() (writes []wal.Write) {
	if !n.HasWrites() {
		return nil
	}
	n.saving = n.queued
	n.queued = nil
	for _, w := range n.saving {
		writes = append(writes, w.Write)
	}
	return writes
}

// Saved reports the result of saving the writes from TakeWrites.
func (n *Node) Saved(err error) {
	if err != nil {
		n.Stop(err)
	}
	for _, w := range n.saving {
		n.deliver(w.responses...)
		if w.then != nil {
			w.then()
		}
	}
	n.saving = nil
	n.savingTicks = 0
	n.liftFence()
}
