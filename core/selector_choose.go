package core

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// firstByPriority finds the lane with the highest priority in v.ring[i:] and swaps it into v.ring[i].
func (v *selectorCursor) firstByPriority(i int) {
	for j := i + 1; j < len(v.ring); j++ {
		if v.ring[j].l.place.N < v.ring[i].l.place.N {
			v.ring[i], v.ring[j] = v.ring[j], v.ring[i]
		}
	}
}

// maxHeads is how many FIFO groups a receive with a selector may examine before it briefly releases the queue lock.
const maxHeads = 256

// next returns the next message to deliver among those that match the cursor's selector. Like dispatcher.next, it keeps
// a repeatedly redelivered message from starving the others. Within a lane, new and requeued messages are merged in
// sequence order.
func (ss *selectorSet) next(v *selectorCursor, now int64) (candidate, findResult) {
	if ss.lanes.fifo() {
		return ss.nextHead(v, now)
	}
	if v.skipPoison {
		if c, f := ss.nextInOrder(v, true); f != foundNone {
			return c, f
		}
	}
	return ss.nextInOrder(v, false)
}

// mayMatch reports whether a ready message may match the cursor's selector.
func (ss *selectorSet) mayMatch(v *selectorCursor) bool {
	if !v.started || ss.lanes.fifo() {
		return v.available()
	}
	_, f := ss.nextInOrder(v, false)
	return f != foundNone
}

// nextInOrder returns the first message that matches v's selector, in the delivery order of dispatcher.nextInOrder. If
// the fresh argument is true, it skips messages that have been redelivered repeatedly.
func (ss *selectorSet) nextInOrder(v *selectorCursor, fresh bool) (candidate, findResult) {
	if ss.lanes.multiLane() {
		due, f := ss.nextInLane(v.due, fresh)
		lanesFirst := f == foundOne && ss.lanes.lastWasDelayed && ss.lanes.cfg.Kind == settings.KindStandard
		if f != foundNone && !lanesFirst {
			return due, f
		}
		if c, f := ss.nextInRing(v, fresh); f != foundNone || !lanesFirst {
			return c, f
		}
		return due, foundOne
	}
	tail, f := ss.nextInRing(v, fresh)
	// Requeued messages are delivered before delayed messages that have become due.
	if f == foundOne && tail.index >= 0 || f == needPage && tail.e.seq < ss.lanes.tail.pos {
		return tail, f
	}
	if c, f := ss.nextInLane(v.due, fresh); f != foundNone {
		return c, f
	}
	return tail, f
}

// nextInRing tries the lanes in v.ring in turn and returns the next message that matches v's selector. It removes lanes
// with no matching message from the ring.
func (ss *selectorSet) nextInRing(v *selectorCursor, fresh bool) (candidate, findResult) {
	for i := 0; i < len(v.ring); {
		if ss.lanes.cfg.Kind == settings.KindPriority {
			v.firstByPriority(i)
		}
		cl := v.ring[i]
		if !ss.lanes.contains(cl.l) || v.lanes[cl.l] != cl {
			v.leaveRing(i)
			continue
		}
		c, f := ss.nextInLane(cl, fresh)
		switch {
		case f != foundNone:
			return c, f
		case fresh && len(cl.poison) > 0:
			// This search skipped the lane's repeatedly redelivered messages. Keep the lane in the ring, so that a
			// later search finds them.
			i++
		default:
			v.leaveRing(i)
		}
	}
	return candidate{}, foundNone
}

// nextInLane returns the lane's next message that matches the selector. If storage must be read first, the second
// result is needPage, and the first holds the position to read from.
func (ss *selectorSet) nextInLane(cl *cursorLane, fresh bool) (candidate, findResult) {
	for {
		h := &cl.ready
		if !fresh && len(cl.poison) > 0 && (len(*h) == 0 || cl.poison[0].before((*h)[0])) {
			h = &cl.poison
		}
		c := candidate{l: cl.l, index: -1, cl: cl}
		if len(*h) == 0 || cl.behind && !(*h)[0].before(cl.pos) {
			if cl.behind {
				c.e.seq, c.e.due = cl.pos.seq, cl.pos.due
				return c, needPage
			}
			return c, foundNone
		}
		p := (*h)[0]
		if i, le := ss.lanes.leases.find(p.seq); le != nil {
			if le.status == leaseReturned {
				c.index = i
				return c, foundOne
			}
			// The message has already been taken, so remove it from the heap. If it is requeued, onReturned adds it
			// again.
			h.pop(position.before)
			continue
		}
		if !slices.Contains(ss.matches[p.seq], cl.cursor) {
			h.pop(position.before)
			continue
		}
		c.e.seq, c.e.due = p.seq, p.due
		if c.e.rec = ss.recordAt(cl, p); c.e.rec == nil {
			return c, needPage
		}
		return c, foundOne
	}
}

// recordAt returns the message at p in encoded form if it is cached, or nil if it must be read from storage. The
// message must have no lease in memory.
func (ss *selectorSet) recordAt(cl *cursorLane, p position) []byte {
	if cl.l != nil && p.seq < cl.l.pos {
		return nil // the lease was dropped from memory and must be restored from storage
	}
	if cl.headSeq == p.seq && cl.head != nil {
		return cl.head
	}
	if e := cl.win.at(p); e != nil {
		return e.rec
	}
	if cl.l == nil {
		if e := ss.lanes.due.win.at(p); e != nil {
			return e.rec
		}
		return nil
	}
	if e := cl.l.win.at(p); e != nil {
		return e.rec
	}
	if e := cl.l.recent.at(p); e != nil {
		return e.rec
	}
	return nil
}

// take removes a matching message from the selector's cursor and from its lane. The message may be anywhere in the
// lane.
func (ss *selectorSet) take(c *candidate) {
	cl := c.cl
	p := position{seq: c.e.seq, due: c.e.due}
	if c.index >= 0 {
		p = posOf(&ss.lanes.leases.slab[c.index])
	}
	h := &cl.ready
	if len(cl.poison) > 0 && cl.poison[0] == p {
		h = &cl.poison
	}
	cl.cursor.skipPoison = h == &cl.poison
	h.pop(position.before)
	cl.headSeq, cl.head = 0, nil
	cl.win.remove(p)
	for cl.win.startsWithHole() {
		cl.win.pop()
	}
	ss.lanes.takeAt(c, p)
}

// rotate moves a lane to the back of its selector cursor's round-robin ring.
func (ss *selectorSet) rotate(cl *cursorLane) {
	v := cl.cursor
	if cl.l == nil || ss.lanes.cfg.Kind != settings.KindStandard || len(v.ring) < 2 {
		return
	}
	for i := range v.ring {
		if v.ring[i] == cl {
			if i == 0 { // common case
				v.ring = append(popFirst(v.ring), cl)
				return
			}
			copy(v.ring[i:], v.ring[i+1:])
			v.ring[len(v.ring)-1] = cl
			return
		}
	}
}

// nextHead returns the next message of a FIFO queue that matches v's selector. Groups must stay in order, so it tests
// only the first message of each group. If that message does not match, the whole group is skipped.
func (ss *selectorSet) nextHead(v *selectorCursor, now int64) (candidate, findResult) {
	for n := 0; len(v.ring)+len(v.heads) > 0; n++ {
		if n == maxHeads {
			// Let other operations take the queue lock during a long search. Returning needPage without a lane makes
			// readSelected release the lock briefly.
			return candidate{cl: v.due}, needPage
		}
		if len(v.ring) == 0 {
			if l := v.heads[0]; ss.lanes.contains(l) {
				v.enqueue(v.laneOf(l))
			}
			v.heads = popFirst(v.heads)
			continue
		}
		cl := v.ring[0]
		if cl.l == ss.lanes.tail || !ss.lanes.contains(cl.l) || v.lanes[cl.l] != cl {
			v.leaveRing(0)
			continue
		}
		c, f := ss.lanes.nextInLane(cl.l)
		switch {
		case f == needPage:
			return c, f
		case f == foundNone, ss.lanes.blocked(cl.l, &c, now):
			v.leaveRing(0)
			continue
		}
		c.cl = cl
		if cl.headSeq != ss.lanes.leases.seqOf(&c) {
			if c.index >= 0 {
				return c, needPage
			}
			ok, err := v.env.MatchRecord(v.sel, c.e.rec)
			cl.headSeq, cl.headMatches = c.e.seq, ok && err == nil
		}
		// Treat an expired message as matching every selector, so that the receive drops it.
		if cl.headMatches || c.index < 0 && ss.lanes.expired(&c.e, now) {
			return c, foundOne
		}
		if c.index < 0 {
			// The message does not match. Do not cache that result, because a cached result would keep cl, the cursor's
			// state for this lane, from being freed. The message is in memory, so testing it again is cheap.
			cl.headSeq = 0
		}
		v.leaveRing(0)
	}
	return candidate{}, foundNone
}

// readSelected is called when selectorSet.next returns needPage. It reads from storage the messages that the search
// needs in order to continue.
func (pg *pager) readSelected(c *candidate) error {
	cl := c.cl
	switch {
	case pg.lanes.fifo() && c.l == nil: // nothing to read; release the queue lock briefly for other goroutines
		pg.paged.L.Unlock()
		pg.paged.L.Lock()
		return nil
	case pg.lanes.fifo():
		return pg.evaluateHead(cl)
	case cl.behind && !(position{due: c.e.due, seq: c.e.seq}).before(cl.pos):
		if pg.memory != nil && cl.l != nil {
			pg.evaluateMemory(cl)
			return nil
		}
		return pg.evaluatePage(cl)
	}
	place := Place{Kind: PlaceDelayed, N: c.e.due}
	if cl.l != nil {
		place = cl.l.place
	}
	return pg.readHead(cl, Ref{QID: pg.qid, Place: place, Seq: c.e.seq})
}

// readHead reads from storage a message that matched a selector but is not cached. If the message has been deleted,
// readHead forgets the match. If the message's lease exists only in storage, readHead loads the lease too.
func (pg *pager) readHead(cl *cursorLane, ref Ref) error {
	rec, err := pg.store.Message(ref)
	if err == nil && rec != nil {
		err = message.CheckRecord(rec)
	}
	if err != nil {
		return fmt.Errorf("queue %q: %w", pg.name, err)
	}
	l := cl.l
	if rec != nil && l != nil && ref.Seq < l.pos {
		st, recorded, err := pg.store.State(ref)
		if err != nil {
			return fmt.Errorf("queue %q: %w", pg.name, err)
		}
		if recorded && l.spill != 0 && ref.Seq >= l.spill {
			pg.dispatch.adopt(&Receipt{Ref: ref}, l, rec, st, true)
			return nil
		}
		rec = nil // the message was deleted, although storage may still return it briefly
	}
	if rec == nil {
		delete(pg.dispatch.selectors.matches, ref.Seq)
		return nil
	}
	cl.headSeq, cl.head = ref.Seq, rec
	return nil
}

// evaluateHead reads the requeued message at the front of a FIFO group from storage and tests the selector on it.
func (pg *pager) evaluateHead(cl *cursorLane) error {
	le := pg.lanes.leases.firstReturned(cl.l)
	if le == nil {
		return nil
	}
	rec, err := pg.read(le)
	if err != nil {
		return err
	}
	ok, err := cl.cursor.env.MatchRecord(cl.cursor.sel, rec)
	cl.headSeq, cl.headMatches = le.seq, ok || pg.lanes.cfg.Expired(rec, pg.dispatch.clock.Now())
	return err
}

// evaluateMemory tests the selector on the messages of a memory queue that the cursor has not seen yet. These messages
// are not in storage, so evaluatePage would miss them.
func (pg *pager) evaluateMemory(cl *cursorLane) {
	v := cl.cursor
	pg.memory.peek(&cl.l.win, cl.pos.seq, pg.lanes.durableTail, func(s Seq, rec []byte) bool {
		if ok, err := v.env.MatchRecord(v.sel, rec); ok && err == nil {
			_, le := pg.lanes.leases.find(s)
			pg.dispatch.selectors.addMatch(cl, position{seq: s}, le)
		}
		return true
	})
	cl.behind = false
}

// evaluatePage reads the lane's next page from storage and tests each message against the selector. It tests leased
// messages too, because they may be requeued later.
func (pg *pager) evaluatePage(cl *cursorLane) error {
	if cl.paging {
		pg.paged.Wait()
		return nil
	}
	v, qid, from := cl.cursor, pg.qid, cl.pos
	// A delay can end shortly before the queue's timer fires. This scan would then find a due message that other
	// receivers cannot see yet. To prevent that, mark all due messages as ready now.
	if cl.l == nil && pg.dispatch.advance(pg.dispatch.clock.Now()) {
		pg.dispatch.wake(1)
	}
	page := selectorPage{sel: v.sel, env: message.NewSelectorEnv(), from: from, end: pg.lanes.durableTail + 1}
	if cl.l == nil {
		page.dueEnd = pg.lanes.due.end(pg.dispatch.clock.Now())
	} else {
		page.place = cl.l.place
	}
	if pg.lanes.budget.hasCapacity() {
		page.keep = cursorPageBytes
	}
	cl.paging, cl.dueDuringRead = true, false
	pg.dispatch.selectors.scans++
	pg.paged.L.Unlock()
	err := page.read(pg.store, qid)
	pg.paged.L.Lock()
	cl.paging = false
	pg.paged.Broadcast()
	deleted := pg.dispatch.selectors.deleted
	if pg.dispatch.selectors.scans--; pg.dispatch.selectors.scans == 0 {
		pg.dispatch.selectors.deleted = nil
	}
	if err != nil {
		return fmt.Errorf("queue %q: %w", pg.name, err)
	}
	if pg.lanes.closed || pg.qid != qid || !v.started || cl != v.lanes[cl.l] && cl != v.due || cl.pos != from || !cl.behind {
		return nil
	}
	cl.pos = page.next
	if cl.l == nil {
		now := pg.dispatch.clock.Now()
		// Scan again if the page was full, or if more messages became due while it was being read.
		cl.behind = page.more || cl.dueDuringRead || page.ahead != 0 && page.ahead < pg.lanes.due.end(now)
		pg.noteDue(&page, now)
	} else {
		cl.behind = page.next.seq <= pg.lanes.durableTail
	}
	cl.win.reset()
	for i := range page.found {
		e := &page.found[i]
		if _, ok := deleted[e.seq]; ok {
			continue
		}
		p := position{due: e.due, seq: e.seq}
		_, le := pg.lanes.leases.find(e.seq)
		pg.dispatch.selectors.addMatch(cl, p, le)
		if le == nil && len(e.rec) > 0 && slices.Contains(pg.dispatch.selectors.matches[e.seq], v) {
			cl.win.push(*e)
		}
	}
	return nil
}

// noteDue sets the queue's timer for the next delayed message. It is called after a selector has scanned the delayed
// lane. If the scan stopped at a message that is not due yet, page.ahead holds that message's due time.
//
// The scan may miss uncommitted messages. queue.onDurable sets the timer for those messages.
func (pg *pager) noteDue(page *selectorPage, now int64) {
	d := pg.lanes.due
	if ahead := page.ahead; int64(ahead) > now && (d.next == 0 || ahead < d.next) {
		d.next = ahead
		pg.lanes.timer.armLocked()
	}
}

// selectorPage evaluates a selector on one page of stored messages, without the queue lock.
type selectorPage struct {
	sel    *selector.Selector
	env    *message.SelectorEnv
	place  Place
	from   position
	end    Seq    // a read of an ordinary lane stops before this sequence number
	dueEnd uint64 // a read of the delayed lane stops before this due time
	found  []entry
	keep   int // how many more bytes of matching messages may be cached
	mem    arena
	next   position // start of the next page
	more   bool     // the page filled up, so more messages may follow
	ahead  uint64   // first due time at or after dueEnd; 0 if none
	bad    error
}

func (p *selectorPage) read(store Store, qid QID) error {
	n, size := 0, 0
	visit := func(at position, rec []byte) bool {
		ok, err := p.env.MatchRecord(p.sel, rec)
		if err != nil {
			p.bad = err
			return false
		}
		if ok {
			e := entry{seq: at.seq, due: at.due}
			if p.keep -= len(rec); p.keep >= 0 && len(p.found) < cursorPageEntries {
				e.rec = p.mem.copy(rec)
			}
			p.found = append(p.found, e)
		}
		n++
		size += len(rec)
		p.next = position{due: at.due, seq: at.seq + 1}
		p.more = n >= pageEntries || size >= pageBytes
		return !p.more
	}
	p.next = p.from
	var err error
	if p.dueEnd == 0 {
		err = store.Messages(qid, p.place, p.from.seq, p.end, func(s Seq, rec []byte) bool {
			return visit(position{seq: s}, rec)
		})
		if !p.more {
			p.next.seq = max(p.from.seq, p.end)
		}
	} else {
		err = store.Delayed(qid, p.from.due, p.from.seq, maxDueTime, func(due uint64, s Seq, rec []byte) bool {
			if due >= p.dueEnd {
				p.ahead = due
				return false
			}
			return visit(position{due: due, seq: s}, rec)
		})
	}
	return cmp.Or(err, p.bad)
}
