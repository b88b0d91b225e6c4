package core

import (
	"cmp"
	"math"
	"slices"

	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/crash"
)

// A replay is a move task that copies the entries of a history. The history is in the order of finishing, but the copies must be
// in the order of sending, which is that of message.Finished.Seq. The task's position is therefore the first such number
// that it has not replayed.

// replayWindow is how many entries a replay sorts at a time, which bounds its memory.
const replayWindow = 64 << 10

// noSeq is above every sequence number.
const noSeq Seq = math.MaxUint64

// replayEntry locates an entry that matches the filter.
type replayEntry struct {
	sent Seq // message.Finished.Seq
	seq  Seq // in the history
}

// replaySpan is the part of the history that one step has scanned.
type replaySpan struct {
	first, last Seq
	lowest      Seq // lower bound on replayEntry.sent of the entries that are left
}

// replayOrder sorts the entries of a replay. It is not stored, so a task that resumes scans the history again.
type replayOrder struct {
	// The first pass finds the spans.
	spans                      []replaySpan
	scanFrom                   Seq
	scanned                    bool
	examined, matches, damaged int64

	// Each further pass collects a window from the spans that can hold one of the next entries.
	spansRead int
	window    []replayEntry
	windowEnd Seq // the window holds every entry of those spans that was sent before this

	next []replayEntry // the next entries to copy, in order
}

// ended reports whether no entry is left.
func (o *replayOrder) ended() bool { return o.scanned && len(o.spans) == 0 && len(o.next) == 0 }

func (r *mover) replays() bool { return r.History && !r.Delete }

// replayStep is mover.step for a replay.
func (r *mover) replayStep(limit int) moveStep {
	if next := r.order.next; len(next) > 0 {
		return r.copyEntries(next[:min(limit, len(next))])
	}
	if r.order.ended() {
		return moveStep{end: true}
	}
	if err := r.sortStep(); err != nil {
		return r.afterError(r.Source, err)
	}
	return moveStep{}
}

// newReader returns a replay that is never started, for a caller that needs only the entries and their order.
func (h *Histories) newReader(source string, f inspect.Filter) (*mover, error) {
	e := h.engine
	f.From = cmp.Or(f.From, 1) // a task without a filter would fail at a damaged entry
	matcher, err := f.Compile(e.clock.Now())
	if err != nil {
		return nil, err
	}
	t := new(moveTask)
	t.MoveOptions = MoveOptions{Source: source, History: true, Filter: f}
	err = e.withQueue(t.scanned(), func(history *queue) error {
		t.incarnation = history.journal.QID()
		t.last = history.lanes.DurableTail
		return nil
	})
	return &mover{moveTask: t, engine: e, matcher: matcher}, err
}

// sortStep does a bounded part of the work that fills order.next. That must be empty, and the order must not have ended.
func (r *mover) sortStep() error {
	if !r.order.scanned {
		return r.findSpan()
	}
	return r.sortSpan()
}

// scanEntries runs one batch of a search of the history. It returns the matches that have not been replayed.
func (r *mover) scanEntries(from Seq, period *[2]Seq) (found []replayEntry, _ *search, err error) {
	scan := r.newScan(PeekPos{Seq: from}, moveBatch)
	scan.period = period
	if err := scan.runBatch(scan.read); err != nil {
		return nil, nil, err
	}
	if scan.qid != r.incarnation {
		return nil, nil, ErrNoQueue // the history has been purged
	}
	for i := range scan.batch {
		c := &scan.batch[i]
		if f, ok := c.Finished(); ok && !c.gone && f.Seq >= r.next.Seq {
			found = append(found, replayEntry{f.Seq, c.Seq})
		}
	}
	return found, scan, nil
}

func bySent(a, b replayEntry) int { return cmp.Compare(a.sent, b.sent) }

// findSpan continues the first pass.
func (r *mover) findSpan() error {
	order := &r.order
	found, scan, err := r.scanEntries(order.scanFrom, r.period)
	if err != nil {
		return err
	}
	r.period = scan.period
	if len(found) > 0 {
		span := replaySpan{first: found[0].seq, last: found[len(found)-1].seq, lowest: slices.MinFunc(found, bySent).sent}
		order.spans = append(order.spans, span)
	}
	order.scanFrom = scan.page.Next.Seq
	order.scanned = !scan.page.More
	order.examined += int64(scan.page.Examined)
	order.matches += int64(len(found))
	order.damaged += int64(scan.page.Damaged)
	r.engine.tasks.report(r.moveTask, func(p *MoveProgress) {
		p.Examined = order.examined
		// A damaged entry may have matched. A task that resumes still owes the entries that have left in the meantime.
		due := max(p.Moved+p.Skipped+order.matches+order.damaged, p.ToMove)
		p.ToMove = min(due, cmp.Or(r.Limit, math.MaxInt64))
	})
	return nil
}

// sortSpan adds the entries of one span to the window. Once no other span can hold an entry of the window, that becomes
// order.next.
func (r *mover) sortSpan() error {
	order := &r.order
	if order.spansRead == 0 {
		slices.SortFunc(order.spans, func(a, b replaySpan) int { return cmp.Compare(a.lowest, b.lowest) })
		order.windowEnd = noSeq
	}
	span := &order.spans[order.spansRead]
	order.spansRead++
	span.lowest = noSeq
	for from, more := span.first, true; more; {
		found, scan, err := r.scanEntries(from, &[2]Seq{span.first, span.last + 1})
		if err != nil {
			return err
		}
		for _, entry := range found {
			span.lowest = min(span.lowest, entry.sent)
			if entry.sent < order.windowEnd {
				order.window = append(order.window, entry)
			}
		}
		from = scan.page.Next.Seq
		more = scan.page.More
	}
	if size := r.engine.histories.replayWindow; len(order.window) >= 2*size {
		slices.SortFunc(order.window, bySent)
		order.windowEnd = order.window[size].sent
		order.window = order.window[:size]
	}
	if order.spansRead < len(order.spans) && order.spans[order.spansRead].lowest < order.windowEnd {
		return nil
	}

	order.spans = slices.DeleteFunc(order.spans, func(s replaySpan) bool { return s.lowest == noSeq })
	if order.windowEnd == noSeq { // the window holds all that is left
		order.spans = nil
	}
	slices.SortFunc(order.window, bySent)
	order.next = order.window
	order.window = nil
	order.spansRead = 0
	return nil
}

// readEntries runs one batch of a search that visits only the given entries. It returns the first of them, as far as it got.
func (r *mover) readEntries(scan *search, entries []replayEntry) ([]replayEntry, error) {
	scan.qid = r.incarnation
	err := scan.runBatch(func() error {
		for _, entry := range entries {
			err := r.engine.store.Messages(scan.qid, Place{}, entry.seq, entry.seq+1, func(seq Seq, rec []byte) bool {
				scan.test(Place{}, seq, rec, false)
				return false
			})
			if err != nil || scan.page.More {
				return err
			}
		}
		return nil
	})
	if scan.page.More {
		last := slices.IndexFunc(entries, func(entry replayEntry) bool { return entry.seq+1 == scan.page.Next.Seq })
		entries = entries[:last+1]
	}
	return entries, err
}

// pass moves a reader past the next entries.
func (r *mover) pass(entries []replayEntry) {
	if len(entries) > 0 {
		r.next.Seq = entries[len(entries)-1].sent + 1
		r.order.next = r.order.next[len(entries):]
	}
}

// copyEntries copies as many of the entries as fit into one step.
func (r *mover) copyEntries(entries []replayEntry) moveStep {
	history, err := r.beginScan()
	if err != nil {
		return r.afterError(r.Source, err)
	}
	defer history.unref()
	scan := r.newScan(PeekPos{}, len(entries))
	entries, err = r.readEntries(scan, entries)
	return r.withTargets(history, scan.batch, func(targets map[string]*moveTarget, targetErr error) moveStep {
		deleted := history.dispatch.Selectors.EndScan()
		if err := r.checkSourceLocked(history, cmp.Or(err, targetErr)); err != nil {
			return r.afterError(r.Source, err)
		}
		present := slices.DeleteFunc(scan.batch, func(c candidate) bool { return history.hasLeftLocked(&c, deleted) })
		return r.copyLocked(history, entries, present, targets[r.Destination])
	})
}

// copyLocked enqueues the copies, and stores the task's progress in the same batch. The candidates are those of the entries
// that still exist, in the same order.
func (r *mover) copyLocked(history *queue, entries []replayEntry, candidates []candidate, to *moveTarget) (s moveStep) {
	e := r.engine
	var copies []*candidate
	var progress MoveProgress
	for i := range candidates {
		c := &candidates[i]
		if f, _ := c.Finished(); f.ContentDropped {
			progress.Skipped++
			continue
		}
		if failure := to.admit(history, c); failure != MoveFailureNone {
			if len(copies) == 0 {
				s.failure = failure
			}
			entries = entries[:slices.IndexFunc(entries, func(entry replayEntry) bool { return entry.seq == c.Seq })]
			break
		}
		copies = append(copies, c)
		r.largest = max(r.largest, len(c.rec))
	}
	if len(entries) == 0 {
		return s
	}
	batch, err := e.seq.Begin()
	if err != nil {
		return moveStep{} // the engine is stopping
	}
	defer crash.Guard()
	for _, c := range copies {
		c.SetFinished(nil)
		to.q.putAsNewLocked(batch, history, &c.Stored, message.CountedBytes(c.rec))
	}
	progress.Moved = int64(len(copies))
	s.taken = len(copies)
	e.tasks.update(batch, r.moveTask, func(t *moveTask) bool {
		t.Add(progress)
		t.next.Seq = entries[len(entries)-1].sent + 1
		return true
	})
	if !batch.Empty() {
		s.done = batch.Result()
	}
	e.seq.End()
	r.order.next = r.order.next[len(entries):]
	return s
}

// hasLeftLocked reports whether a message that a task has scanned is no longer in q, or is about to leave it. The set is the
// result of EndScan.
func (q *queue) hasLeftLocked(c *candidate, deleted map[Seq]struct{}) bool {
	_, le := q.leases.Find(c.Seq)
	leaving := le != nil && (le.Status == lanes.LeaseDeleting || le.Status == lanes.LeaseDead)
	_, gone := deleted[c.Seq]
	return gone || c.gone || leaving
}
