package core

import (
	"cmp"
	"math"
	"slices"

	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/crash"
)

// A replay is a move task that copies the entries of a history. The history is in the order of finishing, but the copies must be
// in the order of sending, which is that of message.Finished.Seq. The task's position is therefore the first such number
// that it has not replayed.

// replayWindow is how many entries a replay sorts at a time, which bounds its memory.
const replayWindow = 64 << 10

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
	spans             []replaySpan
	scanFrom          Seq
	scanned           bool
	examined, matches int64

	next []replayEntry // the next entries to copy, in order
}

func (r *mover) replays() bool { return r.History && !r.Delete }

// replayStep is mover.step for a replay.
func (r *mover) replayStep(limit int) (s moveStep) {
	var err error
	switch order := &r.order; {
	case !order.scanned:
		err = r.findSpan()
	case len(order.next) > 0:
		return r.copyEntries(order.next[:min(limit, len(order.next))])
	case len(order.spans) > 0:
		err = r.sortWindow()
	default:
		r.report(func(p *MoveProgress) { p.Expired = max(p.ToMove-p.Moved-p.Skipped, 0) })
		s.end = true
	}
	if err != nil {
		return r.afterError(r.Source, err)
	}
	return s
}

// report changes the task's counters. The next write stores them.
func (r *mover) report(edit func(*MoveProgress)) {
	r.engine.moves.mu.Lock()
	defer r.engine.moves.mu.Unlock()
	edit(&r.MoveProgress)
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
	r.report(func(p *MoveProgress) {
		p.Examined = order.examined
		p.ToMove = min(p.Moved+p.Skipped+order.matches, cmp.Or(r.Limit, math.MaxInt64))
	})
	return nil
}

// sortWindow finds the next entries to copy. It scans only the spans that can hold one of them.
func (r *mover) sortWindow() error {
	order := &r.order
	slices.SortFunc(order.spans, func(a, b replaySpan) int { return cmp.Compare(a.lowest, b.lowest) })
	const finished = math.MaxUint64
	var window []replayEntry
	end := Seq(finished) // the window holds every entry below it
	for i := range order.spans {
		span := &order.spans[i]
		if span.lowest >= end {
			break
		}
		if isClosed(r.stop) {
			return nil
		}
		lowest := Seq(finished)
		for from, more := span.first, true; more; {
			found, scan, err := r.scanEntries(from, &[2]Seq{span.first, span.last + 1})
			if err != nil {
				return err
			}
			for _, entry := range found {
				lowest = min(lowest, entry.sent)
				if entry.sent < end {
					window = append(window, entry)
				}
			}
			from = scan.page.Next.Seq
			more = scan.page.More
		}
		span.lowest = lowest
		if len(window) >= 2*r.engine.replayWindow {
			slices.SortFunc(window, bySent)
			end = window[r.engine.replayWindow].sent
			window = window[:r.engine.replayWindow]
		}
	}
	order.spans = slices.DeleteFunc(order.spans, func(s replaySpan) bool { return s.lowest == finished })
	slices.SortFunc(window, bySent)
	order.next = window
	return nil
}

// copyEntries copies as many of the entries as fit into one step.
func (r *mover) copyEntries(entries []replayEntry) moveStep {
	history, err := r.beginScan()
	if err != nil {
		return r.afterError(r.Source, err)
	}
	defer history.unref()
	scan := r.newScan(PeekPos{}, len(entries))
	scan.qid = r.incarnation
	err = scan.runBatch(func() (err error) {
		for i, entry := range entries {
			more := true
			err = r.engine.store.Messages(scan.qid, Place{}, entry.seq, entry.seq+1, func(seq Seq, rec []byte) bool {
				more = scan.test(Place{}, seq, rec, false)
				return false
			})
			if err != nil || !more {
				entries = entries[:i+1]
				break
			}
		}
		return err
	})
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
	e.moves.update(batch, r.moveTask, func(t *moveTask) bool {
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
