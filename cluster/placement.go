package cluster

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

const (
	// moveLeaderInterval is how often the primary checks which node leads the log while all nodes are fit.
	moveLeaderInterval = 10 * time.Second
	// deposedTime is how long the log's leadership is not moved back to a node that has lost it in an election.
	deposedTime = 20 * time.Second
)

// Fitness says which roles a node is fast enough for, compared with the majority.
type Fitness uint8

// Values of Fitness, from best to worst.
const (
	Fit       Fitness = iota
	Doubtful          // briefly or recently slow: it keeps its roles, but receives none
	Congested         // slow, possibly from load: it gives up the log's leadership, but not the primary role
	Slow              // persistently slow: it gives up both
)

func (m *Member) unfit() map[string]Fitness {
	if m.o.Unfit == nil {
		return nil
	}
	return m.o.Unfit()
}

// handoverDelay returns how long this node lets others go first when the primary has resigned without naming a successor.
// A standby that is behind needs no delay, because it learns of the resignation late.
func (m *Member) handoverDelay() time.Duration {
	if m.unfit()[m.o.Node] >= Congested {
		return m.o.Lease / 4
	}
	return 0
}

// handOverIfDegraded hands over to a healthy standby that has caught up if this node becomes degraded or slow. It runs
// until ctx ends.
func (m *Member) handOverIfDegraded(ctx context.Context) {
	for wait.For(ctx.Done(), m.o.Lease) {
		degraded := m.degraded()
		unfit := m.unfit()
		if !degraded && unfit[m.o.Node] != Slow {
			continue
		}
		to := m.successor(unfit)
		switch {
		case to == "", !degraded && unfit[to] != Fit:
			continue
		case degraded:
			m.log.Warn("this node is degraded (for example, its disk is full), handing over", "to", to)
		default:
			m.log.Warn("this node is persistently slow, handing over", "to", to)
		}
		if err := m.Handover(ctx, to); err != nil && ctx.Err() == nil {
			m.log.Warn("handover failed", "error", err)
		}
	}
}

// successor returns the fittest standby that could take over promptly, or "" if there is none.
func (m *Member) successor(unfit map[string]Fitness) (best string) {
	reports := m.peerReports()
	for _, name := range slices.Sorted(maps.Keys(reports)) {
		h := reports[name]
		ready := h.inSync && !h.Behind && !h.Degraded && m.clock()-h.at <= m.o.Lease
		if ready && (best == "" || unfit[name] < unfit[best]) {
			best = name
		}
	}
	return best
}

// leaderPlacement decides when the log's leadership moves, and where it must not go.
type leaderPlacement struct {
	primary string
	leader  string                   // as last observed; empty after a deliberate move
	deposed map[string]time.Duration // when each node lost the leadership in an election
}

// decide is called with the current leader, and the nodes that are unfit or shutting down.
func (p *leaderPlacement) decide(
	now time.Duration, leader string, unfit map[string]Fitness, stopping []string,
) (move bool, avoid []string) {
	if leader == "" {
		return false, nil
	}
	if p.leader != "" && p.leader != leader {
		p.deposed[p.leader] = now // it has stalled, crashed or been cut off
	}
	p.leader = leader
	maps.DeleteFunc(p.deposed, func(_ string, at time.Duration) bool { return now-at >= deposedTime })
	leaving := slices.Contains(stopping, leader)
	avoid = slices.Concat(stopping, slices.Collect(maps.Keys(unfit)), slices.Collect(maps.Keys(p.deposed)))
	if leaving || unfit[p.primary] < Congested {
		// The primary is the last resort. Every commit depends on it anyway.
		avoid = slices.DeleteFunc(avoid, func(node string) bool { return node == p.primary })
	}
	return leaving || leader == p.primary || unfit[leader] >= Congested, avoid
}

// relocateLogLeader moves the log's leadership away from nodes that are slow or shutting down, and from the primary's node;
// see LeaderMover for the reason. The check runs periodically, and also whenever this node becomes the log leader.
// relocateLogLeader returns when ctx ends.
func (m *Member) relocateLogLeader(ctx context.Context, l *Lease) {
	mover, ok := m.o.Log.(LeaderMover)
	if !ok {
		return
	}
	placement := leaderPlacement{primary: m.o.Node, deposed: map[string]time.Duration{}}
	// Delay the first move, because moving the log leader pauses writes. Clients have been waiting for this node's
	// promotion and should be served first.
	next := m.o.Lease / 2
	backoff := time.Duration(0)
	var leading <-chan struct{}
	for m.awaitLeaderCheck(ctx, next, leading) {
		asking, cancel := context.WithTimeout(ctx, m.o.Lease) // Leader blocks while an election is running
		at, err := mover.Leader(asking)
		cancel()
		unfit := m.unfit()
		stopping := slices.DeleteFunc(slices.Collect(maps.Keys(m.peerReports())), func(node string) bool {
			return !m.isStopping(node)
		})
		move, avoid := placement.decide(m.clock(), at, unfit, stopping)
		if move {
			err = m.moveLeader(ctx, l, mover, at, avoid)
		}
		if err != nil && ctx.Err() == nil {
			m.log.Info("cannot move the log leader to another node", "node", at, "error", err)
			backoff = min(2*backoff+m.o.Lease/2, moveLeaderInterval)
			next = backoff
			leading = nil
			continue
		}
		next = moveLeaderInterval
		leading = mover.Leading()
		backoff = 0
		if move {
			placement.leader = ""
			next = m.o.Lease / 2 // learn the new leader soon, in case it stalls
		}
		if move && unfit[at] >= Congested {
			m.log.Warn("moved the log leader away from a slow node", "from", at)
		}
	}
}

// awaitLeaderCheck waits for the given time, or until there may be a new reason to move the log leader. It returns false
// if ctx has ended.
func (m *Member) awaitLeaderCheck(ctx context.Context, d time.Duration, leading <-chan struct{}) bool {
	for before := m.unfit(); d > 0 && maps.Equal(before, m.unfit()); d -= time.Second {
		select {
		case <-time.After(min(d, time.Second)):
		case <-leading:
			return true
		case <-m.peerStopping:
			return true
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// moveLeader moves the log leader away from the named node.
//
// The log may reject records during the move, and a rejected record would end the primary's lease. To avoid that,
// moveLeader first pauses sending and waits for the records in flight. With a slow leader, that can take long. The move
// itself must be short, because the standbys receive no records during it.
func (m *Member) moveLeader(ctx context.Context, l *Lease, mover LeaderMover, from string, avoid []string) error {
	ctx, cancel := context.WithTimeout(ctx, GraceLeases*m.o.Lease)
	defer cancel()
	to, err := mover.NextLeader(ctx, from, avoid)
	if err != nil {
		return err
	}
	l.sendMu.lock()
	defer l.sendMu.unlock()
	for !l.idle() {
		if !wait.For(ctx.Done(), time.Millisecond) {
			return ctx.Err()
		}
	}
	moving, stop := context.WithTimeout(ctx, m.o.Lease/moveLeaderDivisor)
	defer stop()
	return mover.MoveLeader(moving, from, to)
}
