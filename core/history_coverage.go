package core

import (
	"reflect"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/crash"
)

// A history's record lists the periods for which it lacks entries. Whatever loses an entry stores the gap in the same Change or
// an earlier one, so the list is right after a crash, a failover and a restore.

// skippedGapMS is the least length of a gap of skipped entries, so that a full disk is not written to for each of them.
const skippedGapMS = 1000

// Coverage describes which parts of a period a history covers.
type Coverage struct {
	// From and Until limit the period, without the time before the queue existed. An Until of 0 is open.
	From, Until int64
	Gaps        []message.Gap // within the period, ordered by From; they may overlap
}

// HistoryCoverage returns what the named queue's history covers of the period that a filter selects. Only an operator may call it.
func (c *Client) HistoryCoverage(name string, f inspect.Filter) (Coverage, error) {
	h, err := c.authorizeHistory(name)
	if err != nil {
		return Coverage{}, err
	}
	e := c.engine
	matcher, err := f.Compile(e.clock.Now())
	if err != nil {
		return Coverage{}, err
	}
	var out Coverage
	out.From, out.Until = matcher.Period()
	oldest := h.Stats(name).OldestAt
	var known record.Coverage
	err = e.withQueue(name, func(q *queue) error {
		out.From = max(out.From, q.rec.CreatedAt)
		q.syncCoverageLocked()
		return q.withHistoryLocked(func(history *queue) error {
			now := e.clock.Now()
			known = history.coverageLocked()
			q.endOpenGapLocked(&known, now)
			hidden := oldest != 0 && history.lanes.Expiry().Expired(lanes.Times{EnqueuedAt: oldest}, now)
			if hidden { // its gap is stored only when it is removed
				known.Add(message.Gap{Until: now - history.rec.Config.Retention.Milliseconds() + 1, Reason: message.GapAgedOut})
			}
			return nil
		})
	})
	for _, gap := range known.Gaps {
		gap.From = max(gap.From, out.From)
		if out.Until != 0 {
			gap.Until = min(gap.Until, out.Until)
		}
		if gap.From < gap.Until {
			out.Gaps = append(out.Gaps, gap)
		}
	}
	return out, err
}

// coverageLocked returns the coverage of q, which is a history.
func (q *queue) coverageLocked() record.Coverage {
	if q.rec.Coverage == nil {
		return record.Coverage{}
	}
	return *q.rec.Coverage
}

// putCoverageLocked stores the coverage of q, which is a history.
func (q *queue) putCoverageLocked(batch *commit.Batch, c record.Coverage) {
	rec := *q.rec
	rec.Coverage = &c
	q.journal.PutConfig(batch, &rec)
	q.rec = &rec
	q.shared.Store(&rec)
}

// putGapLocked records a gap in q, which is a history, and the number of entries that the batch removes because of it.
func (q *queue) putGapLocked(batch *commit.Batch, gap message.Gap, removed int64) {
	if q.rec.Coverage == nil {
		return // syncCoverageLocked notices the removals
	}
	c := q.coverageLocked()
	c.Add(gap)
	c.Removed += uint64(removed)
	q.putCoverageLocked(batch, c)
}

// putDropsLocked records the gap of the picks that drop the oldest entries of q, if that is a history.
func (q *queue) putDropsLocked(batch *commit.Batch, picks []pick) {
	if q.historyOf == "" {
		return
	}
	gap := message.Gap{Reason: message.GapAgedOut}
	var removed int64
	for i := range picks {
		if p := &picks[i]; p.drop {
			removed++
			gap.Until = max(gap.Until, q.leases.Slab[p.index].Times.EnqueuedAt+1)
			if p.dropReason == discard.Overflow {
				gap.Reason = message.GapYielded
			}
		}
	}
	q.putGapLocked(batch, gap, removed)
}

// editCoverageLocked changes the coverage of the history of q, and stores it if necessary. The caller has not begun a batch.
func (q *queue) editCoverageLocked(edit func(c *record.Coverage, history *queue)) {
	w := q.history.Load()
	if w == nil || w.to == nil { // a damaged history can only be purged, and its successor starts with a gap
		return
	}
	history := w.to
	history.mu.Lock()
	defer history.mu.Unlock()
	c := history.coverageLocked()
	edit(&c, history)
	if history.deleted || reflect.DeepEqual(&c, history.rec.Coverage) {
		return
	}
	batch, err := q.engine.seq.Begin()
	if err != nil {
		return // the engine has stopped
	}
	defer crash.Guard()
	history.putCoverageLocked(batch, c)
	q.engine.seq.End()
}

// skipEntriesLocked records that q is about to finish n messages without entries. The caller has not locked the history.
func (q *queue) skipEntriesLocked(n int) {
	q.engine.histories.skipped.Add(int64(n))
	now := q.engine.clock.Now()
	q.editCoverageLocked(func(c *record.Coverage, _ *queue) {
		c.Add(message.Gap{From: now, Until: now - now%skippedGapMS + skippedGapMS, Reason: message.GapSkipped})
	})
}

// syncCoverageLocked updates the coverage of the history of q. Call it when q is loaded or its settings change, before it can
// finish a message.
func (q *queue) syncCoverageLocked() {
	e := q.engine
	q.editCoverageLocked(func(c *record.Coverage, history *queue) {
		now := e.clock.Now()
		offUntil := now
		if !q.loaded { // an idle queue learns of a policy only now, but has finished nothing since its settings changed
			offUntil = max(e.histories.changedAt.Load(), q.rec.ModifiedAt)
		}
		left := q.journal.State.Left()
		st := &history.journal.State
		// Without a record, the counters prove that nothing is missing if every message that has left q has had an entry.
		lacksEntries := history.rec.Coverage == nil && left != st.Ordinal
		switch {
		case lacksEntries && history.rec.CreatedAt >= e.histories.startedAt:
			c.Add(message.Gap{Until: offUntil + 1, Reason: message.GapOff})
		case lacksEntries || c.Removed != st.Left():
			c.Add(message.Gap{Until: e.histories.startedAt + 1, Reason: message.GapUnknown})
		}
		c.Removed = st.Left()

		var reason message.GapReason
		if q.rec.Placement != nil {
			reason = message.GapSharded
		} else if q.rec.Config.History == 0 {
			reason = message.GapOff
		}
		if reason == c.Open.Reason {
			return
		}
		q.endOpenGapLocked(c, offUntil)
		if reason != "" {
			c.Open = message.Gap{From: now, Reason: reason}
			c.LeftAtOpen = left
		}
	})
}

// endOpenGapLocked ends the open gap in the coverage of the history of q. It leaves no gap if no message has been missed.
func (q *queue) endOpenGapLocked(c *record.Coverage, now int64) {
	missed := c.Open.Reason == message.GapOff && q.journal.State.Left() != c.LeftAtOpen
	if missed || c.Open.Reason == message.GapSharded { // this shard cannot count what the others finish
		c.Add(message.Gap{From: c.Open.From, Until: now + 1, Reason: c.Open.Reason})
	}
	c.Open = message.Gap{}
	c.LeftAtOpen = 0
}
