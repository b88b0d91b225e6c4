package consensus_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

// healthyWorld returns a cluster with some records, its leader and its two followers.
func healthyWorld() (w *world, leader *member, followers []*member) {
	w = newWorld(1, "")
	for range 30 {
		w.recover()
	}
	for _, m := range w.all() {
		if m.node.LeaderTerm() != 0 {
			leader = m
		} else {
			followers = append(followers, m)
		}
	}
	return w, leader, followers
}

// ticksToAppend returns how many ticks pass until an append succeeds, or -1 if none does.
func (w *world) ticksToAppend() int {
	before := w.counts["appends"]
	w.clients[0].append()
	for ticks := range 200 {
		w.settle()
		for _, m := range w.all() {
			w.clients[0].follow(m)
		}
		w.settle()
		if w.counts["appends"] > before {
			return ticks
		}
		w.advance()
	}
	return -1
}

// submitTo submits a request to the leader and settles the world. The results include those that arrive later.
func (w *world) submitTo(leader *member, r consensus.Request) *[]consensus.Result {
	var results []consensus.Result
	r.Term = leader.node.LeaderTerm()
	w.use(leader, func(n *consensus.Node) {
		n.Submit(r, func(result consensus.Result) { results = append(results, result) })
	})
	w.settle()
	return &results
}

// uncachedBytes is the size of a record that exceeds a member's cache, and is therefore always read from the disk.
const uncachedBytes = 2000

// nextAppend returns a request that appends a record of the given size to the leader's log.
func nextAppend(leader *member, size int) consensus.Request {
	end := leader.log.Last()
	record := bytes.Repeat([]byte{'x'}, size)
	return consensus.Request{Op: consensus.OpAppend, Generation: end.Generation, Seq: end.Last, Records: [][]byte{record}}
}

// eraseSegments overwrites the member's stored entries with zeros. The member notices only when it reads one.
func (m *member) eraseSegments() {
	names, err := m.disk.List(logDir)
	must(err)
	for _, name := range names {
		if strings.HasSuffix(name, ".seg") {
			m.disk.replace(name, make([]byte, len(m.disk.content(name))))
		}
	}
	m.damaged = true
}

func TestBrokenStreamStartsAnElectionAtOnce(t *testing.T) {
	w, leader, _ := healthyWorld()
	w.crash(leader, false)
	if ticks := w.ticksToAppend(); ticks != 0 {
		t.Errorf("the append took %d ticks, want 0", ticks)
	}
}

func TestSilentLeaderIsReplacedAfterTheTimeout(t *testing.T) {
	w, leader, _ := healthyWorld()
	w.crash(leader, true)
	if ticks := w.ticksToAppend(); ticks < electionTicks || ticks > electionTicks+3 {
		t.Errorf("the append took %d ticks, want about %d", ticks, electionTicks)
	}
}

func TestLeaderWithAHungDiskHandsOver(t *testing.T) {
	w, leader, _ := healthyWorld()
	leader.hung = true
	if ticks := w.ticksToAppend(); ticks < 0 || ticks > electionTicks+2 {
		t.Errorf("the append took %d ticks, want about %d", ticks, electionTicks)
	}
	for range 10 * electionTicks {
		w.advance()
	}
	if err := leader.node.Err(); !errors.Is(err, consensus.ErrStalled) {
		t.Errorf("the node with the hung disk has the error %v, want ErrStalled", err)
	}
	w.recover()
}

func TestStallOfAllDisksKeepsTheLeader(t *testing.T) {
	w, leader, _ := healthyWorld()
	term := leader.node.LeaderTerm()
	for _, m := range w.all() {
		m.hung = true
	}
	w.clients[0].append()
	for range 5 * electionTicks {
		w.advance()
	}
	w.recover()
	if got := leader.node.LeaderTerm(); got != term {
		t.Errorf("the leader's term is %d, want %d", got, term)
	}
}

// TestElectionEndsOnSlowDisks checks that a leader is elected although each disk write takes three election timeouts.
func TestElectionEndsOnSlowDisks(t *testing.T) {
	w, leader, followers := healthyWorld()
	w.crash(leader, false)
	for tick := range 300 {
		for i, m := range followers {
			m.hung = (tick+5*i)%(3*electionTicks) != 0
			w.save(m)
			m.hung = true
			if m.node.LeaderTerm() != 0 {
				return
			}
		}
		w.advance()
	}
	t.Error("there is no leader")
}

// A snapshot of the whole disk looks like the original.
func TestHeartbeatRevealsARolledBackDisk(t *testing.T) {
	w, _, followers := healthyWorld()
	m := followers[0]
	snapshot := m.disk.clone(true)
	w.recover()
	w.crash(m, true)
	m.disk = snapshot
	w.start(m)
	w.blocked[m.id][followers[1].id] = true // keeps it from finding its floor
	w.advance()
	if fence := m.log.State().Fence; fence != wal.FenceShortened {
		t.Errorf("the fence is %d, want FenceShortened", fence)
	}
	w.recover()
}

func TestRebuildingALogCostsOneElection(t *testing.T) {
	w, leader, followers := healthyWorld()
	term := leader.node.LeaderTerm()
	w.crash(followers[0], false)
	followers[0].disk = newDisk(w.rand)
	w.start(followers[0])
	w.settle()
	if ticks := w.ticksToAppend(); ticks > 1 || leader.node.LeaderTerm() != term+2 {
		t.Errorf("the append took %d ticks, and term %d became %d; want the same leader two terms later",
			ticks, term, leader.node.LeaderTerm())
	}
}

func TestRejectedAppendsTakeNoSpace(t *testing.T) {
	w, leader, _ := healthyWorld()
	last := leader.log.Last()
	for range 5 {
		w.clients[0].submit(consensus.Request{Op: consensus.OpAppend, Generation: 1, Seq: 1 << 56, Records: [][]byte{{1}}})
	}
	w.settle()
	if w.counts["refusals"] != 5 || leader.log.Last() != last {
		t.Errorf("after %d refusals, the log ends at %+v, want %+v", w.counts["refusals"], leader.log.Last(), last)
	}
}

// raftlog.Client.Generation uses this request as a query.
func TestReseedToGenerationZeroOnlyReportsTheBounds(t *testing.T) {
	w, leader, _ := healthyWorld()
	last := leader.log.Last()
	results := w.submitTo(leader, consensus.Request{Op: consensus.OpReseed})
	want := consensus.Result{Outcome: consensus.Refused, Bounds: last.Bounds}
	if len(*results) != 1 || (*results)[0] != want {
		t.Errorf("the results are %+v, want %+v", *results, want)
	}
	if got := leader.log.Last(); got != last {
		t.Errorf("the log ends at %+v, want %+v", got, last)
	}
}

func TestResentAppendGetsNoResponseFromAnUnreadableLog(t *testing.T) {
	w, leader, _ := healthyWorld()
	node := leader.node
	request := nextAppend(leader, uncachedBytes)
	w.submitTo(leader, request)
	leader.eraseSegments()

	request.Resent = true
	if results := w.submitTo(leader, request); len(*results) != 0 {
		t.Errorf("the results are %+v, want none, so that the client asks the next leader", *results)
	}
	if err := node.Err(); !errors.Is(err, wal.ErrDamaged) {
		t.Errorf("the leader has the error %v, want ErrDamaged", err)
	}
	w.recover()
}

func TestDeposedLeaderRefusesNothing(t *testing.T) {
	w, leader, followers := healthyWorld()
	for _, m := range followers {
		w.blocked[leader.id][m.id] = true
	}
	request := consensus.Request{Term: leader.node.LeaderTerm(), Op: consensus.OpAppend, Generation: 1, Seq: 1 << 56}
	w.use(leader, func(n *consensus.Node) {
		n.Submit(request, func(r consensus.Result) { t.Errorf("a leader without a quorum responded with %+v", r) })
	})
	w.ticksToAppend()
	w.recover()
}

// A replica helps to elect a new leader, and then loses its log. The old leader has been paused all the while.
func TestNewTermKeepsADeposedLeaderFromCommitting(t *testing.T) {
	for f, loses := range map[flaw]bool{"": false, noNewTerm: true} {
		failure := failureOf(func() {
			w, successor, followers := healthyWorld()
			deposed, forgetful := followers[0], followers[1]
			w.flaw = f
			w.crash(forgetful, false)
			w.use(successor, func(n *consensus.Node) { n.Transfer(deposed.id) })
			w.settle()
			w.clients[1].follow(deposed)

			paused := deposed.node
			deposed.node = nil
			w.start(forgetful)
			for successor.node.LeaderTerm() == 0 {
				w.use(forgetful, func(n *consensus.Node) { n.SetConnected(deposed.id, false) })
				w.use(successor, (*consensus.Node).Tick)
				w.settle()
			}
			w.crash(forgetful, false)
			forgetful.disk = newDisk(w.rand)
			deposed.node = paused
			w.start(forgetful)
			w.settle()

			w.blocked[successor.id][forgetful.id] = true
			w.blocked[successor.id][deposed.id] = true
			w.blocked[deposed.id][successor.id] = true
			w.use(deposed, (*consensus.Node).Tick)
			w.clients[1].end = deposed.log.Last().Bounds
			w.clients[1].append()
			w.settle()
		})
		if lost := strings.HasPrefix(failure, "committed entry"); lost != loses || !lost && failure != "" {
			t.Errorf("with the flaw %q, the failure is %q; want a lost entry: %t", f, failure, loses)
		}
	}
}

func TestNodeThatReachesBothOthersTakesTheLeadership(t *testing.T) {
	for i := range 2 {
		w, leader, followers := healthyWorld()
		cutOff, middle := followers[i], followers[1-i]
		w.blocked[leader.id][cutOff.id] = true
		w.blocked[cutOff.id][leader.id] = true
		for range 3 * electionTicks {
			w.advance()
		}
		term := middle.node.LeaderTerm()
		for range 10 * electionTicks {
			w.advance()
		}
		if term == 0 || middle.node.LeaderTerm() != term || !cutOff.node.HasLeader() {
			t.Errorf("the node in the middle led in term %d and then in term %d", term, middle.node.LeaderTerm())
		}
	}
}

// The primary moves the leadership off its own node whenever there is a candidate.
func TestNodeBetweenTheOthersOffersTheLeadershipToNeither(t *testing.T) {
	const streamTimeoutTicks = 40
	w, leader, followers := healthyWorld()
	cutOff, middle := followers[0], followers[1]
	term := leader.node.LeaderTerm()
	block := func(blocked bool) {
		w.blocked[leader.id][cutOff.id] = blocked
		w.blocked[cutOff.id][leader.id] = blocked
	}
	connect := func(connected bool) {
		w.use(leader, func(n *consensus.Node) { n.SetConnected(cutOff.id, connected) })
		w.use(cutOff, func(n *consensus.Node) { n.SetConnected(leader.id, connected) })
	}
	run := func(ticks int) {
		for range ticks {
			w.advance()
			for _, to := range []*member{leader, cutOff} {
				if middle.node.LeaderTerm() != 0 && middle.node.Replicas()[to.id-1] == consensus.Candidate {
					w.use(middle, func(n *consensus.Node) { n.Transfer(to.id) })
					w.settle()
				}
			}
		}
	}

	block(true)
	run(streamTimeoutTicks)
	connect(false)
	run(250)
	if got := middle.node.LeaderTerm(); got != term+1 {
		t.Fatalf("the node in the middle leads in term %d, want %d", got, term+1)
	}
	if states := middle.node.Replicas(); states[leader.id-1] != consensus.Apart || states[cutOff.id-1] != consensus.Apart {
		t.Errorf("the states are %v, want both followers apart", states)
	}

	block(false)
	connect(true)
	run(3)
	if middle.node.LeaderTerm() != 0 {
		t.Error("the leadership has not moved after the link was repaired")
	}
}

func TestFollowerIsACandidateWhileTheOtherIsDown(t *testing.T) {
	w, leader, followers := healthyWorld()
	w.crash(followers[0], false)
	for range 3 {
		w.advance()
	}
	if states := leader.node.Replicas(); states[followers[1].id-1] != consensus.Candidate {
		t.Errorf("the states are %v, want replica %d as a candidate", states, followers[1].id)
	}
}

// Two disks are restored from snapshots, which their nodes cannot notice. The third node returns with the longer log.
func TestReplicaWhoseCommittedEntriesHaveForkedIsDamaged(t *testing.T) {
	for name, c := range map[string]struct{ laterTerm, trimmed bool }{
		"same term": {}, "later term": {laterTerm: true}, "trimmed": {laterTerm: true, trimmed: true},
	} {
		t.Run(name, func(t *testing.T) {
			w, forked, restored := healthyWorld()
			snapshots := []*disk{restored[0].disk.clone(true), restored[1].disk.clone(true)}
			oracle := w.oracle.clone()
			w.use(forked, func(n *consensus.Node) { n.Transfer(restored[0].id) })
			for range 30 {
				w.recover()
			}
			if end := w.clients[0].end; c.trimmed {
				w.clients[0].submit(consensus.Request{Op: consensus.OpTrim, Generation: end.Generation, Seq: end.Last})
				w.recover()
			}

			for _, m := range w.all() {
				w.crash(m, false)
			}
			w.oracle = oracle
			for i, m := range restored {
				m.disk = snapshots[i]
				w.start(m)
			}
			w.ticksToAppend()
			for _, m := range restored {
				if c.laterTerm && m.node.LeaderTerm() != 0 {
					w.use(m, func(n *consensus.Node) { n.Transfer(1 + 2 + 3 - forked.id - m.id) })
					w.settle()
				}
			}
			forked.damaged = true
			forked.unchecked = true
			w.start(forked)
			w.advance()
			if w.counts["damaged logs"] != 1 {
				t.Fatalf("the forked log was kept, and ends at %+v", forked.log.Last())
			}
			forked.unchecked = false
			w.recover()
		})
	}
}
