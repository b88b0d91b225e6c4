package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
)

// moveLeaderInterval is how often the primary checks which node leads the log.
const moveLeaderInterval = 10 * time.Second

// lead maintains the lease until it is lost or handed over, and then waits for Lead to return. An error stops
// the member.
func (m *Member) lead(ctx context.Context, l *Lease) error {
	if m.o.OnFull != nil {
		m.o.OnFull(nil) // clear any backpressure left from an earlier lease
	}
	leading, cancel := context.WithCancel(context.WithoutCancel(ctx))
	// Trimming outlasts the leading context, because changes submitted during shutdown also need log space.
	submitting, cancelTrim := context.WithCancel(context.WithoutCancel(ctx))
	returned := make(chan error, 1)
	go func() { returned <- m.o.Lead(leading, l) }()
	var beside sync.WaitGroup
	beside.Go(func() { m.keepLeaderAway(leading, l) })
	beside.Go(func() { m.keepTrimmed(submitting, l) })
	beside.Go(func() { m.giveWay(leading) })
	defer beside.Wait()
	defer cancel()
	defer cancelTrim()
	var h handover
	asked, stopping := m.handover, ctx.Done()
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		next, err := m.advance(l)
		if err != nil {
			l.fail(err)
			cancel()
			return m.endLease(l, returned, h, err)
		}
		if l.over() != nil {
			cancel()
			return m.endLease(l, returned, h, nil)
		}
		t.Reset(next)
		select {
		case <-l.wake:
		case <-t.C:
		case h = <-asked:
			asked = nil
			cancel()
		case <-stopping:
			stopping = nil
			cancel()
		case err := <-returned:
			cancelTrim()
			return m.resign(l, h, err)
		}
	}
}

// advance commits acknowledged records in order and sends a heartbeat if one is due. It returns the maximum
// time until its next call. The first record that was not stored at its expected sequence number ends the
// lease.
func (m *Member) advance(l *Lease) (next time.Duration, err error) {
	for {
		p, bad := l.front()
		if bad != nil {
			m.log.Warn("this node is no longer the primary", "epoch", l.epoch, "error", bad)
			l.fail(bad)
			return 0, nil
		}
		if p == nil {
			break
		}
		if err := m.commit(l, p); err != nil {
			return 0, err
		}
	}
	late := m.answer(l)
	defer func() { next = min(next, late) }()
	now := m.clock()
	l.mu.Lock()
	sentAt, flying := l.sentAt, l.flying
	if flying > 0 {
		sentAt = l.queue[0].sentAt
	}
	l.mu.Unlock()
	if flying > 0 {
		if next = sentAt + m.coverage() - now; next <= 0 {
			m.log.Warn("this node is no longer the primary: log acknowledgement timed out", "epoch", l.epoch)
			l.fail(ErrUnknown)
		}
		return next, nil
	}
	every := m.o.Lease / heartbeatsLease
	if next = sentAt + every - now; next > 0 {
		return next, nil
	}
	l.heartbeat()
	return every, nil
}

// popCompleted removes and returns the oldest pending entry if it was acknowledged or rejected without being
// sent. Otherwise it returns the first error of any pending record, which invalidates all later ones.
func (l *Lease) front() (*pending, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.queue) == 0 || l.err != nil {
		return nil, nil
	}
	if p := l.queue[0]; p.acked || p.seq == 0 {
		l.queue[0] = nil
		l.queue = l.queue[1:]
		if p.acked {
			l.flying--
			l.room.Broadcast()
		}
		return p, nil
	}
	for _, p := range l.queue {
		if p.err != nil {
			return nil, p.err
		}
	}
	return nil, nil
}

// commit applies an acknowledged record. All earlier records must already be committed.
func (m *Member) commit(l *Lease, p *pending) error {
	if p.seq == 0 {
		p.done(0, fmt.Errorf("%w: %w", change.ErrNotPrimary, errHandedOver))
		return nil
	}
	l.cover(p.sentAt)
	if _, err := m.apply(Entry{Seq: p.seq, Data: p.data}, p); err != nil {
		if p.done != nil {
			p.done(0, fmt.Errorf("%w: %w", change.ErrStopped, err))
		}
		return err
	}
	l.committed.Store(p.seq)
	switch {
	case p.done == nil:
	case m.o.Sync == SyncAll && !p.own:
		p.since = m.clock()
		l.waiting = append(l.waiting, p)
	default:
		p.done(change.Pos(p.seq), nil)
	}
	return nil
}

// ackReplicated implements SyncAll: it completes the changes that every in-sync broker has applied. It
// returns the maximum time until its next call. A broker that lags this node by a lease duration is out of
// sync, and is not waited for until it catches up.
func (m *Member) answer(l *Lease) (next time.Duration) {
	if len(l.waiting) == 0 {
		return m.o.Lease
	}
	now, everywhere := m.clock(), l.committed.Load()
	m.hearing.Lock()
	for _, name := range *l.set.Load() {
		h, ok := m.reports[name]
		if !ok || !h.keeps || now-h.at > m.o.Lease || name == m.o.Node {
			continue
		}
		if first := l.waiting[0]; h.Applied < first.seq && now-first.since >= m.o.Lease {
			h.keeps = false
			m.reports[name] = h
			m.log.Warn("standby is lagging: commits will not wait for it until it catches up", "node", name, "position", h.Applied)
			continue
		}
		everywhere = min(everywhere, h.Applied)
	}
	m.hearing.Unlock()
	for len(l.waiting) > 0 && l.waiting[0].seq <= everywhere {
		p := l.waiting[0]
		l.waiting = l.waiting[1:]
		p.done(change.Pos(p.seq), nil)
	}
	if len(l.waiting) == 0 {
		return m.o.Lease
	}
	return max(l.waiting[0].since+m.o.Lease-now, time.Millisecond)
}

// endLease fails all pending and new submissions until Lead has returned.
func (m *Member) endLease(l *Lease, returned <-chan error, h handover, err error) error {
	if h.ended != nil {
		h.ended <- fmt.Errorf("hand over: %w", l.over())
	}
	for {
		l.refuseAll()
		select {
		case <-l.wake:
		case ledErr := <-returned:
			l.close()
			if err == nil && ledErr != nil && !errors.Is(ledErr, change.ErrNotPrimary) {
				err = fmt.Errorf("lead: %w", ledErr)
			}
			return err
		}
	}
}

// failPending completes every pending change with the lease's error. Their outcome is unknown.
func (l *Lease) refuseAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue, l.waiting = append(l.waiting, l.queue...), nil
	for len(l.queue) > 0 {
		p := l.queue[0]
		l.queue = l.queue[1:]
		if p.done == nil {
			continue
		}
		l.mu.Unlock()
		p.done(0, l.err)
		l.mu.Lock()
	}
	l.flying = 0
}

// close fails all pending changes. Later submissions fail without involving the member's goroutine.
func (l *Lease) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.refuseAll()
	close(l.ended)
}

// resign gives up a lease that is still held after Lead has returned. It begins a vacant epoch, so that a
// standby can be promoted without waiting for the lease to expire.
func (m *Member) resign(l *Lease, h handover, ledErr error) error {
	l.leave()
	err := m.vacate(l, Epoch{Node: h.to, Instance: m.o.Instance, Vacant: true, Clean: ledErr == nil})
	l.fail(errHandedOver)
	l.close()
	if h.ended != nil {
		h.ended <- err
	}
	if ledErr != nil {
		return fmt.Errorf("lead: %w", ledErr)
	}
	if err != nil {
		m.log.Warn("handover failed: standbys must wait for the lease to expire", "error", err)
	}
	return fatal(err)
}

// vacate commits the records in flight, followed by the record of a vacant epoch.
func (m *Member) vacate(l *Lease, body Epoch) error {
	if l.epoch >= maxEpoch {
		return errors.New("epoch numbers are exhausted")
	}
	t := time.NewTimer(m.coverage())
	defer t.Stop()
	var last *pending
	for {
		p, bad := l.front()
		switch {
		case bad != nil:
			return bad
		case p != nil:
			if err := m.commit(l, p); err != nil {
				return stop(err)
			}
			if p == last {
				return nil
			}
			continue
		case last == nil && l.idle():
			last = &pending{time: time.Now().UnixMilli()}
			l.sending.lock()
			sent := l.send(KindEpoch, body.append(make([]byte, recordHeaderBytes)), last)
			l.sending.unlock()
			if !sent {
				return l.over()
			}
		}
		select {
		case <-l.wake:
		case <-t.C:
			return ErrUnknown
		}
	}
}

// handOverIfDegraded hands over to a healthy, in-sync standby if this node becomes degraded. It runs until
// ctx ends.
func (m *Member) giveWay(ctx context.Context) {
	for m.pause(ctx, m.o.Lease); ctx.Err() == nil; m.pause(ctx, m.o.Lease) {
		if !m.degraded() {
			continue
		}
		for name, h := range m.others() {
			if !h.keeps || h.Degraded || m.clock()-h.at > m.o.Lease {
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

// relocateLogLeader periodically moves the log's leadership away from this node or from a node that is
// shutting down. It runs until ctx ends.
func (m *Member) keepLeaderAway(ctx context.Context, l *Lease) {
	mover, ok := m.o.Log.(LeaderMover)
	if !ok {
		return
	}
	look := time.NewTicker(moveLeaderInterval)
	defer look.Stop()
	for {
		at, err := mover.Leader(ctx)
		if at != "" && (at == m.o.Node || m.endsNow(at)) {
			err = m.moveLeader(ctx, l, mover, at)
		}
		if err != nil && ctx.Err() == nil {
			m.log.Info("cannot move the log leader to another node", "node", at, "error", err)
		}
		select {
		case <-look.C:
		case <-m.ending:
		case <-ctx.Done():
			return
		}
	}
}

// moveLeader moves the log's leadership while no records are in flight, because a rejected record would end
// the lease.
func (m *Member) moveLeader(ctx context.Context, l *Lease, mover LeaderMover, from string) error {
	ctx, cancel := context.WithTimeout(ctx, m.o.Lease/moveLeaderLease)
	defer cancel()
	l.sending.lock()
	defer l.sending.unlock()
	for !l.idle() {
		if m.pause(ctx, time.Millisecond); ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return mover.MoveLeader(ctx, from)
}
