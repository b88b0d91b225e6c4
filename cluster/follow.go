package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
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

// follow applies the log as a standby. It returns nil when ctx ends, or when the primary has been silent long enough
// for this node to try to take over.
//
// If this node is degraded, for example by a full disk, it postpones its attempt to take over so that a healthy standby
// can go first. If the log has still not grown after that delay, the node does not postpone again.
func (m *Member) follow(ctx context.Context) error {
	postponedAt := uint64(0) // log position at which this node last postponed its attempt to take over
	for ctx.Err() == nil {
		if err := m.tail(ctx); err != nil {
			return err
		}
		at := m.chain.At().Seq
		switch {
		case m.failover.remaining() > 0:
			// A record arrived at the last moment and extended the deadline. The primary is alive, so keep following.
		case postponedAt != at && m.degraded():
			postponedAt = at
			m.failover.expireIn(degradedDelayLeases * m.o.Lease)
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
	watch.Go(func() {
		m.failover.wait(tailing.Done())
		for m.primaryAwaitsLog() && wait.For(tailing.Done(), m.o.Lease/retryDivisor) {
			m.failover.wait(tailing.Done())
		}
		cancel()
	})
	defer crash.Wait(&watch)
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
		m.retryLog.Warn("cannot follow the replication log, retrying", "error", err)
		wait.For(tailing.Done(), m.o.Lease/retryDivisor)
	}
}

// recordActivity restarts the countdown to failover. It is called when a valid record arrives from another process.
func (m *Member) recordActivity(s *Step) {
	switch vacant := s.Epoch != nil && s.Epoch.Vacant; {
	case vacant && s.Epoch.Node == m.o.Node:
		m.failover.expireIn(0)
	case vacant && s.Epoch.Node == "":
		m.failover.expireIn(m.failover.jitter + m.handoverDelay())
	default:
		m.failover.restart()
	}
}

// apply passes one record to the Chain. If the Chain accepts the record, apply writes it to the store.
//
// If this node wrote the record, own is the record's pending entry, which already holds it in decoded form. Otherwise,
// own is nil.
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
		m.followed = true
	}
	if s.Valid && own == nil {
		m.time.set(s.Time)
	}
	if s.Epoch != nil {
		m.epoch = s.Epoch
		m.ownsEpoch = s.Epoch.Instance == m.o.Instance && !s.Epoch.Vacant
		m.coverLoaded = false
		m.failover.beginEpoch()
		if m.o.OnEpoch != nil {
			m.o.OnEpoch(m.chain.At().Epoch, *s.Epoch)
		}
	}
	if s.Kind == KindBatch {
		m.unsyncedBytes += len(e.Data)
	}
	var changes []*change.Change
	switch {
	case s.Valid && own != nil && own.change != nil:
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
	if m.unsyncedBytes >= m.maxUnsyncedBytes {
		m.unsyncedBytes = 0
		wait.Signal(m.syncNeeded)
	}
	if changes != nil && !m.coverLoaded { // a primary states its cover in the first batch of its epoch
		m.coverLoaded = true
		return s, m.loadCover()
	}
	return s, nil
}
