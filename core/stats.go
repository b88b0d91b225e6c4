package core

import (
	"context"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/lanes"
)

// Stats loads a queue and returns its counters. The counters include operations that are not committed yet. To count
// the delayed messages, Stats scans at most 100,000 of them, so QueueStats.Delayed may be inexact if there are more.
//
// The counters of a partitioned queue are sums. If a partition cannot be reached, Stats returns the sums of the other
// partitions together with ErrShardUnavailable.
func (c *Client) Stats(ctx context.Context, name string) (QueueStats, error) {
	if err := c.authorize(0, name); err != nil {
		return QueueStats{}, err
	}
	if r := c.routerFor(name); r != nil {
		return r.Stats(ctx, c, name)
	}
	return c.engine.stats(name)
}

// stats loads a queue and returns its counters on this shard.
func (e *Engine) stats(name string) (st QueueStats, err error) {
	err = e.withQueue(name, func(q *queue) error {
		delayed, err := q.countDelayedLocked()
		if err != nil {
			return err
		}
		st = QueueStats{
			Messages: q.journal.state.Messages, Bytes: q.journal.state.Bytes,
			InFlight: q.leases.Held(), Delayed: delayed,
			OldestAt: q.journal.state.OldestAt, Waiters: q.dispatch.Parked(), Arrived: q.journal.state.Ordinal,
		}
		st.Ready = max(st.Messages-st.InFlight-st.Delayed, 0)
		return nil
	})
	return st, err
}

// Refused counts, by reason, the messages that a topic or route could not copy to a queue.
type Refused struct {
	Full     int64 // the queue was full
	TooLarge int64 // the message exceeded settings.QueueConfig.MaxMessageBytes
	NoQueue  int64 // the route's destination did not exist
	// Denied counts the copies withheld because the subscriber may not read the topic. It includes copies that were
	// already queued and were discarded at delivery time.
	Denied int64
}

// Indexes into Engine.refused.
const (
	refusedFull = iota
	refusedTooLarge
	refusedNoQueue
	refusedDenied
	refusedReasons
)

// Refused counts the message copies that topics and routes have failed to add to a queue since the engine was opened.
func (e *Engine) Refused() Refused {
	return Refused{
		Full: e.refused[refusedFull].Load(), TooLarge: e.refused[refusedTooLarge].Load(), NoQueue: e.refused[refusedNoQueue].Load(),
		Denied: e.refused[refusedDenied].Load(),
	}
}

// Discarded returns how many messages were discarded for the given reason since the engine was opened.
func (e *Engine) Discarded(reason discard.Reason) int64 { return e.discards.Total(reason) }

// CountDiscarded records that a frontend discarded n messages for the named queue or topic. It takes no engine locks.
// Do not call it for messages that the core discards, such as those of a deleted queue: they are already counted.
func (c *Client) CountDiscarded(reason discard.Reason, destination string, n int64) {
	c.engine.discards.Add(reason, destination, n)
}

// discardReason returns the reason to report when a message is dropped instead of being dead-lettered.
func discardReason(reason DeadLetterReason, corrupt bool) discard.Reason {
	switch {
	case corrupt:
		return discard.Corrupt
	case reason == DeadLetterExpired:
		return discard.Expired
	case reason == DeadLetterMaxReceives:
		return discard.MaxReceives
	}
	return discard.Rejected
}

func (e *Engine) countRefused(parts []queueOps) {
	for i := range parts {
		if p := &parts[i]; p.excluded > 0 {
			e.refused[refusedTooLarge].Add(int64(p.excluded))
			e.discards.Add(discard.TooLarge, p.q.name, int64(p.excluded))
			if e.exclusionLog.Allow() {
				e.life.log.Warn("publish has too many copies; skipping a subscription", "queue", p.q.name, "user", *p.q.rec.Creator)
			}
		}
		for j := range parts[i].pending {
			switch parts[i].pending[j].skip {
			case skipFull:
				e.refused[refusedFull].Add(1)
				e.discards.Add(discard.Overflow, parts[i].q.name, 1)
			case skipTooLarge:
				e.refused[refusedTooLarge].Add(1)
				e.discards.Add(discard.TooLarge, parts[i].q.name, 1)
			}
		}
	}
}

// countDelayedLocked counts the messages that are not due yet.
func (q *queue) countDelayedLocked() (int64, error) {
	if q.lanes.Fifo() {
		return q.countFIFODelayedLocked()
	}
	d := q.lanes.Due
	n := d.Count - int64(d.Window.Len()-d.Window.Holes)
	if !d.Unread || n <= 0 {
		return max(n, 0), nil
	}
	counted := 0
	err := q.engine.store.Delayed(q.journal.qid, d.Due, d.Seq, d.End(q.engine.clock.Now()), func(_ uint64, s Seq, _ []byte) bool {
		if !q.leases.Has(s) {
			counted++
		}
		return counted < lanes.MaxDelayedCount
	})
	return max(n-int64(counted), 0), err
}

// QueueStats holds a queue's counters. Messages is the sum of Ready, InFlight and Delayed, except while deletions are
// being committed.
type QueueStats struct {
	Messages int64
	Bytes    int64 // total size of bodies and attributes
	Ready    int64
	InFlight int64
	Delayed  int64
	OldestAt int64 // lower bound on the enqueue times in Unix milliseconds; 0 if empty. See also Engine.OldestAt
	Waiters  int
	Arrived  uint64 // messages enqueued since creation; not reset by a purge
}

// Add adds the counters of another partition of the same queue.
func (s *QueueStats) Add(p QueueStats) {
	s.Messages += p.Messages
	s.Bytes += p.Bytes
	s.Ready += p.Ready
	s.InFlight += p.InFlight
	s.Delayed += p.Delayed
	s.Arrived += p.Arrived
	s.Waiters = max(s.Waiters, p.Waiters) // a receiver waits on all partitions at once
	if p.OldestAt != 0 && (s.OldestAt == 0 || p.OldestAt < s.OldestAt) {
		s.OldestAt = p.OldestAt
	}
}
