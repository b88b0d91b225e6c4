package core

import (
	"cmp"
	"context"
	"math"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/meter"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// QueueStats holds a queue's counters. Messages is the sum of Ready, InFlight and Delayed, except while deletions are
// being committed.
type QueueStats struct {
	Messages  int64
	Bytes     int64 // total size of bodies and attributes
	Ready     int64
	InFlight  int64
	Backoff   int64 // the part of InFlight that consumers have released with a delay
	Delayed   int64
	OldestAt  int64 // lower bound on the enqueue times in Unix milliseconds; 0 if empty. See also Engine.OldestAt
	Waiters   int
	Enqueued  uint64 // messages enqueued since creation; not reset by a purge
	Expired   uint64 // see Counters
	Consumers int    // see Attachment
}

// Add adds the counters of another partition of the same queue.
func (s *QueueStats) Add(p QueueStats) {
	s.Messages += p.Messages
	s.Bytes += p.Bytes
	s.Ready += p.Ready
	s.InFlight += p.InFlight
	s.Backoff += p.Backoff
	s.Delayed += p.Delayed
	s.Enqueued += p.Enqueued
	s.Expired += p.Expired
	// A receiver uses all partitions at once.
	s.Waiters = max(s.Waiters, p.Waiters)
	s.Consumers = max(s.Consumers, p.Consumers)
	s.OldestAt = clock.Earliest(s.OldestAt, p.OldestAt)
}

// stats loads a queue and returns its counters on this shard.
func (e *Engine) stats(name string) (st QueueStats, err error) {
	err = e.withQueue(name, func(q *queue) error {
		delayed, err := q.countDelayedLocked()
		if err != nil {
			return err
		}
		st = QueueStats{
			Messages: q.journal.State.Messages, Bytes: q.journal.State.Bytes,
			InFlight: q.leases.Held(), Backoff: int64(q.leases.Hidden), Delayed: delayed,
			OldestAt: q.journal.State.OldestAt, Waiters: q.dispatch.Parked(), Enqueued: q.journal.State.Ordinal,
			Expired: q.meter.Expired.Load(), Consumers: int(q.use.consumers),
		}
		if q.rec.Config.Paused() {
			st.Waiters += q.dispatch.Waiters.Standby.Len
		}
		st.Ready = max(st.Messages-st.InFlight-st.Delayed, 0)
		return nil
	})
	return st, err
}

// Stats returns a queue's counters on this shard. Unlike Client.Stats, it loads the queue only if the stored counters are
// not enough, which is when messages may be delayed or copies of broadcasts are pending.
func (e *Engine) Stats(name string) (QueueStats, error) {
	if e.queues.get(name) != nil {
		return e.stats(name)
	}
	rec, qid, err := e.Catalog().stored(name)
	if err != nil {
		return QueueStats{}, err
	}
	st, err := record.ReadQueueState(e.store, qid)
	if err != nil || st.Delayed > 0 || len(e.broadcasts.owed(rec.ID)) > 0 {
		return e.stats(name)
	}
	if st.Messages > 0 && e.resolver.resolve(rec).Config.Delay > 0 {
		return e.stats(name)
	}
	s := QueueStats{
		Messages: st.Messages,
		Bytes:    st.Bytes,
		OldestAt: st.OldestAt,
		Enqueued: st.Ordinal,
		Expired:  e.Counters(name).Expired,
	}
	if st.Received > 0 {
		s.InFlight = e.InFlight(name)
	}
	s.Ready = max(s.Messages-s.InFlight, 0)
	return s, nil
}

// Refused counts, by reason, the messages that a topic or forwarding rule could not copy to a queue.
type Refused struct {
	Full     int64 // the queue was full
	TooLarge int64 // the message exceeded settings.QueueConfig.MaxMessageBytes
	NoQueue  int64 // the forwarding rule's destination did not exist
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

// Refused counts the message copies that topics and forwarding rules have failed to add to a queue since the engine was
// opened.
func (e *Engine) Refused() Refused {
	return Refused{
		Full:     e.refused[refusedFull].Load(),
		TooLarge: e.refused[refusedTooLarge].Load(),
		NoQueue:  e.refused[refusedNoQueue].Load(),
		Denied:   e.refused[refusedDenied].Load(),
	}
}

// Discarded returns how many messages were discarded for the given reason since the engine was opened.
func (e *Engine) Discarded(reason discard.Reason) int64 { return e.discards.Total(reason) }

// discardReasonLocked returns the reason to report when a failed or expired message leaves the queue.
func (q *queue) discardReasonLocked(le *lanes.Lease, reason DeadLetterReason) discard.Reason {
	if q.recordDroppedLocked(le) {
		return discard.Overflow
	}
	switch reason {
	case DeadLetterExpired:
		return q.lanes.Expiry().Reason(le.Times)
	case DeadLetterMaxReceives:
		return discard.MaxReceives
	}
	return discard.Rejected
}

// countRefused counts and reports the copies that their queues could not take.
func (e *Engine) countRefused(parts []queueOps) {
	for i := range parts {
		q := parts[i].q
		for j := range parts[i].pending {
			switch d := &parts[i].pending[j]; d.skip {
			case skipFull:
				e.refused[refusedFull].Add(1)
				e.discards.Add(discard.Overflow, q.name, 1)
				q.traceSkipped(d, nil, discard.Overflow.String())
			case skipTooLarge:
				e.refused[refusedTooLarge].Add(1)
				e.discards.Add(discard.TooLarge, q.name, 1)
				q.traceSkipped(d, nil, discard.TooLarge.String())
			}
		}
	}
}

// countDelayedLocked counts the messages that are not due yet. It may release q.mu for I/O.
func (q *queue) countDelayedLocked() (int64, error) {
	if q.lanes.Due.Count == 0 && (!q.lanes.FIFO() || q.rec.Config.Delay == 0) {
		return 0, nil
	}
	return q.pagerLocked().CountDelayed(&q.ages, q.checkCountLocked)
}

// checkCountLocked returns an error if a count that reads storage must stop.
func (q *queue) checkCountLocked() error {
	if err := q.engine.life.CheckServing(); err != nil {
		return err
	}
	return q.usableLocked()
}

// OldestAt returns the enqueue time of the named queue's oldest message in Unix milliseconds, or 0 if the queue is
// empty or unknown. It does not load the queue.
//
// While the first scan of very many delayed messages is in progress, it considers only the one that is due first.
func (e *Engine) OldestAt(name string) int64 {
	var qid QID
	var st record.QueueState
	q := e.queues.get(name)
	if q != nil {
		q.mu.Lock()
		if q.memory != nil {
			defer q.mu.Unlock()
			return q.memory.OldestAt(q.lanes.Tail)
		}
		qid = q.journal.QID()
		st = q.journal.State
		q.mu.Unlock()
	} else if at := e.meters.Oldest(name); at != 0 {
		return at
	} else if qid, _ = e.store.QueueID(name); qid != 0 {
		st, _ = record.ReadQueueState(e.store, qid) // a queue that cannot be read is reported when it is used
	}
	if st.Messages == 0 {
		return 0
	}
	delayed, exact := e.delayedAges.Oldest(qid, st, e.seq.LastSeq())
	at := clock.Earliest(delayed, e.oldestHead(q, qid, st))
	if q == nil && exact {
		e.meters.SetOldest(name, commit.BacklogOf(&st), at)
	}
	return at
}

// oldestHead returns the earliest enqueue time among the first messages of a queue's lanes. The queue q is nil if it is not
// in memory.
func (e *Engine) oldestHead(q *queue, qid QID, st record.QueueState) int64 {
	var oldest int64
	limit := sweepLanes
	if st.IndexFrom != 0 {
		limit = 0 // oldestInGroups skips the deleted start of the index
	}
	complete := visitHeads(e.store, qid, &st, limit, math.MaxUint64, func(t lanes.Times, _ []byte) bool {
		oldest = clock.Earliest(oldest, t.EnqueuedAt)
		return true
	})
	if !complete {
		grouped, err := e.oldestInGroups(q, qid, &st)
		if err != nil {
			return st.OldestAt
		}
		oldest = clock.Earliest(oldest, grouped)
	}
	if oldest == 0 {
		return e.Now() // all of the queue's messages are still being committed
	}
	return oldest
}

// visitHeads calls visit with the times of the first stored message of each of a queue's lanes, until visit returns
// false. A delayed message is visited only if it is due before dueBefore.
//
// The result is true if every lane was visited. It is false after a read error, and for a queue with more than
// limit lanes.
func visitHeads(
	store Store, qid QID, st *record.QueueState, limit int, dueBefore uint64, visit func(lanes.Times, []byte) bool,
) (complete bool) {
	more := true
	complete = true
	first := func(p Place, rec []byte) bool {
		more = message.CheckRecord(rec) != nil || visit(lanes.TimesOf(rec, p), rec)
		return false
	}
	note := func(err error) { complete = complete && err == nil }
	// Start reading at each lane's stored cursor, because skipping the deleted messages before the cursor is slow.
	// Messages that were received but not deleted can also lie before the cursor. If there are any, start early enough
	// to include them.
	due := uint64(0)
	starts := []Ref{{Seq: min(st.OldState, st.Cursor)}}
	if st.Received == 0 {
		due = st.DueCursor
	}
	if st.Delayed+st.Received > 0 {
		note(store.Delayed(qid, due, 0, dueBefore, func(due uint64, _ Seq, rec []byte) bool {
			return first(Place{Kind: PlaceDelayed, N: due}, rec)
		}))
	}
	others, err := laneStarts(store, qid, st, limit)
	note(err)
	starts = append(starts, others...)
	for i := 0; i < len(starts) && more; i++ {
		note(store.Messages(qid, starts[i].Place, starts[i].Seq, math.MaxUint64, func(_ Seq, rec []byte) bool {
			return first(starts[i].Place, rec)
		}))
	}
	return complete && more && len(starts) <= limit
}

// Monitoring types, documented in package meter.
type (
	// Counters counts operations on messages since the engine was opened.
	Counters = meter.Counters
	// Activity describes the backlog and traffic of one queue.
	Activity = meter.Activity
	// Totals summarizes all queues.
	Totals = meter.Totals
)

// maxIdleMeters returns how many unloaded queues keep their meters, given Options.BindingBytes. With an ACL, clients cannot
// create that many queues, because each is charged at least offlineQueueBytes.
func maxIdleMeters(bindingBytes int64) int {
	const unlimited = 1 << 40
	return int(cmp.Or(bindingBytes, unlimited) / offlineQueueBytes)
}

// monitored reports whether a queue is in the meter table. Histories and schedules are not messages that wait for a consumer.
func (e *Engine) monitored(name string) bool {
	return !e.histories.isHistory(name) && !holdsSchedules(name)
}

// scanMeters adds the stored queues to the meter table. After a complete scan, further calls do nothing. After a
// failure, the next call resumes the scan.
func (e *Engine) scanMeters(ctx context.Context) error {
	const pageNames = 1000
	return e.meters.Scan(ctx, func(after string) (more bool, err error) {
		var page []string
		err = e.store.Names("", after, func(name string, _ QID) bool {
			page = append(page, name)
			return len(page) < pageNames
		})
		for i := 0; i < len(page) && err == nil; i++ {
			if err = ctx.Err(); err == nil {
				err = e.scanMeter(page[i])
			}
		}
		return len(page) == pageNames, err
	})
}

// scanMeter adds one stored queue to the meter table, unless the queue has a meter or has been deleted.
func (e *Engine) scanMeter(name string) (err error) {
	if err := e.life.CheckServing(); err != nil {
		return err
	}
	e.queues.loadMu.Lock()
	defer e.queues.loadMu.Unlock()
	_, known := e.meters.Counters(name)
	var qid QID
	if q := e.queues.get(name); !known && e.monitored(name) && (q == nil || !q.isDeleted()) {
		// Look up the name again, because the queue may have been deleted since its name was listed.
		if qid, err = e.store.QueueID(name); err != nil {
			return err
		}
	}
	var backlog *meter.Backlog
	if qid != 0 {
		st, err := record.ReadQueueState(e.store, qid)
		if err != nil {
			// Count the queue as empty, so that one damaged queue does not disable the monitoring of all others.
			e.life.LogError("failed to read queue state", err, "queue", name)
		}
		backlog = new(commit.BacklogOf(&st))
	}
	e.meters.Scanned(name, backlog)
	return nil
}

// Survey returns the totals of all queues, and calls visit for the stored queues in no particular order. It loads no
// queue, and only the first call reads storage. The visit function must be fast and must not call the engine.
//
// The totals are always complete, but some unloaded queues are not visited:
//   - With more than 10,000 unloaded queues, empty queues whose counters are all zero may be skipped.
//   - Beyond the limit set by maxIdleMeters, others may be skipped too; see Totals.MaxSkipped. Their Counters restart
//     from zero.
//
// Activity.ID is 0 for a queue that has not been loaded since the engine was opened.
func (e *Engine) Survey(ctx context.Context, visit func(Activity)) (Totals, error) {
	if err := e.life.CheckServing(); err != nil {
		return Totals{}, err
	}
	if err := e.scanMeters(ctx); err != nil {
		return Totals{}, err
	}
	return e.meters.Survey(e.Now(), visit), nil
}

// SurveyRange calls visit, in order, for the stored queues whose names are greater than after and at most last. An empty
// last means no upper bound. It loads no queue, but unlike Survey, it reads storage and skips only empty queues. The rates
// are those of the latest Survey. The visit function may call the engine.
func (e *Engine) SurveyRange(ctx context.Context, after, last string, visit func(Activity)) error {
	if err := e.life.CheckServing(); err != nil {
		return err
	}
	if err := e.scanMeters(ctx); err != nil {
		return err
	}
	var largest int64
	setMaxSkipped := e.meters.MeasureSkipped()
	err := record.WalkNames(e.store, after, last, func(name string, qid QID) error {
		if a, known, empty := e.meters.Activity(name); known {
			visit(a)
		} else if !empty && e.monitored(name) {
			st, _ := record.ReadQueueState(e.store, qid) // a queue that cannot be read is reported when it is used
			largest = max(largest, st.Messages)
			visit(Activity{Name: name, Messages: st.Messages, Enqueued: st.Ordinal, OldestAt: st.OldestAt})
		}
		return ctx.Err()
	})
	if err == nil && after == "" && last == "" {
		setMaxSkipped(largest)
	}
	return err
}

// Counters returns the counters of the named queue without loading the queue. They are zero for an unknown queue.
func (e *Engine) Counters(name string) Counters {
	c, _ := e.meters.Counters(name)
	return c
}

// InFlight returns QueueStats.InFlight of the named queue on this shard. It does not load the queue.
func (e *Engine) InFlight(name string) (n int64) {
	if q := e.queues.get(name); q != nil {
		q.mu.Lock()
		held := q.leases.Held()
		known := q.loaded || q.deleted
		q.mu.Unlock()
		if known {
			return held
		}
	}
	if !e.meters.MayHaveReceived(name) {
		return 0
	}
	// A queue that cannot be read is reported when it is used.
	qid, _ := e.store.QueueID(name)
	if st, err := record.ReadQueueState(e.store, qid); err == nil && st.Received > 0 {
		now := e.Now()
		_ = e.store.States(Ref{QID: qid, Seq: st.OldState}, func(_ Ref, ms MessageState) bool {
			if ms.VisibleAt > now && ms.Flags&change.StateSession == 0 {
				n++
			}
			return true
		})
	}
	return n
}

// Consumers returns the number of subscribers (see Attachment) and polling clients of the named queue. A polling client
// without a Poller counts only while it waits in a long poll. Consumers does not load the queue.
//
// The results of all shards add up to the queue's total. A consumer counts on the shard that it is connected to, except
// that the subscribers of an internal queue count on the home shard.
func (e *Engine) Consumers(name string) int {
	subscribers, longPolls := e.attachedConsumers(name)
	pollers, _ := e.pollers.count(name)
	return subscribers + max(longPolls, pollers) // a Poller may be in a long poll too
}

// hasAttachedConsumers reports whether the named queue has a subscriber or a long poll.
func (e *Engine) hasAttachedConsumers(name string) bool {
	subscribers, longPolls := e.attachedConsumers(name)
	return subscribers+longPolls > 0
}

func (e *Engine) attachedConsumers(name string) (subscribers, longPolls int) {
	q := e.queues.get(name)
	if q == nil {
		return 0, 0
	}
	q.mu.lockAsIs()
	defer q.mu.Unlock()
	n := q.use.consumers
	if e.cataloged(q.rec) {
		n -= q.use.forwarded.Load()
	}
	return int(n), int(q.longPolls.Load())
}

// Polling reports whether the named queue seems to have polling clients that Consumers does not count, because they have
// no Poller or are busy with a long job. Such a client holds a message, or has polled in the last minute. Polling does not
// load the queue.
func (e *Engine) Polling(name string) bool {
	q := e.queues.get(name)
	if q == nil {
		return false
	}
	recent, stale := e.pollers.count(name)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.leases.InFlight > q.leases.InSessions+q.leases.Restored {
		return recent == 0 || stale > 0
	}
	return recent == 0 && q.longPolls.Load() == 0 && e.Now()-q.receives.polledAt.Load() <= pollerPresentMS
}
