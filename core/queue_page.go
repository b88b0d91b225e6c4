package core

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/message"
)

// pager reads the messages of one queue from storage into its lanes and selector cursors.
//
// Callers hold the queue lock, but a page read releases it during I/O. The queue may change meanwhile, so each read
// then checks that its result is still valid.
type pager struct {
	memory   *memoryBuffer // nil for a stored queue
	store    Store
	name     string // queue name, for errors
	qid      QID
	lanes    *laneSet
	dispatch *dispatcher
	paged    sync.Cond // broadcast when a page read ends; uses the queue lock
}

// arena copies the records of a page into shared chunks to reduce allocations.
type arena struct{ b []byte }

// arenaChunkBytes is the size of each buffer that an arena allocates. The buffers are small because a single record
// that is still in use keeps its whole buffer from being garbage collected.
const arenaChunkBytes = 16 << 10

func (a *arena) copy(rec []byte) []byte {
	if len(rec) > cap(a.b)-len(a.b) {
		if len(rec) > arenaChunkBytes/4 {
			return append([]byte(nil), rec...)
		}
		a.b = make([]byte, 0, arenaChunkBytes)
	}
	from := len(a.b)
	a.b = append(a.b, rec...)
	return a.b[from:len(a.b):len(a.b)]
}

func pageSize(page []entry) int {
	n := 0
	for i := range page {
		n += len(page[i].rec)
	}
	return n
}

func (pg *pager) readPage(qid QID, place Place, from, end Seq, maxBytes int) ([]entry, error) {
	var mem arena
	page := make([]entry, 0, pageEntries)
	size := 0
	var bad error
	err := pg.store.Messages(qid, place, from, end, func(s Seq, rec []byte) bool {
		if bad = message.CheckRecord(rec); bad != nil {
			return false
		}
		page = append(page, entry{seq: s, rec: mem.copy(rec)})
		size += len(rec)
		return len(page) < pageEntries && size < maxBytes
	})
	return page, cmp.Or(err, bad)
}

// readMore loads messages from storage so that the search for the next message to deliver can continue. Call it when
// the search ends with needPage. The search result c says which lane to read.
func (pg *pager) readMore(c *candidate) error {
	switch {
	case c.cl != nil:
		return pg.readSelected(c)
	case c.l == nil:
		return pg.fetchDue()
	}
	return pg.fetch(c.l)
}

// readAhead lets one receive return messages from several lanes.
//
// A receive stops reading storage as soon as it has one message, so any further messages must already be in memory.
// readAhead therefore loads the lanes whose turns come next, until they can supply the requested number of messages.
func (pg *pager) readAhead(limit int, to *groupHolder) error {
	ring := func() []*lane {
		switch {
		case to == nil:
			return pg.lanes.ring
		case len(to.ring) > 0 || pg.dispatch.sticky == nil:
			return to.ring
		}
		return pg.dispatch.sticky.free
	}
	for i, n := 0, 0; i < len(ring()) && i < readAheadLanes && n < limit; i++ {
		l := ring()[i]
		if _, f := pg.lanes.nextInLane(l); f == needPage && !l.paging {
			if err := pg.fetch(l); err != nil {
				return err
			}
		}
		if pg.lanes.fifo() {
			// A receive takes all available messages of a FIFO group before it moves to the next group, so count all of
			// this lane's cached messages.
			n += max(1, l.win.len())
		} else {
			n++
		}
	}
	return nil
}

// fetch reads a lane's next page of messages from storage. It stops at the newest durable message. Storage may already
// return newer messages, but they must not be delivered until they have been synced to disk.
func (pg *pager) fetch(l *lane) error {
	if l.paging {
		pg.paged.Wait()
		return nil
	}
	l.trim()
	if l.spill != 0 {
		return pg.fetchReturned(l)
	}
	if l.atTail || l.win.len() > maxWindowEntries/2 {
		return nil
	}
	if l.recent.len() > 0 && l.gapEnd < l.next {
		l.mergePage(nil, l.next, false, pg.lanes.leases.has)
		pg.dispatch.reschedule(l)
		return nil
	}
	l.paging = true
	qid, from, end, maxBytes := pg.qid, l.next, pg.lanes.durableTail+1, pg.lanes.budget.pageBytes()
	pg.paged.L.Unlock()
	page, err := pg.readPage(qid, l.place, from, end, maxBytes)
	pg.paged.L.Lock()
	deleted := l.deleted
	l.paging, l.deleted = false, nil
	pg.paged.Broadcast()
	if err != nil {
		return fmt.Errorf("queue %q: %w", pg.name, err)
	}
	if pg.lanes.contains(l) && !l.atTail && l.next == from {
		known := pg.lanes.leases.has
		if len(deleted) > 0 {
			known = func(s Seq) bool { return pg.lanes.leases.has(s) || slices.Contains(deleted, s) }
		}
		l.mergePage(page, end, len(page) >= pageEntries || pageSize(page) >= maxBytes, known)
		pg.dispatch.reschedule(l)
	}
	return nil
}

// fetchReturned loads a page of messages that await redelivery but whose leases were dropped from memory ("spilled").
// It rebuilds the leases from the stored delivery records.
func (pg *pager) fetchReturned(l *lane) error {
	l.paging = true
	qid, from, end := pg.qid, l.spill, l.pos
	type found struct {
		r  Ref
		st MessageState
	}
	var page []found
	pg.paged.L.Unlock()
	err := pg.store.States(Ref{QID: qid, Place: l.place, Seq: from}, func(r Ref, st MessageState) bool {
		if r.Place != l.place || r.Seq >= end {
			return false
		}
		page = append(page, found{r, st})
		return len(page) < pageEntries
	})
	pg.paged.L.Lock()
	deleted := l.deleted
	l.paging, l.deleted = false, nil
	pg.paged.Broadcast()
	if err != nil || !pg.lanes.contains(l) || l.spill != from {
		return err
	}
	// Record where the next read of spilled leases must start. A partial page means that none are left. After a full
	// page, the next read starts behind the page's last message.
	l.spill = 0
	if len(page) == pageEntries {
		l.spill = page[len(page)-1].r.Seq + 1
	}
	now := pg.dispatch.clock.Now()
	for _, f := range page {
		if pg.lanes.leases.has(f.r.Seq) || slices.Contains(deleted, f.r.Seq) {
			continue
		}
		i, le := pg.lanes.leases.restore(f.r, l, f.st)
		if f.st.VisibleAt <= now || f.st.Flags&change.StateSession != 0 {
			pg.dispatch.requeue(le)
			continue
		}
		pg.lanes.leases.hold(le, leaseInFlight)
		pg.lanes.leases.schedule(i, f.st.VisibleAt)
	}
	pg.lanes.timer.armLocked()
	pg.dispatch.reschedule(l)
	return nil
}

// fetchDue reads a page of the delayed lane.
func (pg *pager) fetchDue() error {
	d := pg.lanes.due
	if d.paging {
		pg.paged.Wait()
		return nil
	}
	d.paging, d.dueDuringRead = true, false
	qid, due, seq, end := pg.qid, d.due, d.seq, d.end(pg.dispatch.clock.Now())
	var page []entry
	var mem arena
	var bad error
	ahead, room := uint64(0), pg.lanes.budget.pageBytes()
	pg.paged.L.Unlock()
	err := pg.store.Delayed(qid, due, seq, maxDueTime, func(due uint64, s Seq, rec []byte) bool {
		if due >= end {
			ahead = due
			return false
		}
		if bad = message.CheckRecord(rec); bad != nil {
			return false
		}
		page = append(page, entry{seq: s, due: due, rec: mem.copy(rec)})
		room -= len(rec)
		return len(page) < pageEntries && room > 0
	})
	err = cmp.Or(err, bad)
	pg.paged.L.Lock()
	deleted := d.deleted
	d.paging, d.deleted = false, nil
	pg.paged.Broadcast()
	if err != nil || pg.lanes.closed || pg.lanes.due != d {
		return err
	}
	for _, e := range page {
		if !pg.lanes.leases.has(e.seq) && !slices.Contains(deleted, e.seq) {
			d.win.push(e)
		}
	}
	if n := len(page); n > 0 {
		d.due, d.seq = page[n-1].due, page[n-1].seq+1
	}
	if len(page) < pageEntries && room > 0 {
		d.unread = d.dueDuringRead
		if d.next != 0 && d.next < end {
			// A message is known to be due within the range just read (d.next). The read may have missed that message
			// if it was not durable yet, so read again.
			d.next, d.unread = 0, true
			pg.dispatch.selectors.onDue()
		}
		d.next = clock.Earliest(d.next, ahead)
		pg.lanes.timer.armLocked()
	}
	return nil
}

// read fetches a leased message from storage and returns it in encoded form. It also saves the message's size and body
// segment in le.
func (pg *pager) read(le *lease) ([]byte, error) {
	ref := le.ref(pg.qid)
	rec, err := pg.store.Message(ref)
	if err == nil {
		err = message.CheckRecord(rec)
	}
	if err != nil {
		return nil, fmt.Errorf("message %v: %w", ref, err)
	}
	le.setRecordInfo(rec)
	return rec, nil
}

// leaseOf returns the index of the lease that a receipt refers to, or -1 if the message no longer exists.
//
// The message may still exist although its lease was dropped to save memory or was lost in a crash. In that case,
// leaseOf rebuilds the lease. If needsLease is set, it does so only from a delivery record, and otherwise returns
// ErrNotInFlight.
func (pg *pager) leaseOf(r *Receipt, needsLease bool) (int32, error) {
	if r.Ref.QID != pg.qid {
		return -1, nil // the queue was purged
	}
	if i, le := pg.lanes.leases.find(r.Ref.Seq); le != nil {
		return i, nil
	}
	if r.Ref.Seq > pg.lanes.durableTail {
		return -1, nil
	}
	l := pg.lanes.get(r.Ref.Place)
	if l == nil && r.Ref.Place.Kind != PlaceDelayed {
		return -1, nil
	}
	st, recorded, err := MessageState{}, false, error(nil)
	if l != nil && l.spill != 0 && r.Ref.Seq >= l.spill {
		if st, recorded, err = pg.store.State(r.Ref); err != nil {
			return -1, err
		}
	}
	ahead := l != nil && r.Ref.Seq >= l.pos || l == nil && !(position{r.Ref.Place.N, r.Ref.Seq}).before(pg.lanes.due.cursor)
	if !recorded && !ahead {
		return -1, nil
	}
	rec, err := pg.store.Message(r.Ref)
	if err == nil && rec != nil {
		err = message.CheckRecord(rec)
	}
	if err != nil || rec == nil {
		return -1, err
	}
	switch {
	case recorded:
	case pg.lanes.fifo():
		return -1, ErrReceiptExpired
	case needsLease:
		return -1, ErrNotInFlight
	}
	return pg.dispatch.adopt(r, l, rec, st, recorded), nil
}
