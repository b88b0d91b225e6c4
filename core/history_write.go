package core

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
)

// minHistoryBodyBytes is the size from which a queue with a history stores a body apart, so that the message's entry need not
// write it again.
const minHistoryBodyBytes = 4 << 10

// historyWriter adds entries to the history of one queue, in the Change that deletes their messages. The queue's lock guards
// it. An operation takes these steps:
//  1. It stages the entries, which reads their messages.
//  2. It calls queue.lockHistoryLocked, and defers unlock.
//  3. It begins the batch, and calls write before it deletes the messages.
//
// A deletion that leaves no entry calls queue.waiveEntryLocked instead. Any other deletion panics in tests.
type historyWriter struct {
	to         *queue       // nil if the history cannot be read
	entryBytes atomic.Int64 // average size of the previous operation's entries; may be read without the lock

	staged      []stagedEntry
	stagedBytes int
	stagedAt    int64
	ledger      entryLedger

	lacksContent bool // one of the staged entries has lost its content

	by      *inspect.Client // the latest consumer
	byText  string          // its description
	scratch []byte
}

type stagedEntry struct {
	seq Seq // of the message
	rec []byte
}

// historyBytes estimates how much the entries of n messages add to a batch. It needs no lock.
func (q *queue) historyBytes(n int) int {
	if w := q.history.Load(); w != nil && q.config().History != 0 {
		return int(min(int64(n)*w.entryBytes.Load(), int64(q.engine.histories.maxBatchBytes)))
	}
	return 0
}

// keepsHistoryLocked reports whether the messages that q finishes get entries.
func (q *queue) keepsHistoryLocked() bool {
	return q.rec.Config.History != 0 && q.history.Load() != nil
}

// shareForHistory makes the large body of an arriving message a shared one.
func (d *pendingMessage) shareForHistory() {
	if len(d.rec) < minHistoryBodyBytes || message.RecordRef(d.rec) != nil {
		return
	}
	var s Stored
	if message.Decode(d.rec, &s) != nil || len(s.Body) < commit.MinSharedBodyBytes {
		return
	}
	d.sharedBody = new(commit.NewSharedBody(len(s.Body)))
	d.rec = message.SharedRecord(d.rec, len(s.Body))
	d.shared = true
	d.early = false // a shared body cannot be read before it is durable
}

// stageDecisionsLocked stages the entries for the decisions that delete their messages. The client may be nil.
func (q *queue) stageDecisionsLocked(decisions []decision, by *inspect.Client) {
	if !q.keepsHistoryLocked() {
		return
	}
	for len(decisions) > 0 {
		if n := q.stageNeighborsLocked(decisions, by); n > 0 {
			decisions = decisions[n:]
			continue
		}
		d := &decisions[0]
		decisions = decisions[1:]
		var rec []byte
		if d.to != nil {
			rec = d.rec // otherwise it is only a summary
		}
		if outcome := q.outcomeLocked(d); outcome != "" {
			q.stageEntryLocked(&q.leases.Slab[d.index], rec, outcome, by)
		}
	}
}

// stageNeighborsLocked stages the first decisions if they acknowledge messages that are stored close together, because one
// scan costs much less than a lookup for each. It returns how many it has staged.
func (q *queue) stageNeighborsLocked(decisions []decision, by *inspect.Client) (staged int) {
	const maxGap = 16 // stepping over more messages costs more than a lookup
	lease := func(i int) *lanes.Lease { return &q.leases.Slab[decisions[i].index] }
	first := lease(0)
	n := 0
	for next := first.Seq; n < len(decisions) && decisions[n].acknowledges(); n++ {
		le := lease(n)
		if le.Place != first.Place || le.Seq < next || le.Seq > next+maxGap {
			break
		}
		next = le.Seq + 1
	}
	if n < 2 || first.Place.Kind == PlaceDelayed {
		return 0
	}
	// The callback uses a copy. If it captured decisions, Engine.settle would allocate that slice on the heap for every
	// acknowledgement, even in a queue without a history.
	neighbors := slices.Clone(decisions[:n])
	// After an error, the lookups find out which message it affects.
	_ = q.engine.store.Messages(q.journal.QID(), first.Place, first.Seq, lease(n-1).Seq+1, func(seq Seq, rec []byte) bool {
		if le := &q.leases.Slab[neighbors[staged].index]; seq == le.Seq {
			q.stageEntryLocked(le, rec, message.Acknowledged, by)
			staged++
		}
		return staged < n
	})
	return staged
}

func (d *decision) acknowledges() bool {
	return d.action == SettleDelete && d.dead == DeadLetterNone && d.cause == ""
}

// outcomeLocked returns how a decision finishes its message, or "" if the message stays in the queue for now.
func (q *queue) outcomeLocked(d *decision) message.Outcome {
	switch {
	case d.acknowledges():
		return message.Acknowledged
	case d.dead == DeadLetterNone && d.action != SettleDelete:
		return ""
	case d.to != nil && d.rec == nil:
		return "" // the background task moves it
	}
	var s Stored
	if d.to != nil && message.Decode(d.rec, &s) == nil && !q.withholdsDeadLetterLocked(&s) {
		return message.DeadLettered
	}
	if d.dead == DeadLetterExpired {
		return message.Expired
	}
	return message.Discarded
}

// stageDropsLocked stages the entries for the picks that drop their messages.
func (q *queue) stageDropsLocked(picks []pick) {
	if !q.keepsHistoryLocked() {
		return
	}
	for i := range picks {
		switch p := &picks[i]; {
		case !p.drop:
		case p.dropReason == discard.Expired:
			q.stageEntryLocked(&q.leases.Slab[p.index], nil, message.Expired, nil)
		default:
			q.stageEntryLocked(&q.leases.Slab[p.index], nil, message.Discarded, nil)
		}
	}
}

// stageEntryLocked stages the entry for the message of a lease. It reads the message if rec is nil. A failure never keeps the
// message from being deleted.
func (q *queue) stageEntryLocked(le *lanes.Lease, rec []byte, outcome message.Outcome, by *inspect.Client) {
	e := q.engine
	w := q.history.Load()
	err, _ := e.publishRefusals()
	if err == nil && rec == nil {
		rec, err = q.readLocked(le)
	}
	var s Stored
	if err != nil || w.to == nil || message.Decode(rec, &s) != nil {
		q.skipEntriesLocked(1)
		q.waiveEntryLocked(le.Seq)
		return
	}
	if len(w.staged) == 0 {
		w.stagedAt = e.clock.Now()
	}
	f := message.Finished{
		Outcome:  outcome,
		Attempts: le.Receives,
		SentAt:   s.EnqueuedAt,
		Seq:      le.Seq,
		By:       w.describe(cmp.Or(by, le.Receiver)),
	}
	w.scratch = f.Append(w.scratch[:0])
	s.SetFinished(w.scratch)
	s.ClearExpiry()
	s.EnqueuedAt = w.stagedAt
	rec = message.Reencode(&s, int(message.CountedBytes(rec)))
	if w.stagedBytes+len(rec) > e.histories.maxBatchBytes {
		rec = message.WithoutContent(rec)
		w.lacksContent = true
	}
	w.stagedBytes += len(rec)
	w.staged = append(w.staged, stagedEntry{le.Seq, rec})
}

// describe returns message.Finished.By for a client, which may be nil.
func (w *historyWriter) describe(by *inspect.Client) string {
	if by == nil {
		return ""
	}
	if by != w.by {
		w.by = by
		w.byText = by.String()
	}
	return w.byText
}

// lockHistoryLocked locks the queue's history if entries are staged. Otherwise it returns nil, whose methods do nothing.
func (q *queue) lockHistoryLocked() *historyWriter {
	w := q.history.Load()
	if w == nil || len(w.staged) == 0 {
		return nil
	}
	slices.SortFunc(w.staged, func(a, b stagedEntry) int { return cmp.Compare(a.seq, b.seq) })
	w.to.mu.Lock()
	if err := w.to.usableLocked(); err != nil {
		w.to.degradeLocked(err)
		skipped := len(w.staged)
		for _, entry := range w.staged {
			q.waiveEntryLocked(entry.seq)
		}
		w.unlock()
		q.skipEntriesLocked(skipped)
		return nil
	}
	return w
}

// write appends the staged entries to the history.
func (w *historyWriter) write(batch *commit.Batch) {
	if w == nil {
		return
	}
	history := w.to
	if history.journal.State.Messages == 0 {
		history.journal.State.OldestAt = w.stagedAt
	}
	for _, entry := range w.staged {
		rec := entry.rec
		if !history.engine.histories.fitsBatch(batch, len(rec)) {
			rec = message.WithoutContent(rec)
			w.lacksContent = true
		}
		seq := batch.TakeSeq()
		history.journal.PutEntry(batch, seq, rec)
		history.dispatch.AddUncached(seq, rec)
		w.ledger.allowDeletion(entry.seq)
	}
	if w.lacksContent {
		history.putGapLocked(batch, message.Gap{From: w.stagedAt, Until: w.stagedAt + 1, Reason: message.GapNoContent}, 0)
	}
	history.journal.Snapshot(batch)
}

// unlock unlocks the history, and forgets the staged entries.
func (w *historyWriter) unlock() {
	if w == nil {
		return
	}
	w.to.mu.Unlock()
	w.entryBytes.Store(int64(w.stagedBytes / len(w.staged)))
	w.stagedBytes = 0
	w.lacksContent = false
	clear(w.staged)
	w.staged = w.staged[:0]
	if cap(w.staged) > dropBatch {
		w.staged = nil
	}
}

// lockHistories stages the entries for the settlements of a transaction, and locks the histories that get any.
func (l *queueOpsList) lockHistories() (locked []*historyWriter) {
	for i := range l.parts {
		p := &l.parts[i]
		if len(p.decisions) == 0 {
			continue
		}
		p.q.stageDecisionsLocked(p.decisions, l.publisher.receiver())
		if w := p.q.lockHistoryLocked(); w != nil {
			locked = append(locked, w)
		}
	}
	return locked
}
