package core

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// LockQueue blocks all operations on an existing queue until the returned unlock function is called.
func LockQueue(e *Engine, name string) (unlock func()) {
	q, _ := e.queue(name)
	q.mu.Lock()
	return q.mu.Unlock
}

// SetMaxReturned limits how many messages awaiting redelivery each lane keeps in memory. Call it before using the
// engine.
func SetMaxReturned(e *Engine, n int) { e.budget.returnedMax.Store(int64(n)) }

// Trim evicts idle queues from memory.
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

// Audit checks the in-memory invariants of every loaded queue. The engine must be idle.
func Audit(e *Engine) error {
	e.queues.mu.RLock()
	defer e.queues.mu.RUnlock()
	var errs []error
	if !reflect.ValueOf(e.budget.noDelays).IsZero() {
		errs = append(errs, fmt.Errorf("the shared empty delayed lane was modified: %+v", e.budget.noDelays))
	}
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
		errs = append(errs, fmt.Errorf("the lanes cache %d bytes of messages, but the memory budget counts %d", kept, n))
	}
	return errors.Join(errs...)
}

func (q *queue) audit() (errs []error) {
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	all := []*lane{q.lanes.tail}
	for p, l := range q.lanes.byPlace {
		check(l.place == p, "lane %v is indexed under %v", l.place, p)
		check(l.count > 0 || l.inRing || l.inStickyRing || l.asleep, "lane %v is empty and stays in memory", p)
		all = append(all, l)
	}
	returned := make(map[*lane]int)
	blocking := make(map[*lane][]Seq)
	inFlight, hidden, buckets := 0, 0, 0
	for s, i := range q.leases.bySeq.each() {
		le := &q.leases.slab[i]
		check(le.seq == s, "slab entry %d for sequence %d holds sequence %d", i, s, le.seq)
		check(le.lane == q.lanes.get(le.place), "lease %d points to an unknown lane", s)
		check(!le.decided, "lease %d still has its decided flag set", s)
		check(le.status != leaseDead && le.status != leaseDeleting && le.status != leaseFree, "lease %d is left with status %d", s, le.status)
		check(le.recorded || le.session != nil || slices.Contains(le.lane.unrecorded, s), "lease %d has no delivery record or owner and does not hold back the cursor", s)
		switch le.status {
		case leaseInFlight:
			inFlight++
			check((le.session == nil) == (le.bucket != nil), "lease %d has owner %v and deadline %d, want exactly one of the two", s, le.session, le.deadline)
		case leaseHidden:
			hidden++
			check(le.bucket != nil, "lease %d is hidden without a deadline", s)
		case leaseReturned:
			returned[le.lane]++
			check(le.bucket == nil && le.session == nil, "returned lease %d still has a deadline or owner", s)
			if le.lane != nil {
				check(slices.Contains(le.lane.returned, s), "lease %d is missing from the returned heap", s)
			} else {
				check(slices.Contains(q.lanes.due.returned, s), "lease %d is missing from the returned heap", s)
			}
		}
		if q.lanes.fifo() && le.lane != nil && (le.status == leaseInFlight || le.status == leaseHidden) {
			blocking[le.lane] = append(blocking[le.lane], s)
		}
	}
	for _, b := range q.leases.buckets {
		buckets += b.n
	}
	check(inFlight == q.leases.inFlight && hidden == q.leases.hidden, "%d in flight and %d hidden, but the counters are %d and %d", inFlight, hidden, q.leases.inFlight, q.leases.hidden)
	check(returned[nil] == q.lanes.due.numReturned, "delayed lane: %d returned messages, but the counter is %d", returned[nil], q.lanes.due.numReturned)
	for _, l := range all {
		check(returned[l] == l.numReturned, "lane %v: %d returned messages, but the counter is %d", l.place, returned[l], l.numReturned)
		slices.Sort(blocking[l])
		check(slices.Equal(blocking[l], l.inFlight), "lane %v: blocked by %v, but inFlight is %v", l.place, blocking[l], l.inFlight)
		check(slices.Contains(q.lanes.ring, l) == l.inRing, "lane %v: inRing=%v disagrees with the ring", l.place, l.inRing)
		sure := l.atTail || l.win.len() > 0 || l.numReturned > 0
		check(l.inRing || l == q.lanes.tail || !sure || !q.lanes.ready(l) || l.asleep, "ready lane %v is not in the ring: %+v, durable tail %d", l.place, *l, q.lanes.durableTail)
		check(len(l.deleted) == 0 && !l.paging, "lane %v is being paged", l.place)
		for _, s := range l.unrecorded {
			_, le := q.leases.find(s)
			check(le != nil && !le.recorded, "lane %v: stale unrecorded entry %d", l.place, s)
		}
		holes := 0
		for i := l.win.head; i < len(l.win.buf); i++ {
			e := &l.win.buf[i]
			if e.rec == nil {
				holes++
			}
			check(e.rec == nil || !q.leases.has(e.seq), "lane %v: %d is in the window and leased", l.place, e.seq)
			check(i == l.win.head || l.win.buf[i-1].seq < e.seq, "lane %v: its window is out of order", l.place)
		}
		check(holes == l.win.holes, "lane %v: window has %d holes, but the counter is %d", l.place, holes, l.win.holes)
	}
	for _, l := range q.lanes.ring {
		check(slices.Contains(all, l), "unknown lane %v is in the ring", l.place)
	}
	return append(append(errs, q.auditSelectors()...), q.auditGroups(all)...)
}

// auditGroups checks the assignment of message groups to sticky consumers.
func (q *queue) auditGroups(all []*lane) (errs []error) {
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	g := q.dispatch.sticky
	if g == nil {
		for _, l := range all {
			check(!l.inStickyRing && l.holder == nil, "lane %v is assigned, but there are no sticky consumers", l.place)
		}
		return errs
	}
	turns, held := 0, 0
	for _, l := range all {
		ring := g.free
		if c := l.holder; c != nil {
			_, in := g.consumers[c]
			_, has := c.held[l]
			check(in && has, "lane %v: holder registered=%v, holder lists the lane=%v", l.place, in, has)
			check(g.idle[l.place] == nil, "lane %v: group is both held and idle", l.place)
			ring = c.ring
			held++
		}
		check(slices.Contains(ring, l) == l.inStickyRing, "lane %v: inStickyRing=%v disagrees with the ring", l.place, l.inStickyRing)
		sure := l.atTail || l.win.len() > 0 || l.numReturned > 0
		check(l.inStickyRing || l == q.lanes.tail || !sure || !q.lanes.ready(l), "ready lane %v is not in a sticky ring", l.place)
		if l.inStickyRing {
			turns++
		}
	}
	inRings := len(g.free)
	for c := range g.consumers {
		inRings += len(c.ring)
		held -= len(c.held)
		check(c.waiter == nil || c.waiter.list == &q.dispatch.waiters.sticky && !c.waiter.woken, "a sticky consumer is in the wrong waiter list")
	}
	check(turns == g.scheduled && turns == inRings, "%d lanes are scheduled, but the counter is %d and the rings hold %d", turns, g.scheduled, inRings)
	check(held == 0, "%d assigned lanes are not listed by their consumers", held)
	check(g.order.Len() == len(g.idle) && len(g.idle) <= maxIdleGroups, "idle groups: %d in the list, %d in the map", g.order.Len(), len(g.idle))
	return errs
}

// Groups counts the message groups that are assigned to a consumer, across all loaded queues.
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

// auditSelectors checks the waiter lists and selector cursors against the queue's state.
func (q *queue) auditSelectors() (errs []error) {
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	n := 0
	for w := q.dispatch.waiters.plain.first; w != nil; w = w.next {
		n++
		check(!w.woken, "a waiter that was woken is in the list")
	}
	check(n == q.dispatch.waiters.plain.n, "%d waiters, but the counter is %d", n, q.dispatch.waiters.plain.n)
	c := &q.dispatch.waiters.wakeups
	check(c.waiters+c.reserved+c.withSelector+c.deferred+c.deferredGroups == 0, "wake-ups are still pending: %+v", *c)
	check(q.dispatch.selectors.scans == 0 && q.dispatch.selectors.deleted == nil, "%d selector scans are still running", q.dispatch.selectors.scans)
	for s, cursors := range q.dispatch.selectors.matches {
		for _, v := range cursors {
			check(q.dispatch.selectors.cursors[v.sel.Text()] == v, "message %d matches evicted selector %q", s, v.sel.Text())
		}
		// When no selector matches a message any more, the message's entry must be deleted, not left empty.
		check(len(cursors) > 0, "message %d has an empty match list", s)
	}
	for text, v := range q.dispatch.selectors.cursors {
		check(v.sel.Text() == text, "the cursor for %q is indexed under %q", v.sel.Text(), text)
		for w := v.waiters.first; w != nil; w = w.next {
			check(!w.woken && w.list == &v.waiters, "a waiter for %q is in a wrong list", text)
		}
		if !v.started {
			continue
		}
		for i, cl := range v.ring {
			check(cl.inRing && !slices.Contains(v.ring[:i], cl), "%q has a lane twice in its ring", text)
		}
		for l, cl := range v.lanes {
			check(q.lanes.get(l.place) == l, "%q references an unknown lane", text)
			check(!cl.paging && cl.l == l, "%q: lane %v is being paged", text, l.place)
			check(cl.inRing || !cl.behind && (q.lanes.fifo() || len(cl.ready)+len(cl.poison) == 0), "%q: ready lane %v is not in the ring", text, l.place)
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
			check(cl != nil && (slices.Contains(cl.ready, posOf(le)) || slices.Contains(cl.poison, posOf(le))), "%q: returned message %d is not listed as ready", text, s)
		}
	}
	return errs
}

// SelectorCursors returns how many selectors the loaded queues are tracking. A queue keeps one cursor (search position)
// per selector.
func SelectorCursors(e *Engine) int {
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
