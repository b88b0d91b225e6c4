package lanes

import (
	"github.com/leasemq/broker/core/change"
)

// A tally counts the messages in a range of the delayed lane that have never been received. Reads extend the range, and the
// lane reports every change, so no message is read twice.
type tally struct {
	from, to Position
	// stored is the newest message that reads count. Newer ones are counted as they arrive, even beyond the end of the range.
	stored change.Seq
	n      int64
}

// add adds n if the tally includes the message at p. It does nothing if t is nil.
func (t *tally) add(p Position, n int64) {
	if t != nil && !p.before(t.from) && (p.before(t.to) || p.Seq > t.stored) {
		t.n += n
	}
}

// longCount is the number of steps after which a count keeps the store's cache from growing.
const longCount = 8

// CountDelayed returns the number of messages that are not due yet. It releases the queue lock for each page that it reads.
// Before each page it calls check, and stops if that returns an error.
func (pg *Pager) CountDelayed(ages *AgeTracker, check func() error) (n int64, err error) {
	for step, done := 0, false; !done && err == nil; step++ {
		if step == longCount {
			pg.Paged.L.Unlock()
			defer pg.Store.HoldCache()()
			pg.Paged.L.Lock()
		}
		switch err = check(); {
		case err != nil:
		case pg.Dispatch.forgotten != nil:
			pg.Paged.Wait() // another count is reading
		case pg.Lanes.FIFO():
			n, done, err = ages.countStep(pg)
		default:
			n, done, err = pg.Lanes.Due.countStep(pg)
		}
	}
	return max(n, 0), err
}

// readForCount calls read without the queue lock. It returns the messages whose deletion became durable meanwhile, which the
// read may still have seen. Calls must not overlap.
func (pg *Pager) readForCount(read func() error) (gone map[change.Seq]bool, err error) {
	gone = make(map[change.Seq]bool)
	pg.Dispatch.forgotten = gone
	pg.Paged.L.Unlock()
	err = read()
	pg.Paged.L.Lock()
	pg.Dispatch.forgotten = nil
	pg.Paged.Broadcast()
	return gone, err
}

// countStep continues CountDelayed. It counts a page of the messages that are due, and then a page of the others. Either
// total gives the result, so the cost depends on the smaller part.
func (d *delayedLane) countStep(pg *Pager) (n int64, done bool, err error) {
	n = d.Count - int64(d.Window.Len()-d.Window.Holes)
	if !d.Unread || n <= 0 {
		return n, true, nil
	}
	if d.overdue == nil {
		d.overdue = &tally{stored: change.MaxSeq}
	}
	done, err = d.extend(pg, d.overdue, d.End(pg.Dispatch.clock.Now()))
	switch {
	case err != nil || pg.Lanes.Due != d:
		return 0, false, err
	case done:
		d.upcoming = nil
		return d.Count - d.overdue.n, true, nil
	case d.upcoming == nil:
		from := Position{Due: d.End(pg.Dispatch.clock.Now() - 1)} // no uncommitted or future message is due earlier
		d.upcoming = &tally{from: from, to: from, stored: pg.Lanes.DurableTail}
		for _, p := range d.pending {
			d.upcoming.n += p.count
		}
	}
	done, err = d.extend(pg, d.upcoming, MaxDueTime+1)
	if done && d.overdue.to.before(d.upcoming.from) {
		d.overdue.to = d.upcoming.from
		d.overdue.n = d.Count - d.upcoming.n
	}
	return 0, false, err
}

// extend adds a page of the messages that are due before end to t, and reports whether it was the last.
func (d *delayedLane) extend(pg *Pager, t *tally, end uint64) (last bool, err error) {
	qid := pg.QID
	from := t.to
	if from.before(d.Cursor) {
		from = d.Cursor
	}
	var page []Position
	gone, err := pg.readForCount(func() error {
		return pg.Store.Delayed(qid, from.Due, from.Seq, end, func(due uint64, s change.Seq, _ []byte) bool {
			page = append(page, Position{due, s})
			return len(page) < pageEntries
		})
	})
	if err != nil {
		return false, err
	}
	for _, p := range page {
		t.to = Position{p.Due, p.Seq + 1}
		if p.Seq <= t.stored && !gone[p.Seq] && !pg.Lanes.Leases.Has(p.Seq) {
			t.n++
		}
	}
	return len(page) < pageEntries, nil
}
