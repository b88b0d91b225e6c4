package core

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// The history of a queue is an internal queue with one lane, which holds an entry for each finished message (ADR 50). No
// client can name it. Operators reach it through the name of its source, the queue that it belongs to.
//
// A loaded source holds a reference to its history. A history is locked after all other queues.

// ErrNoHistory means that a queue keeps no history. It wraps ErrInvalidArgument.
var ErrNoHistory = fmt.Errorf("%w: the queue has no history; see the setting %q", ErrInvalidArgument, settings.KeyHistory)

func historyName(source string) string { return settings.HistoryPrefix + source }

// isHistory reports whether a queue is a history; see also RequireFormat.
func (h *Histories) isHistory(name string) bool {
	return strings.HasPrefix(name, settings.HistoryPrefix) && h.engine.format.raised.Load()
}

// open links a queue that is being loaded to its history, if it has one. The caller holds e.queues.loadMu.
func (h *Histories) open(q *queue) {
	if !h.has(q.name) {
		return
	}
	to, err := h.engine.loadQueue(historyName(q.name))
	if err != nil { // the queue must stay usable
		h.engine.life.LogError("failed to read history", err, "queue", q.name)
	}
	q.history.Store(&historyWriter{to: to, ledger: newEntryLedger()})
	q.syncHistoryLocked() // nobody else has the queue yet
}

// lacksHistory reports whether Histories.create has work to do.
func (q *queue) lacksHistory() bool {
	return q.config().History != 0 && q.history.Load() == nil && q.engine.shard == HomeShard
}

// create creates the history of q if it lacks one. The caller holds no lock.
func (h *Histories) create(q *queue) {
	e := h.engine
	e.queues.loadMu.Lock()
	defer e.queues.loadMu.Unlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.lacksHistory() || q.lanes.Closed || e.RequireFormat() != nil {
		return
	}
	if !h.has(q.name) { // a salvage can leave a history without its source
		cfg := settings.UnlimitedQueueConfig(settings.KindStandard)
		cfg.Retention = q.rec.Config.History
		cfg.Overflow = settings.OverflowDropOldest
		now := e.clock.Now()
		rec := &record.Queue{Name: historyName(q.name), CreatedAt: now, ModifiedAt: now, Config: &cfg}
		if _, _, err := e.storeNew("", nil, rec, nil); err != nil {
			return // the engine has stopped
		}
		h.resize(q.name, 0)
	}
	h.open(q)
	h.start()
}

// withHistoryLocked calls f with the history of q locked. The history may be damaged, and then is not loaded.
func (q *queue) withHistoryLocked(f func(history *queue) error) error {
	w := q.history.Load()
	switch {
	case w == nil:
		return ErrNoHistory
	case w.to == nil:
		return fmt.Errorf("history of queue %q: %w", q.name, ErrCorrupt)
	}
	w.to.mu.Lock()
	defer w.to.mu.Unlock()
	if err := w.to.usableLocked(); err != nil && !errors.Is(err, ErrCorrupt) {
		return err
	}
	return f(w.to)
}

// syncHistoryLocked makes the queue's History setting the retention period of its history. A history that has been turned
// off keeps the last one. It also calls syncCoverageLocked.
func (q *queue) syncHistoryLocked() {
	q.syncCoverageLocked()
	keep := q.rec.Config.History
	if w := q.history.Load(); w == nil || w.to == nil || keep == 0 || w.to.config().Retention == keep {
		return
	}
	_ = q.withHistoryLocked(func(history *queue) error { // after an error, Histories.syncRetention tries again
		rec := *history.rec
		rec.Config = new(rec.Config.Clone())
		rec.Config.Retention = keep
		_, err := history.storeRecordLocked(&rec)
		return err
	})
}

// syncRetention is like queue.syncHistoryLocked for a source that may not have been loaded since the policies changed.
func (h *Histories) syncRetention(name string) error {
	e := h.engine
	sourceName := strings.TrimPrefix(name, settings.HistoryPrefix)
	source, sourceErr := e.Catalog().Describe(sourceName)
	history, err := e.Catalog().Describe(name)
	if sourceErr != nil || err != nil {
		return nil // the stored period applies
	}
	if keep := source.Config.History; keep == 0 || keep == history.Config.Retention {
		return nil
	}
	return e.withQueue(sourceName, func(q *queue) error {
		q.syncHistoryLocked()
		return nil
	})
}

// removeHistoryLocked calls remove, which purges or deletes a queue, for the history of q if it has one. Call it before
// doing the same to q, so that a crash cannot leave the history behind.
func (q *queue) removeHistoryLocked(c *Client, remove func(*queue, *Client) (*commit.Result, error)) error {
	if w := q.history.Load(); w == nil || w.to == nil { // for the latter, see Histories.deleteDamaged
		return nil
	}
	return q.withHistoryLocked(func(history *queue) error {
		_, err := remove(history, c)
		return err
	})
}

// endIncarnationLocked calls commit.Journal.EndIncarnation for a purge or deletion by c, and requests that the unused shared
// bodies be erased. Because of a history, even a body that no other queue has is a shared one, and it remains so in a
// dead-letter queue. Clients purge and delete ordinary queues too often for a collection each time.
func (q *queue) endIncarnationLocked(batch *commit.Batch, c *Client) commit.ReapTask {
	isHistory := q.historyOf != ""
	if isHistory {
		q.engine.bodies.EraseUnused(batch) // the bodies of entries that have aged out
	}
	q.engine.jobs.wakeSweep()
	task := q.journal.EndIncarnation(batch)
	task.Erase = c.principal.Operator || isHistory || q.history.Load() != nil
	return task
}

// deleteDamaged deletes the history of the named queue if it cannot be loaded. The caller holds no lock.
func (h *Histories) deleteDamaged(source string) error {
	e := h.engine
	if !h.has(source) {
		return nil
	}
	if _, err := e.queueRecord(historyName(source)); !errors.Is(err, ErrCorrupt) {
		return nil
	}
	done, err := e.deleteUnreadable(e.broker, historyName(source), func(*queue) bool { return true })
	if err != nil {
		return err
	}
	h.changedAt.Store(e.clock.Now()) // its successor starts with a gap up to now
	if q := e.queues.get(source); q != nil {
		q.mu.Lock()
		q.history.Store(nil)
		q.mu.Unlock()
	}
	return done.Wait()
}

// authorizeHistory checks that c may use the history of the named queue, and that there is one.
func (c *Client) authorizeHistory(name string) (*Histories, error) {
	if !c.principal.Broker || !c.principal.Operator {
		denied := &denial{user: c.principal.Name, kind: "queue", verb: access.Read, resource: historyName(name)}
		return nil, c.auditDenial(denied)
	}
	allowed, err := c.authorize(access.Read, name)
	if err != nil {
		return nil, err
	}
	h, err := allowed.histories()
	if err != nil {
		return nil, err
	}
	if _, err := c.engine.queueRecord(name); err != nil { // also creates or updates the history
		return nil, err
	}
	if !h.has(name) {
		return nil, ErrNoHistory
	}
	return h, nil
}

// authorizeFilter makes the checks of a search or task that depend on whether it uses the queue's history.
func (c *Client) authorizeFilter(name string, f *inspect.Filter, history bool) error {
	switch {
	case history && len(f.States) > 0:
		return fmt.Errorf("%w: the entries of a history have no state; filter by outcome", ErrInvalidArgument)
	case history:
		_, err := c.authorizeHistory(name)
		return err
	case len(f.Outcomes) > 0:
		return fmt.Errorf("%w: only the entries of a history have an outcome", ErrInvalidArgument)
	}
	return nil
}

// PurgeHistory deletes the entries of a queue's history, and keeps its messages. Only an operator may call it.
func (c *Client) PurgeHistory(ctx context.Context, name string) error {
	h, err := c.authorizeHistory(name)
	if err != nil {
		return err
	}
	e := c.engine
	if err := h.deleteDamaged(name); err != nil {
		return err
	}
	err = e.withQueueToEmpty(name, func(*queue) bool { return true }, func(q *queue) error {
		return q.removeHistoryLocked(c, (*queue).purgeLocked)
	})
	if err != nil {
		return err
	}
	return e.readBarrier(ctx)
}

// HistoryStats describes the durable entries of a queue's history.
type HistoryStats struct {
	Entries  int64
	Bytes    int64 // estimated space in the store, without compression
	OldestAt int64 // when the first entry was finished, in Unix milliseconds; 0 if there is none
}

// Stats describes the history of the named queue without loading it. The result is zero if there is none.
func (h *Histories) Stats(name string) HistoryStats {
	qid, st := h.read(name)
	if st.Messages == 0 {
		return HistoryStats{}
	}
	return HistoryStats{Entries: st.Messages, Bytes: st.StoredBytes(), OldestAt: h.engine.oldestHead(nil, qid, st)}
}

// read returns the stored state of a queue's history. Damage is reported when the history is used.
func (h *Histories) read(source string) (qid QID, st record.QueueState) {
	if h.has(source) {
		qid, _ = h.engine.store.QueueID(historyName(source))
		st, _ = record.ReadQueueState(h.engine.store, qid)
	}
	return qid, st
}

// Skipped counts the finished messages that got no entry, because the disk was full or data was damaged.
func (h *Histories) Skipped() int64 { return h.skipped.Load() }

// narrowToPeriod limits the range [first, last] of a history's sequence numbers to the entries that the filter's times can match.
func (s *search) narrowToPeriod(first, last Seq) (_, _ Seq, err error) {
	if !s.History {
		return first, last, nil
	}
	if s.period == nil {
		from, until := s.matcher.Period()
		period := [2]Seq{first, last + 1}
		if from != 0 {
			period[0], err = s.firstFinishedSince(from, first, last+1)
		}
		if until != 0 && err == nil {
			period[1], err = s.firstFinishedSince(until, period[0], last+1)
		}
		s.period = &period
	}
	return max(first, s.period[0]), min(last, s.period[1]-1), err
}

// firstFinishedSince returns the sequence number in [low, high] that separates the entries that were finished before the given
// time from the others. A binary search finds it, because entries are in the order of their times.
func (s *search) firstFinishedSince(at int64, low, high Seq) (Seq, error) {
	for low < high {
		middle := low + (high-low)/2
		var earlier Seq // the first entry from middle on, if that is too old
		err := s.engine.store.Messages(s.qid, Place{}, middle, high, func(seq Seq, rec []byte) bool {
			damaged := message.CheckRecord(rec) != nil
			if !damaged && message.EnqueuedAt(rec) < at {
				earlier = seq
			}
			return damaged
		})
		switch {
		case err != nil:
			return 0, err
		case earlier != 0:
			low = earlier + 1
		default:
			high = middle
		}
	}
	return high, nil
}
