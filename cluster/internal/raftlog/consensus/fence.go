package consensus

import (
	"cmp"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

const (
	surveyRetryTicks = 2 // a survey is small, and the node cannot vote until it is complete
	// resurveyElections is how many election timeouts a fenced node waits for a leader before it asks for a new floor. The
	// replica that supplied the floor may have lost its log too.
	resurveyElections = 15
)

// Position is the end of a Raft log.
type Position struct{ Term, Index uint64 }

func positionOf(p wal.Point) Position { return Position{p.Term, p.Index} }

func (p Position) before(q Position) bool {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index)) < 0
}

// Survey is a fenced replica's question to a peer, or the response.
type Survey struct {
	Round    uint64 // random; a response repeats it
	Response bool
	// In a question, Term is the term to move to, or 0. In a response, it is the peer's durable term.
	Term uint64
	Last Position // in a response, the peer's last durable entry
}

// fence keeps a replica that may have forgotten entries or a vote from harming the others.
//
// Suppose A and B acknowledged an entry while C was down, and B then lost it. B and C could elect a leader that lacks the
// entry. B therefore takes part only in the elections of logs that reach its floor.
type fence struct {
	floor      Position // includes every committed entry that a peer still has; zero if the node is not fenced
	survey     *survey  // nil unless the node is looking for its floor
	leaderless int      // ticks
}

// survey finds a floor in two rounds, each of which needs both peers:
//  1. Ask for their terms.
//  2. Move them to a higher term, and ask where their logs end.
//
// The new term deposes any leader that still counts on this replica's earlier acknowledgements, so nothing that is missing
// from the responses can be committed with them. This replica has never voted in a later term, and its vote in this one counts
// as spent.
//
// The floor leaves out this replica's own log, because Raft itself never votes for an older one. A repeated survey only
// replaces the floor: the replica has remembered every vote since the first.
type survey struct {
	round     uint64
	term      uint64 // the new term; 0 in the first round
	responded [Voters + 1]bool
	ticks     int

	highest uint64   // of the terms so far
	newest  Position // of the logs so far
}

// blocks reports whether m must be dropped, because it requests a vote for a candidate whose log ends before the floor.
func (f *fence) blocks(m *pb.Message) bool {
	vote := m.GetType() == pb.MsgVote || m.GetType() == pb.MsgPreVote
	return vote && Position{m.GetLogTerm(), m.GetIndex()}.before(f.floor)
}

func (n *Node) beginSurvey() { n.beginRound(0) }

func (n *Node) beginRound(term uint64) {
	n.fence.survey = &survey{round: n.c.Rand.Uint64(), term: term}
	n.fence.survey.responded[n.c.ID] = true
	n.askPeers()
}

func (n *Node) askPeers() {
	for peer := uint64(1); peer <= Voters; peer++ {
		n.askPeer(peer)
	}
}

func (n *Node) askPeer(peer uint64) {
	if s := n.fence.survey; s != nil && !s.responded[peer] {
		n.c.Send(peer, Message{Survey: &Survey{Round: s.round, Term: s.term}})
	}
}

func (n *Node) tickFence() {
	f := &n.fence
	switch {
	case f.survey != nil:
		f.survey.ticks++
		if f.survey.ticks%surveyRetryTicks == 0 {
			n.askPeers()
		}
	case n.state.Fence == 0, n.raft == nil, n.leaderID != 0:
		f.leaderless = 0
	default:
		f.leaderless++
		if f.leaderless > resurveyElections*n.c.ElectionTicks {
			f.leaderless = 0
			n.beginSurvey() // Raft keeps running with the old floor
		}
	}
}

func (n *Node) stepSurvey(from uint64, m *Survey) {
	if !m.Response {
		n.respondToSurvey(from, m)
		return
	}
	s := n.fence.survey
	if s == nil || m.Round != s.round {
		return
	}
	s.responded[from] = true
	s.highest = max(s.highest, m.Term)
	if s.newest.before(m.Last) {
		s.newest = m.Last
	}
	switch {
	case !s.responded[1] || !s.responded[2] || !s.responded[3]:
	case s.term == 0:
		n.beginRound(max(s.highest, n.state.Term) + 1)
	default:
		n.finishSurvey(s)
	}
}

// respondToSurvey moves this node to the requested term, and responds once everything that it has accepted is durable. A node
// whose own survey has not ended keeps its term, because it acknowledges nothing until it has moved to a new one itself.
func (n *Node) respondToSurvey(from uint64, m *Survey) {
	n.Flush()
	if n.raft != nil && n.state.Term < m.Term {
		led := n.leader != nil
		n.forgeAppendResponse(from, m.Term)
		if n.state.Fence == 0 {
			n.replaceLeader(led) // the last leader has the newest log
		}
		n.Flush()
	}
	if n.err != nil {
		return
	}
	n.queue(write{then: func() {
		response := &Survey{Round: m.Round, Response: true, Term: n.c.Log.State().Term, Last: positionOf(n.c.Log.Last())}
		n.c.Send(from, Message{Survey: response})
	}})
}

// forgeAppendResponse moves this node to a higher term, without a vote or a leader. Raft has no call for that, but adopts
// the higher term of a response, and then ignores the response itself because it does not lead.
func (n *Node) forgeAppendResponse(from, term uint64) {
	response := &pb.Message{Type: pb.MsgAppResp.Enum(), From: new(from), To: new(n.c.ID), Term: new(term)}
	_ = n.raft.Step(response) // fails only for a sender that is not a voter
}

func (n *Node) finishSurvey(s *survey) {
	n.fence.survey = nil
	n.fence.floor = s.newest
	if n.raft != nil {
		n.liftFence()
		return
	}
	n.state.Term = s.term
	n.state.Vote = n.c.ID
	n.queue(write{then: n.startRaft})
}

// liftFence ends the fence once the durable log has reached the floor.
func (n *Node) liftFence() {
	if n.raft == nil || n.state.Fence == 0 || positionOf(n.c.Log.Last()).before(n.fence.floor) {
		return
	}
	n.c.Logger.Info("log replica has caught up")
	n.fence = fence{}
	n.state.Fence = 0
	n.queue(write{})
}

// fenceShortenedLog handles a loss that wal.Open could not detect, such as that of a disk restored from a snapshot.
func (n *Node) fenceShortenedLog() {
	n.c.Logger.Error("log replica has lost acknowledged entries; it cannot vote until it has caught up")
	n.stopRaft()
	n.state.Fence = wal.FenceShortened
	n.queue(write{then: n.beginSurvey})
}
