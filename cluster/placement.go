package cluster

import (
	"context"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// moveLeaderInterval is how often the primary checks which node leads the log.
const moveLeaderInterval = 10 * time.Second

// handOverIfDegraded hands over to a healthy, in-sync standby if this node becomes degraded. It runs until
// ctx ends.
func (m *Member) handOverIfDegraded(ctx context.Context) {
	for wait.For(ctx.Done(), m.o.Lease) {
		if !m.degraded() {
			continue
		}
		for name, h := range m.peerReports() {
			if !h.inSync || h.Degraded || m.clock()-h.at > m.o.Lease {
				continue
			}
			m.log.Warn("this node is degraded (for example, its disk is full), handing over", "to", name)
			if err := m.Handover(ctx, name); err != nil && ctx.Err() == nil {
				m.log.Warn("handover failed", "error", err)
			}
			break
		}
	}
}

// relocateLogLeader moves the log's leadership away from the primary's node and from nodes that are shutting down; see
// LeaderMover for the reason. The check runs periodically, and also whenever this node becomes the log leader.
// relocateLogLeader returns when ctx ends.
func (m *Member) relocateLogLeader(ctx context.Context, l *Lease) {
	mover, ok := m.o.Log.(LeaderMover)
	if !ok {
		return
	}
	// Delay the first move, because moving the log leader pauses writes. Clients have been waiting for this node's
	// promotion and should be served first.
	next, backoff := m.o.Lease/2, time.Duration(0)
	var leading <-chan struct{}
	for {
		select {
		case <-time.After(next):
		case <-leading:
		case <-m.peerStopping:
		case <-ctx.Done():
			return
		}
		asking, cancel := context.WithTimeout(ctx, m.o.Lease) // Leader blocks while an election is running
		at, err := mover.Leader(asking)
		cancel()
		if at != "" && (at == m.o.Node || m.isStopping(at)) {
			err = m.moveLeader(ctx, l, mover, at)
		}
		if err != nil && ctx.Err() == nil {
			m.log.Info("cannot move the log leader to another node", "node", at, "error", err)
			backoff = min(2*backoff+m.o.Lease/2, moveLeaderInterval)
			next, leading = backoff, nil
		} else {
			next, leading, backoff = moveLeaderInterval, mover.Leading(), 0
		}
	}
}

// moveLeader moves the log leader away from the named node.
//
// The log may reject records during the move, and a rejected record would end the primary's lease. To avoid that,
// moveLeader first pauses sending and waits for the records in flight.
func (m *Member) moveLeader(ctx context.Context, l *Lease, mover LeaderMover, from string) error {
	ctx, cancel := context.WithTimeout(ctx, m.o.Lease/moveLeaderDivisor)
	defer cancel()
	l.sendMu.lock()
	defer l.sendMu.unlock()
	for !l.idle() {
		if !wait.For(ctx.Done(), time.Millisecond) {
			return ctx.Err()
		}
	}
	return mover.MoveLeader(ctx, from)
}
