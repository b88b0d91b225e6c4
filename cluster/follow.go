package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
)

// stopError marks an error that stops the member instead of being retried.
type stopError struct{ err error }

func (e *stopError) Error() string { return e.err.Error() }
func (e *stopError) Unwrap() error { return e.err }

// stop wraps a non-nil err in a stopError.
func stop(err error) error {
	if err == nil {
		return nil
	}
	return &stopError{err}
}

// fatal returns the underlying error if err must stop the member, or nil if the operation can be retried.
func fatal(err error) error {
	var s *stopError
	switch {
	case errors.As(err, &s):
		return s.err
	case errors.Is(err, ErrTrimmed):
		return err
	}
	return nil
}

// follow applies the log as a standby. It returns nil when ctx ends, or when the primary has written nothing for so
// long that this node should try to take over.
//
// A degraded node waits longer, so that a healthy standby can take over first. It extends the wait only once, unless
// the log advances meanwhile.
func (m *Member) follow(ctx context.Context) error {
	postponedAt := uint64(0) // log position at which this node last postponed its attempt to take over
	for ctx.Err() == nil {
		if err := m.tail(ctx); err != nil {
			return err
		}
		at := m.chain.At().Seq
		switch {
		case int64(m.clock()) < m.failoverAt.Load():
			// A record arrived at the last moment and extended the deadline. The primary is alive, so keep following.
		case postponedAt != at && m.degraded():
			postponedAt = at
			m.setFailoverDelay(degradedDelayLeases * m.o.Lease)
		default:
			return nil
		}
	}
	return nil
}

// tail applies new records until the failover deadline passes or ctx ends.
func (m *Member) tail(ctx context.Context) error {
	tailing, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() { m.watchFailoverDeadline(cancel, tailing.Done()) })
	defer watch.Wait()
	defer cancel()
	for {
		err := m.o.Log.Tail(tailing, m.chain.At().Seq+1, func(e Entry) error {
			s, err := m.apply(e, nil)
			if err != nil {
				return stop(err)
			}
			if s.Valid && !m.ownsEpoch {
				m.recordActivity(&s)
			}
			if s.Batch != nil && m.o.Sync == SyncAll {
				m.report(false) // with SyncAll, the primary waits for this report before it acknowledges the batch
			}
			return nil
		})
		if err := fatal(err); err != nil {
			return err
		}
		if tailing.Err() != nil {
			return nil
		}
		m.log.Warn("cannot follow the replicated log, retrying", "error", err)
		m.pause(tailing, m.o.Lease/retryDivisor)
	}
}

// recordActivity restarts the countdown to failover. It is called when a valid record arrives from another process.
func (m *Member) recordActivity(s *Step) {
	delay := m.failoverDelay
	if s.Epoch != nil {
		delay = m.newFailoverDelay()
		m.failoverDelay = delay
		switch {
		case s.Epoch.Vacant && s.Epoch.Node == m.o.Node:
			delay = 0
		case s.Epoch.Vacant && s.Epoch.Node == "":
			delay = m.jitter()
		}
	}
	if at := int64(m.clock() + delay); at > m.failoverAt.Load() {
		m.failoverAt.Store(at) // watchFailoverDeadline sees the later deadline when its timer fires
		return
	}
	m.setFailoverDelay(delay)
}

// apply passes one record to the Chain. If the Chain accepts the record, apply writes it to the store.
//
// For a record that this node wrote, the caller also passes the *pending entry, which holds the record in decoded form.
// For other records, it passes nil.
func (m *Member) apply(e Entry, own *pending) (s Step, err error) {
	defer m.applied.Store(e.Seq)
	if own != nil {
		s, err = m.chain.stepOwn(e.Seq, &own.record, own.hash)
	} else {
		s, err = m.chain.Step(e.Seq, e.Data)
	}
	if err != nil {
		return s, err
	}
	if s.Valid {
		m.validAt.Store(int64(m.clock()))
	}
	if s.Epoch != nil {
		m.epoch, m.ownsEpoch = s.Epoch, s.Epoch.Instance == m.o.Instance && !s.Epoch.Vacant
		if m.o.OnEpoch != nil {
			m.o.OnEpoch(m.chain.At().Epoch, *s.Epoch)
		}
	}
	var changes []*change.Change
	switch {
	case s.Batch != nil && own != nil:
		changes = []*change.Change{own.change}
	case s.Batch != nil:
		if changes, err = decodeBatch(s.Batch); err != nil {
			return s, fmt.Errorf("record %d: %w", e.Seq, err)
		}
	case s.Epoch != nil:
	case !m.chain.Resumable() || e.Seq-m.stored.Load() < maxPositionRecords:
		return s, nil
	}
	if err := m.o.Store.Apply(m.chain.At(), changes); err != nil {
		return s, fmt.Errorf("apply record %d: %w", e.Seq, err)
	}
	m.stored.Store(e.Seq)
	if m.unsyncedBytes += len(s.Batch); m.unsyncedBytes >= m.maxUnsyncedBytes {
		m.unsyncedBytes = 0
		select {
		case m.syncNeeded <- struct{}{}:
		default:
		}
	}
	return s, nil
}

// setFailoverDelay schedules this node's attempt to take over as the primary. The delay counts from now.
func (m *Member) setFailoverDelay(delay time.Duration) {
	m.failoverAt.Store(int64(m.clock() + delay))
	select {
	case m.deadlineChanged <- struct{}{}:
	default:
	}
}

// watchFailoverDeadline waits until it is time for this node to try to take over, and then runs the callback. Closing
// the channel cancels the wait.
func (m *Member) watchFailoverDeadline(expired func(), ended <-chan struct{}) {
	for {
		left := time.Duration(m.failoverAt.Load()) - m.clock()
		if left <= 0 {
			expired()
			return
		}
		// Check again after the timer fires: m.clock may run at a different rate, and the deadline may have
		// been extended.
		t := time.NewTimer(left)
		select {
		case <-t.C:
		case <-m.deadlineChanged:
		case <-ended:
			t.Stop()
			return
		}
		t.Stop()
	}
}

// pause sleeps for d or until ctx ends.
func (m *Member) pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}
