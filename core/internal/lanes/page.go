package lanes

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// Pager reads the messages of one queue from storage into its lanes and selector cursors.
//
// Callers hold the queue lock, but a page read releases it during I/O. The queue may change meanwhile, so each read
// then checks that its result is still valid.
type Pager struct {
	Memory   *MemoryBuffer // nil for a stored queue
	Store    change.Store
	Name     string // queue name, for errors
	QID      change.QID
	State    *record.QueueState // the queue's counters
	Lanes    *Set
	Dispatch *Dispatcher
	Paged    sync.Cond // broadcast when a page read ends; uses the queue lock
}

// Reset is called when the queue discards its lanes. A purge also changes the QID.
func (pg *Pager) Reset(qid change.QID) { pg.QID = qid }

// A Reader reads pages for one operation. The pages that it has read last stay cached until Close, even beyond the limit.
// The zero value is ready to use.
type Reader struct{ pager *Pager }

// open prepares r for reads from a queue, unless it is already open.
func (r *Reader) open(pg *Pager) {
	if r.pager == nil {
		r.pager = pg
		pg.Lanes.cache.readers++
	}
}

// Close ends the operation, and evicts messages if the cache is over its limit. The caller holds the queue lock.
func (r *Reader) Close() {
	if pg := r.pager; pg != nil {
		r.pager = nil
		pg.Lanes.cache.readers--
		pg.Lanes.cache.enforceLimit()
	}
}

// fill calls read, which adds records to p, without the queue lock. It ends the page's reservation.
func (pg *Pager) fill(p *page, read func() error) error {
	defer p.release()
	averageBytes := pg.State.Bytes / max(pg.State.Messages, 1)
	pg.Paged.L.Unlock()
	end := p.cache.awaitRead(averageBytes)
	err := read()
	end()
	pg.Paged.L.Lock()
	if err = cmp.Or(err, p.err); err != nil {
		return fmt.Errorf("queue %q: %w", pg.Name, err)
	}
	return nil
}

// ShouldPrefetch reports whether l is running out of cached messages, and the cache has room for more.
func (ls *Set) ShouldPrefetch(l *Lane) bool {
	return !l.AtTail && !l.Paging && l.Spill == 0 && l.Next <= ls.DurableTail &&
		!l.Window.Full(prefetchBelow, maxPrefetchBytes) &&
		ls.Contains(l) && ls.cache.shared.allowsPrefetch()
}

// Prefetch reads the next page of l if ShouldPrefetch is true.
func (pg *Pager) Prefetch(l *Lane) error {
	if !pg.Lanes.ShouldPrefetch(l) {
		return nil
	}
	defer pg.Lanes.cache.enforceLimit()
	return pg.fetch(l)
}

// ReadMore loads messages from storage so that the search for the next message to deliver can continue. Call it when
// the search ends with NeedPage. The search result c says which lane to read.
//
// For a receive with a selector, ReadMore may return without progress once cancel, which may be nil, is closed.
func (pg *Pager) ReadMore(r *Reader, c *Candidate, cancel <-chan struct{}) error {
	r.open(pg)
	defer pg.Lanes.cache.enforceLimit()
	switch {
	case pg.Lanes.IsPlaceholder(c.Lane):
		return pg.readGroups(c)
	case c.cl != nil:
		return pg.readSelected(c, cancel)
	case c.inner:
		pg.readTags(c.Lane)
		return nil
	case c.Lane == nil:
		return pg.fetchDue()
	}
	return pg.fetch(c.Lane)
}

// readTags reads a page of the lane's requeued messages whose leases have no tag. A nil l means the delayed lane.
func (pg *Pager) readTags(l *Lane) {
	returned := pg.Lanes.Due.Returned
	room := pageBytes
	if l != nil {
		returned = l.Returned
	}
	for i := 0; i < len(returned) && room > 0; i++ {
		if _, le := pg.Lanes.Leases.Find(returned[i]); le != nil && le.Status == LeaseReturned && !le.tagged {
			rec, _ := pg.Read(le) // a message that cannot be read is reported when it is delivered
			le.tagged = true
			room = room - max(len(rec), pageBytes/pageEntries)
		}
	}
	pg.Paged.L.Unlock() // let other goroutines have the queue between two pages
	pg.Paged.L.Lock()
}

// ReadAhead lets one receive return messages from several lanes.
//
// A receive stops reading storage as soon as it has one message, so any further messages must already be in memory.
// ReadAhead therefore loads the lanes whose turns come next, until they can supply the requested number of messages. The
// search result c is the one that was passed to ReadMore, whose Reader must still be open.
func (pg *Pager) ReadAhead(limit int, c *Candidate) error {
	for i, n := 0, 0; i < readAheadLanes && n < limit; i++ {
		var l *Lane
		if free := pg.Dispatch.order.free; c.ordered && i < len(free) {
			l = free[i].lane
		} else if !c.ordered && i < len(pg.Lanes.Ring) {
			l = pg.Lanes.Ring[i]
		} else {
			break
		}
		if _, f := pg.Lanes.NextInLane(l); f == NeedPage && !l.Paging && !pg.Lanes.IsPlaceholder(l) {
			if err := pg.fetch(l); err != nil {
				return err
			}
		}
		if pg.Lanes.FIFO() || l.Place.Kind == change.PlacePriority {
			// A receive takes all available messages of such a lane before it moves to the next, so count all of this
			// lane's cached messages.
			n += max(1, l.Window.Len())
		} else {
			n++
		}
	}
	return nil
}

// fetch reads a lane's next page of messages from storage. It stops at the newest durable message. Storage may already
// return newer messages, but they must not be delivered until they have been synced to disk.
func (pg *Pager) fetch(l *Lane) error {
	if l.Paging {
		pg.Paged.Wait()
		return nil
	}
	l.trim()
	if l.Spill != 0 {
		return pg.fetchReturned(l)
	}
	if l.AtTail || l.Window.Len() > maxWindowEntries/2 {
		return nil
	}
	if l.Recent.Len() > 0 && l.gapEnd < l.Next { // the next messages are already in memory
		l.mergePage(nil, l.Next, false, pg.Lanes.Leases.Has)
		pg.Dispatch.reschedule(l)
		return nil
	}

	l.Paging = true
	qid := pg.QID
	from := l.Next
	end := pg.Lanes.DurableTail + 1
	page := pg.Dispatch.newPage(l)
	readEnd := l.readEnd(end)
	err := pg.fill(&page, func() error {
		return pg.Store.Messages(qid, l.Place, from, readEnd, func(s change.Seq, rec []byte) bool {
			return page.add(Position{Seq: s}, rec)
		})
	})
	deleted := l.Deleted
	l.Paging = false
	l.Deleted = nil
	pg.Paged.Broadcast()
	if err != nil {
		return err
	}
	if !pg.Lanes.Contains(l) || l.AtTail || l.Next != from {
		return nil // the lane changed during the read
	}

	known := pg.Lanes.Leases.Has
	if len(deleted) > 0 {
		known = func(s change.Seq) bool { return pg.Lanes.Leases.Has(s) || slices.Contains(deleted, s) }
	}
	l.mergePage(page.entries, end, page.full(), known)

	// If every read after an eviction offered the same head of a FIFO group to the selectors again, they would wake
	// each other forever.
	alreadyOffered := l.offered == from && l.Window.Len() > 0 && l.Window.front().Seq == from
	if !alreadyOffered {
		pg.Dispatch.reschedule(l)
	}
	return nil
}

// fetchReturned loads a page of messages that await redelivery but whose leases were dropped from memory ("spilled").
// It rebuilds the leases from the stored delivery records.
func (pg *Pager) fetchReturned(l *Lane) error {
	l.Paging = true
	qid := pg.QID
	from := l.Spill
	end := l.Pos
	type found struct {
		r  change.Ref
		st change.MessageState
	}
	var page []found
	pg.Paged.L.Unlock()
	start := change.Ref{QID: qid, Place: l.Place, Seq: from}
	err := pg.Store.States(start, func(r change.Ref, st change.MessageState) bool {
		if r.Place != l.Place || r.Seq >= end {
			return false
		}
		page = append(page, found{r, st})
		return len(page) < pageEntries
	})
	pg.Paged.L.Lock()
	deleted := l.Deleted
	l.Paging = false
	l.Deleted = nil
	pg.Paged.Broadcast()
	if err != nil || !pg.Lanes.Contains(l) || l.Spill != from {
		return err
	}
	// Record where the next read of spilled leases must start. A partial page means that none are left. After a full
	// page, the next read starts behind the page's last message.
	l.Spill = 0
	if len(page) == pageEntries {
		l.Spill = page[len(page)-1].r.Seq + 1
	}
	now := pg.Dispatch.clock.Now()
	for _, f := range page {
		if pg.Lanes.Leases.Has(f.r.Seq) || slices.Contains(deleted, f.r.Seq) {
			continue
		}
		i, le := pg.Lanes.Leases.restore(f.r, l, f.st)
		if f.st.VisibleAt <= now || f.st.Flags&change.StateSession != 0 {
			pg.Dispatch.Requeue(le)
			continue
		}
		pg.Lanes.Leases.holdRestored(i, f.st.VisibleAt)
	}
	pg.Lanes.Timer.ArmLocked()
	pg.Dispatch.reschedule(l)
	return nil
}

// fetchDue reads a page of the delayed lane.
func (pg *Pager) fetchDue() error {
	lane := pg.Lanes.Due
	if lane.Paging {
		pg.Paged.Wait()
		return nil
	}

	lane.Paging = true
	lane.dueDuringRead = false
	qid := pg.QID
	from := Position{Due: lane.Due, Seq: lane.Seq}
	end := lane.End(pg.Dispatch.clock.Now())
	page := pg.Dispatch.newPage(nil)
	var ahead uint64 // first due time at or after end; 0 if none
	err := pg.fill(&page, func() error {
		return pg.Store.Delayed(qid, from.Due, from.Seq, MaxDueTime, func(due uint64, s change.Seq, rec []byte) bool {
			if due >= end {
				ahead = due
				return false
			}
			return page.add(Position{due, s}, rec)
		})
	})
	deleted := lane.deleted
	lane.Paging = false
	lane.deleted = nil
	pg.Paged.Broadcast()
	if err != nil {
		return err
	}
	evicted := lane.Due != from.Due || lane.Seq != from.Seq
	if evicted || pg.Lanes.Due != lane {
		return nil
	}

	for _, e := range page.entries {
		lane.Due = e.Due
		lane.Seq = e.Seq + 1
		if !pg.Lanes.Leases.Has(e.Seq) && !slices.Contains(deleted, e.Seq) {
			lane.Window.push(e)
		}
	}
	if page.full() {
		return nil
	}

	lane.Unread = lane.dueDuringRead
	if lane.Next != 0 && lane.Next < end {
		// A message is known to be due within the range just read (lane.Next). The read may have missed that message
		// if it was not durable yet, so read again.
		lane.Next = 0
		lane.Unread = true
		pg.Dispatch.Selectors.onDue()
	}
	// A message behind an uncommitted one cannot be read yet, so a timer for it would fire again and again. The commit
	// causes another read.
	if !slices.ContainsFunc(lane.pending, func(p pendingDue) bool { return p.due <= ahead }) {
		lane.Next = clock.Earliest(lane.Next, ahead)
	}
	pg.Lanes.Timer.ArmLocked()
	return nil
}

// Read fetches a leased message from storage and returns it in encoded form. It also fills in le; see Lease.Described.
func (pg *Pager) Read(le *Lease) ([]byte, error) {
	ref := le.Ref(pg.QID)
	rec, err := pg.Store.Message(ref)
	if err == nil {
		err = message.CheckRecord(rec)
	}
	if err != nil {
		return nil, fmt.Errorf("message %v: %w", ref, err)
	}
	pg.Lanes.Leases.describe(le, &entry{Record: rec})
	return rec, nil
}

// LeaseOf returns the index of the lease that a receipt refers to, or -1 if the message no longer exists.
//
// The message may still exist although its lease was dropped to save memory or was lost in a crash. In that case,
// LeaseOf rebuilds the lease. If needsLease is set, it does so only from a delivery record, and otherwise returns
// ErrNotInFlight.
func (pg *Pager) LeaseOf(r *message.Receipt, needsLease bool) (int32, error) {
	if r.Ref.QID != pg.QID {
		return -1, nil // the queue was purged
	}
	if i, le := pg.Lanes.Leases.Find(r.Ref.Seq); le != nil {
		return i, nil
	}
	if r.Ref.Seq > pg.Lanes.DurableTail {
		return -1, nil
	}
	l, err := pg.LoadLane(r.Ref.Place)
	if l == nil && r.Ref.Place.Kind != change.PlaceDelayed {
		return -1, err
	}
	st := change.MessageState{}
	recorded := false
	if l != nil && l.Spill != 0 && r.Ref.Seq >= l.Spill {
		if st, recorded, err = pg.Store.State(r.Ref); err != nil {
			return -1, err
		}
	}
	var ahead bool
	if l != nil {
		ahead = r.Ref.Seq >= l.Pos
	} else {
		ahead = !Position{r.Ref.Place.N, r.Ref.Seq}.before(pg.Lanes.Due.Cursor)
	}
	if !recorded && !ahead {
		return -1, nil
	}
	rec, err := pg.Store.Message(r.Ref)
	if err == nil && rec != nil {
		err = message.CheckRecord(rec)
	}
	if err != nil || rec == nil {
		return -1, err
	}
	switch {
	case recorded:
	case pg.Lanes.FIFO():
		return -1, ErrReceiptExpired
	case needsLease:
		return -1, ErrNotInFlight
	}
	return pg.Dispatch.adopt(r, l, rec, st, recorded), nil
}
