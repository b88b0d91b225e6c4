package core

import (
	"errors"
	"fmt"
	"slices"
)

// SetReturnedMax bounds how many returned messages a lane keeps in memory. It is
// called before the engine is used.
func SetReturnedMax(e *Engine, n int) { e.budget.returnedMax.Store(int64(n)) }

// Trim has the queues leave memory that are idle.
func Trim(e *Engine) {
	for range evictAfter {
		e.trim()
	}
}

// Loaded returns how many queues are in memory.
func Loaded(e *Engine) int {
	e.queues.mu.RLock()
	defer e.queues.mu.RUnlock()
	return len(e.queues.byName)
}

// Audit compares what memory says of each loaded queue with what memory says
// elsewhere. Nothing may be in progress.
func Audit(e *Engine) error {
	e.queues.mu.RLock()
	defer e.queues.mu.RUnlock()
	var errs []error
	kept := int64(0)
	for name, q := range e.queues.byName {
		q.mu.Lock()
		if !q.deleted && q.loaded {
			for _, err := range q.audit() {
				errs = append(errs, fmt.Errorf("queue %q: %w", name, err))
			}
		}
		kept += int64(q.lanes.due.win.bytes + q.lanes.tail.win.bytes + q.lanes.tail.recent.bytes)
		for _, l := range q.lanes.byPlace {
			kept += int64(l.win.bytes + l.recent.bytes)
		}
		for _, v := range q.dispatch.selectors.cursors {
			if v.started {
				kept += int64(v.due.win.bytes)
			}
			for _, cl := range v.lanes {
				kept += int64(cl.win.bytes)
			}
		}
		q.mu.Unlock()
	}
	if n := e.budget.windowBytes.Load(); n != kept {
		errs = append(errs, fmt.Errorf("windows hold %d bytes, counted are %d", kept, n))
	}
	return errors.Join(errs...)
}

func (q *queue) audit() (errs []error) {
	bad := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	lanes := []*lane{q.lanes.tail}
	for p, l := range q.lanes.byPlace {
		bad(l.place == p, "lane of %v is at %v", l.place, p)
		bad(l.count > 0 || l.inRing || l.inStickyRing || l.asleep, "lane %v is empty and stays in memory", p)
		lanes = append(lanes, l)
	}
	back := make(map[*lane]int)
	flying := make(map[*lane][]Seq)
	inFlight, hidden, buckets := 0, 0, 0
	for s, i := range q.leases.bySeq.each() {
		le := &q.leases.slab[i]
		bad(le.seq == s, "entry %d of %d is for %d", i, s, le.seq)
		bad(le.lane == q.lanes.get(le.place), "lease %d points to a lane that is not there", s)
		bad(!le.decided, "lease %d is left decided", s)
		bad(le.status != leaseDead && le.status != leaseDeleting && le.status != leaseFree, "lease %d is left with status %d", s, le.status)
		bad(le.recorded || le.owner != nil || slices.Contains(le.lane.unrecorded, s), "lease %d has neither a state record nor an owner, and holds no cursor back", s)
		switch le.status {
		case leaseInFlight:
			inFlight++
			bad((le.owner == nil) == (le.bucket != nil), "lease %d: owner %v, deadline %d", s, le.owner, le.deadline)
		case leaseHidden:
			hidden++
			bad(le.bucket != nil, "lease %d is hidden for ever", s)
		case leaseReturned:
			back[le.lane]++
			bad(le.bucket == nil && le.owner == nil, "lease %d is returned and held", s)
			if le.lane != nil {
				bad(slices.Contains(le.lane.returned, s), "lease %d is returned and in no heap", s)
			} else {
				bad(slices.Contains(q.lanes.due.returned, s), "lease %d is returned and in no heap", s)
			}
		}
		if q.lanes.fifo() && le.lane != nil && (le.status == leaseInFlight || le.status == leaseHidden) {
			flying[le.lane] = append(flying[le.lane], s)
		}
	}
	for _, b := range q.leases.buckets {
		buckets += b.n
	}
	bad(inFlight == q.leases.inFlight && hidden == q.leases.hidden, "%d in flight, %d hidden, counted are %d and %d", inFlight, hidden, q.leases.inFlight, q.leases.hidden)
	bad(back[nil] == q.lanes.due.numReturned, "%d delayed came back, counted are %d", back[nil], q.lanes.due.numReturned)
	for _, l := range lanes {
		bad(back[l] == l.numReturned, "lane %v: %d came back, counted are %d", l.place, back[l], l.numReturned)
		slices.Sort(flying[l])
		bad(slices.Equal(flying[l], l.inFlight), "lane %v: %v block it, noted are %v", l.place, flying[l], l.inFlight)
		bad(slices.Contains(q.lanes.ring, l) == l.inRing, "lane %v: in the ring %v", l.place, l.inRing)
		sure := l.atTail || l.win.len() > 0 || l.numReturned > 0
		bad(l.inRing || l == q.lanes.tail || !sure || !q.lanes.ready(l) || l.asleep, "lane %v has something to give and no turn: %+v, durable to %d", l.place, *l, q.lanes.durableTail)
		bad(len(l.deleted) == 0 && !l.paging, "lane %v is being paged", l.place)
		for _, s := range l.unrecorded {
			_, le := q.leases.find(s)
			bad(le != nil && !le.recorded, "lane %v waits for the mark of %d", l.place, s)
		}
		holes := 0
		for i := l.win.head; i < len(l.win.buf); i++ {
			e := &l.win.buf[i]
			if e.rec == nil {
				holes++
			}
			bad(e.rec == nil || !q.leases.has(e.seq), "lane %v: %d is in the window and leased", l.place, e.seq)
			bad(i == l.win.head || l.win.buf[i-1].seq < e.seq, "lane %v: its window is out of order", l.place)
		}
		bad(holes == l.win.holes, "lane %v: its window has %d holes, counted are %d", l.place, holes, l.win.holes)
	}
	for _, l := range q.lanes.ring {
		bad(slices.Contains(lanes, l), "lane %v is in the ring and not there", l.place)
	}
	return append(append(errs, q.auditViews()...), q.auditGroups(lanes)...)
}

// auditGroups checks who has groups to themselves.
func (q *queue) auditGroups(lanes []*lane) (errs []error) {
	bad := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	g := q.dispatch.sticky
	if g == nil {
		for _, l := range lanes {
			bad(!l.inStickyRing && l.holder == nil, "lane %v: its group is somebody's, and there is nobody", l.place)
		}
		return errs
	}
	turns, held := 0, 0
	for _, l := range lanes {
		ring := g.free
		if c := l.holder; c != nil {
			_, in := g.consumers[c]
			_, has := c.held[l]
			bad(in && has, "lane %v: its holder is there: %v, and knows of it: %v", l.place, in, has)
			bad(g.idle[l.place] == nil, "lane %v: its group is remembered twice", l.place)
			ring = c.ring
			held++
		}
		bad(slices.Contains(ring, l) == l.inStickyRing, "lane %v: has a turn %v", l.place, l.inStickyRing)
		sure := l.atTail || l.win.len() > 0 || l.numReturned > 0
		bad(l.inStickyRing || l == q.lanes.tail || !sure || !q.lanes.ready(l), "lane %v has something to give a consumer and no turn", l.place)
		if l.inStickyRing {
			turns++
		}
	}
	inRings := len(g.free)
	for c := range g.consumers {
		inRings += len(c.ring)
		held -= len(c.held)
		bad(c.waiter == nil || c.waiter.list == &q.dispatch.waiters.sticky && !c.waiter.woken, "a consumer waits elsewhere")
	}
	bad(turns == g.scheduled && turns == inRings, "%d lanes have turns, counted are %d, and in rings %d", turns, g.scheduled, inRings)
	bad(held == 0, "consumers hold %d lanes less than there are", held)
	bad(g.order.Len() == len(g.idle) && len(g.idle) <= maxIdleGroups, "%d groups are remembered in order, %d by place", g.order.Len(), len(g.idle))
	return errs
}

// Groups counts the groups that the loaded queues know consumers of.
func Groups(e *Engine) int {
	e.queues.mu.RLock()
	defer e.queues.mu.RUnlock()
	n := 0
	for _, q := range e.queues.byName {
		q.mu.Lock()
		if q.dispatch.sticky != nil {
			n += len(q.dispatch.sticky.idle)
			for c := range q.dispatch.sticky.consumers {
				n += len(c.held)
			}
		}
		q.mu.Unlock()
	}
	return n
}

// auditViews checks what views know against what is there.
func (q *queue) auditViews() (errs []error) {
	bad := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	n := 0
	for w := q.dispatch.waiters.plain.first; w != nil; w = w.next {
		n++
		bad(!w.woken, "a waiter that was woken is in the list")
	}
	bad(n == q.dispatch.waiters.plain.n, "%d wait, counted are %d", n, q.dispatch.waiters.plain.n)
	c := &q.dispatch.waiters.wakeups
	bad(c.waiters+c.reserved+c.withSelector+c.deferred+c.deferredGroups == 0, "waiters were woken and have not looked: %+v", *c)
	bad(q.dispatch.selectors.scans == 0 && q.dispatch.selectors.deleted == nil, "%d pages are being judged", q.dispatch.selectors.scans)
	for s, cursors := range q.dispatch.selectors.matches {
		for _, v := range cursors {
			bad(q.dispatch.selectors.cursors[v.sel.Text()] == v, "%d matches %q, which is forgotten", s, v.sel.Text())
		}
		// Known by its lease or still to be received: never gone.
		bad(len(cursors) > 0, "%d is kept as a match of nothing", s)
	}
	for text, v := range q.dispatch.selectors.cursors {
		bad(v.sel.Text() == text, "the view of %q is found by %q", v.sel.Text(), text)
		for w := v.waiters.first; w != nil; w = w.next {
			bad(!w.woken && w.list == &v.waiters, "a waiter for %q is in a wrong list", text)
		}
		if !v.started {
			continue
		}
		for i, cl := range v.ring {
			bad(cl.inRing && !slices.Contains(v.ring[:i], cl), "%q has a lane twice in its ring", text)
		}
		for l, cl := range v.lanes {
			bad(q.lanes.get(l.place) == l, "%q knows a lane that is not there", text)
			bad(!cl.paging && cl.l == l, "%q: lane %v is being paged", text, l.place)
			bad(cl.inRing || !cl.behind && (q.lanes.fifo() || len(cl.ready)+len(cl.poison) == 0), "%q: lane %v has something to give and no turn", text, l.place)
		}
		for s, i := range q.leases.bySeq.each() {
			le := &q.leases.slab[i]
			cl := v.lanes[le.lane]
			if le.lane == nil {
				cl = v.due
			}
			if q.lanes.fifo() || le.status != leaseReturned || !slices.Contains(q.dispatch.selectors.matches[s], v) {
				continue
			}
			bad(cl != nil && (slices.Contains(cl.ready, posOf(le)) || slices.Contains(cl.poison, posOf(le))), "%q: %d came back and is not known to be ready", text, s)
		}
	}
	return errs
}

// Views counts the selectors that the loaded queues know.
func Views(e *Engine) int {
	e.queues.mu.RLock()
	defer e.queues.mu.RUnlock()
	n := 0
	for _, q := range e.queues.byName {
		q.mu.Lock()
		n += len(q.dispatch.selectors.cursors)
		q.mu.Unlock()
	}
	return n
}
