package consensus_test

// These tests pin the behaviors of etcd's Raft that its API does not promise. See "Upgrading Raft" in doc.go.

import (
	"errors"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

func TestPlaceholderEntryIsNeverSent(t *testing.T) {
	w, leader, followers := healthyWorld()
	node, lagging := leader.node, followers[0]
	w.crash(lagging, false)
	w.submitTo(leader, nextAppend(leader, uncachedBytes))
	unreadable := leader.log.Last()
	leader.eraseSegments()

	w.onSend = func(m consensus.Message) {
		for _, e := range m.Raft.GetEntries() {
			if e.GetIndex() == unreadable.Index && len(e.GetData()) == 0 {
				t.Fatalf("replica %d sent a placeholder", m.Raft.GetFrom())
			}
		}
	}
	w.start(lagging)
	w.advance()
	if err := node.Err(); !errors.Is(err, wal.ErrDamaged) {
		t.Fatalf("the leader has the error %v, want ErrDamaged", err)
	}
	w.recover()
}

func TestPlaceholderEntryIsNeverApplied(t *testing.T) {
	w, leader, followers := healthyWorld()
	damaged := followers[0]
	node, log := damaged.node, damaged.log
	applied := log.Applied()
	w.blockResponses(leader, true)
	w.submitTo(leader, nextAppend(leader, uncachedBytes))
	damaged.eraseSegments()

	w.blockResponses(leader, false)
	w.settle()
	if err := node.Err(); !errors.Is(err, wal.ErrDamaged) {
		t.Fatalf("the follower has the error %v, want ErrDamaged", err)
	}
	if got := log.Applied(); got != applied {
		t.Errorf("the follower has applied %+v, want %+v", got, applied)
	}
	w.recover()
}

func TestForgedHeartbeatKeepsTheLeaderAndConfirmsNothing(t *testing.T) {
	w, leader, followers := healthyWorld()
	term, applied := leader.node.LeaderTerm(), leader.log.Applied()
	// The followers store an entry, but do not learn that it is committed.
	w.blockResponses(leader, true)
	w.submitTo(leader, nextAppend(leader, 1))
	for _, m := range followers {
		w.blocked[leader.id][m.id] = true
	}
	w.blockResponses(leader, false)
	refusals := w.submitTo(leader, consensus.Request{Op: consensus.OpReseed})

	for range 10 * electionTicks {
		for _, m := range followers {
			w.use(m, func(n *consensus.Node) { n.Receiving(leader.id) })
		}
		w.advance()
	}
	if got := leader.node.LeaderTerm(); got != term {
		t.Fatalf("the leader's term is %d, want %d", got, term)
	}
	for _, m := range followers {
		if got := m.log.Applied(); got != applied {
			t.Errorf("replica %d has applied %+v, want %+v", m.id, got, applied)
		}
	}
	if len(*refusals) != 0 {
		t.Errorf("the leader responded with %+v before a real heartbeat had confirmed it", *refusals)
	}
	w.recover()
	if len(*refusals) != 1 {
		t.Errorf("after real heartbeats, the results are %+v, want one", *refusals)
	}
}

func TestEntriesOfAShortenedProbeFollowAtOnce(t *testing.T) {
	const large = 20 << 10 // more than a probe may hold
	for name, sizes := range map[string][]int{"no entry is left": {large}, "one entry is left": {1, large}} {
		t.Run(name, func(t *testing.T) {
			w, leader, followers := healthyWorld()
			// A large record ends the log's block, so that Raft reads the following ones together.
			w.submitTo(leader, nextAppend(leader, large))
			lagging := followers[0]
			w.crash(lagging, false)
			for _, size := range sizes {
				w.submitTo(leader, nextAppend(leader, size))
			}

			var entryCounts []int
			w.onSend = func(m consensus.Message) {
				if m.Raft.GetType() == pb.MsgApp && m.Raft.GetTo() == lagging.id {
					entryCounts = append(entryCounts, len(m.Raft.GetEntries()))
				}
			}
			w.start(lagging)
			w.use(leader, (*consensus.Node).Tick)
			w.settle()
			if len(entryCounts) != 2 || entryCounts[0] != len(sizes)-1 || entryCounts[1] != 1 {
				t.Errorf("the appends held %v entries, want %d in the probe, and then the large one", entryCounts, len(sizes)-1)
			}
			if got, want := lagging.log.Last(), leader.log.Last(); got != want {
				t.Errorf("after one heartbeat, the follower's log ends at %+v, want %+v", got, want)
			}
		})
	}
}

func TestForgedAppendResponseOnlyRaisesTheTerm(t *testing.T) {
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			w, leader, followers := healthyWorld()
			surveyor, m := followers[0], followers[1]
			if role == "leader" {
				m = leader
			}
			w.blockResponses(leader, true)
			w.submitTo(leader, nextAppend(leader, 1)) // stays uncommitted
			last, applied := m.log.Last(), m.log.Applied()
			term := m.log.State().Term + 5

			question := consensus.Message{Survey: &consensus.Survey{Round: 1, Term: term}}
			w.use(m, func(n *consensus.Node) { n.Step(surveyor.id, question) })
			for m.writes != nil {
				w.save(m)
			}
			if state := m.log.State(); state.Term != term || state.Vote != 0 {
				t.Errorf("the durable state is %+v, want term %d and no vote", state, term)
			}
			if m.node.HasLeader() {
				t.Error("the node has a leader in the new term")
			}
			if m.log.Last() != last || m.log.Applied() != applied {
				t.Errorf("the log ends at %+v and is applied to %+v, want %+v and %+v", m.log.Last(), m.log.Applied(), last, applied)
			}
			w.recover()
		})
	}
}

func TestReportOfABrokenThirdLinkStillConfirmsTheLeader(t *testing.T) {
	w, leader, followers := healthyWorld()
	term := leader.node.LeaderTerm()
	for i, m := range followers {
		w.use(m, func(n *consensus.Node) { n.SetConnected(followers[1-i].id, false) })
	}
	for range 3 * electionTicks {
		w.advance()
	}
	if got := leader.node.LeaderTerm(); got != term {
		t.Fatalf("the leader's term is %d, want %d", got, term)
	}
	if states := leader.node.Replicas(); states[followers[0].id-1] != consensus.Apart {
		t.Errorf("the states are %v, want both followers apart", states)
	}
	if refusals := w.submitTo(leader, consensus.Request{Op: consensus.OpReseed}); len(*refusals) != 1 {
		t.Errorf("the results are %+v, want one", *refusals)
	}
}

// blockResponses holds back or releases all messages to the leader.
func (w *world) blockResponses(leader *member, blocked bool) {
	for _, m := range w.all() {
		w.blocked[m.id][leader.id] = blocked
	}
}
