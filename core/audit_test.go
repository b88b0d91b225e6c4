package core

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// LockQueue blocks all operations on an existing queue until the returned unlock function is called.
func LockQueue(e *Engine, name string) (unlock func()) {
	q, _ := e.acquire(name)
	q.mu.Lock()
	return func() {
		q.mu.Unlock()
		q.unref()
	}
}

// SetMaxReturned limits how many messages awaiting redelivery each lane keeps in memory. Call it before using the
// engine.
func SetMaxReturned(e *Engine, n int) { e.budget.ReturnedMax.Store(int64(n)) }

// SetMaxLanes sets the number of lanes above which a queue pages out its message groups. Call it before using the engine.
func SetMaxLanes(e *Engine, n int) { e.budget.MaxLanes.Store(int64(n)) }

// LanesInMemory returns the number of a queue's groups that are in memory.
func LanesInMemory(e *Engine, name string) (n int) {
	if q := e.queues.get(name); q != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		n = len(q.lanes.ByPlace)
	}
	return n
}

// Trim evicts idle queues from memory.
func Trim(e *Engine) {
	for range evictAfter {
		e.evictIdle()
	}
}

// Dormant reports whether a queue is loaded and dormant.
func Dormant(e *Engine, name string) bool {
	q := e.queues.get(name)
	if q == nil {
		return false
	}
	q.mu.lockAsIs()
	defer q.mu.Unlock()
	return q.isDormantLocked()
}

// LowerLoadedLimit makes the next queue that is loaded exceed the limit on loaded queues.
func LowerLoadedLimit(e *Engine) {
	e.queues.mu.Lock()
	defer e.queues.mu.Unlock()
	e.queues.limit = 0
}

// HoldDeadLetters makes the large dead letters of an existing queue wait, as they do while another queue of the same user
// moves its own. They continue when the returned function is called.
func HoldDeadLetters(e *Engine, name string) (release func()) {
	q, _ := e.acquire(name)
	defer q.unref()
	return e.pacer.rewrites.Take(q.lanes.Usage.Payer.User, nil)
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
	if !reflect.ValueOf(e.budget.NoDelays).IsZero() {
		errs = append(errs, fmt.Errorf("the shared empty delayed lane was modified: %+v", e.budget.NoDelays))
	}
	sources := make(map[*queue]int32) // a loaded queue holds a reference to its history
	for _, q := range e.queues.byName {
		if w := q.history.Load(); w != nil {
			sources[w.to]++
		}
	}
	kept := int64(0)
	for name, q := range e.queues.byName {
		q.mu.Lock()
		if n := q.refs.Load() - q.longPolls.Load() - sources[q]; n != 0 {
			errs = append(errs, fmt.Errorf("queue %q: %d references are left", name, n))
		}
		if !q.deleted && q.loaded {
			for _, err := range q.audit() {
				errs = append(errs, fmt.Errorf("queue %q: %w", name, err))
			}
		}
		if q.memory == nil {
			kept += int64(q.lanes.Due.Window.HeldBytes() + q.lanes.Tail.Window.HeldBytes() + q.lanes.Tail.Recent.HeldBytes())
		}
		for _, l := range q.lanes.ByPlace {
			kept += int64(l.Window.HeldBytes() + l.Recent.HeldBytes())
		}
		for _, v := range q.dispatch.Selectors.Cursors {
			if v.Started {
				kept += int64(v.Due.Window.HeldBytes())
			}
			for _, cl := range v.Lanes {
				kept += int64(cl.Window.HeldBytes())
			}
		}
		q.mu.Unlock()
	}
	errs = append(errs, e.auditHistories())
	if n := e.budget.Cache.Used(); n != kept {
		errs = append(errs, fmt.Errorf("the lanes cache %d bytes of messages, but the memory budget counts %d", kept, n))
	}
	if limit := e.budget.Cache.Limit(); kept > limit {
		errs = append(errs, fmt.Errorf("the lanes cache %d bytes of messages, but the limit is %d", kept, limit))
	}
	return errors.Join(errs...)
}

// auditHistories compares the table of histories with the store.
func (e *Engine) auditHistories() error {
	stored := make(map[string]int64)
	total := int64(0)
	err := e.store.Names(settings.HistoryPrefix, "", func(name string, qid QID) bool {
		if e.histories.isHistory(name) {
			st, _ := record.ReadQueueState(e.store, qid)
			stored[strings.TrimPrefix(name, settings.HistoryPrefix)] = st.StoredBytes()
			total += st.StoredBytes()
		}
		return true
	})
	t := &e.histories
	t.mu.Lock()
	defer t.mu.Unlock()
	if !maps.Equal(t.bytes, stored) || t.total.Load() != total {
		return fmt.Errorf("the histories are counted as %v, %d bytes in all, but the store has %v", t.bytes, t.total.Load(), stored)
	}
	return err
}

func (q *queue) audit() (errs []error) {
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	all := []*lanes.Lane{q.lanes.Tail}
	for p, l := range q.lanes.ByPlace {
		check(l.Place == p, "lane %v is indexed under %v", l.Place, p)
		check(l.Count > 0 || l.InRing || l.Asleep || q.lanes.IndexFrom() != 0 && l.Pos == 0, "lane %v is empty and stays in memory", p)
		all = append(all, l)
	}
	returned := make(map[*lanes.Lane]int)
	blocking := make(map[*lanes.Lane][]Seq)
	inFlight, hidden, buckets := 0, 0, 0
	for s, i := range q.leases.BySeq.Each() {
		le := &q.leases.Slab[i]
		check(le.Seq == s, "slab entry %d for sequence %d holds sequence %d", i, s, le.Seq)
		check(le.Lane == q.lanes.Get(le.Place), "lease %d points to an unknown lane", s)
		check(!le.Decided, "lease %d still has its decided flag set", s)
		check(le.Status != lanes.LeaseDead && le.Status != lanes.LeaseDeleting && le.Status != lanes.LeaseFree, "lease %d is left with status %d", s, le.Status)
		check(le.Recorded || le.Session != nil || slices.Contains(le.Lane.Unrecorded, s), "lease %d has no delivery record or owner and does not hold back the cursor", s)
		switch le.Status {
		case lanes.LeaseInFlight:
			inFlight++
			check((le.Session == nil) == (le.Bucket != nil), "lease %d has owner %v and deadline %d, want exactly one of the two", s, le.Session, le.Deadline)
		case lanes.LeaseHidden:
			hidden++
			check(le.Bucket != nil, "lease %d is hidden without a deadline", s)
		case lanes.LeaseReturned:
			returned[le.Lane]++
			check(le.Bucket == nil && le.Session == nil, "returned lease %d still has a deadline or owner", s)
			if le.Lane != nil {
				check(slices.Contains(le.Lane.Returned, s), "lease %d is missing from the returned heap", s)
			} else {
				check(slices.Contains(q.lanes.Due.Returned, s), "lease %d is missing from the returned heap", s)
			}
		}
		if q.lanes.FIFO() && le.Lane != nil && (le.Status == lanes.LeaseInFlight || le.Status == lanes.LeaseHidden) {
			blocking[le.Lane] = append(blocking[le.Lane], s)
		}
	}
	for _, b := range q.leases.Buckets {
		buckets += b.Len
	}
	check(inFlight == q.leases.InFlight && hidden == q.leases.Hidden, "%d in flight and %d hidden, but the counters are %d and %d", inFlight, hidden, q.leases.InFlight, q.leases.Hidden)
	check(q.leases.Dead == 0 && q.leases.DeadBytes == 0, "%d dead letters with %d bytes are still counted", q.leases.Dead, q.leases.DeadBytes)
	check(returned[nil] == q.lanes.Due.NumReturned, "delayed lane: %d returned messages, but the counter is %d", returned[nil], q.lanes.Due.NumReturned)
	for _, l := range all {
		check(returned[l] == l.NumReturned, "lane %v: %d returned messages, but the counter is %d", l.Place, returned[l], l.NumReturned)
		slices.Sort(blocking[l])
		check(slices.Equal(blocking[l], l.InFlight), "lane %v: blocked by %v, but inFlight is %v", l.Place, blocking[l], l.InFlight)
		check(slices.Contains(q.lanes.Ring, l) == l.InRing, "lane %v: inRing=%v disagrees with the ring", l.Place, l.InRing)
		sure := (l.AtTail || l.Window.Len() > 0 || l.NumReturned > 0) && l.Head.Seq < q.lanes.PagedFrom()
		check(l.InRing || l == q.lanes.Tail || !sure || !q.lanes.Ready(l) || l.Asleep, "ready lane %v is not in the ring: %+v, durable tail %d", l.Place, *l, q.lanes.DurableTail)
		check(len(l.Deleted) == 0 && !l.Paging, "lane %v is being paged", l.Place)
		for _, s := range l.Unrecorded {
			_, le := q.leases.Find(s)
			check(le != nil && !le.Recorded, "lane %v: stale unrecorded entry %d", l.Place, s)
		}
		holes := 0
		for i := l.Window.Head; i < len(l.Window.Buf); i++ {
			e := &l.Window.Buf[i]
			if e.Record == nil {
				holes++
			}
			check(e.Record == nil || !q.leases.Has(e.Seq), "lane %v: %d is in the window and leased", l.Place, e.Seq)
			check(i == l.Window.Head || l.Window.Buf[i-1].Seq < e.Seq, "lane %v: its window is out of order", l.Place)
		}
		check(holes == l.Window.Holes, "lane %v: window has %d holes, but the counter is %d", l.Place, holes, l.Window.Holes)
	}
	for _, l := range q.lanes.Ring {
		check(slices.Contains(all, l) || q.lanes.IsPlaceholder(l), "unknown lane %v is in the ring", l.Place)
	}
	return slices.Concat(errs, q.auditSelectors(), q.auditGroups(all), q.auditLaneIndex())
}

// auditLaneIndex checks that the stored lane index agrees with the lanes, and that every group can be found.
func (q *queue) auditLaneIndex() (errs []error) {
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	store, qid := q.engine.store, q.journal.QID()
	state, err := record.ReadQueueState(store, qid)
	want := map[record.LaneKey]bool{}
	err = errors.Join(err, store.Lanes(qid, Place{}, func(p Place, value []byte) bool {
		st, err := record.DecodeLane(value)
		var first record.Head
		if st.Head.Seq != 0 {
			first, err = record.FirstMessage(store, Ref{QID: qid, Place: p})
		}
		check(err == nil, "lane %v: %v", p, err)
		check(st.Head == first || !st.Head.Current() && st.Head.Seq <= first.Seq, "lane %v has the head %v, but starts with %v", p, st.Head, first)
		check(st.Head.Seq >= state.IndexFrom, "lane %v has the head %v, but the index starts at %d", p, st.Head, state.IndexFrom)
		check(q.lanes.Get(p) != nil || st.Head.Current() && st.Head.Seq >= q.lanes.PagedFrom(),
			"lane %v with the head %v is not in memory, and the paged groups start at %d", p, st.Head, q.lanes.PagedFrom())
		for order := range record.StaleHeads + 1 {
			if n := st.Head.Key(order); n != 0 {
				want[record.LaneKey{Order: order, N: n, Group: p.N}] = true
			}
		}
		return true
	}))
	for order := range record.StaleHeads + 1 {
		err = errors.Join(err, record.WalkLaneIndex(store, qid, record.LaneKey{Order: order}, math.MaxUint64, func(k record.LaneKey, _ uint32) bool {
			check(want[k], "index entry %v belongs to no lane", k)
			delete(want, k)
			return true
		}))
	}
	check(err == nil && len(want) == 0, "index entries %v are missing: %v", want, err)
	return errs
}

// auditGroups checks the assignment of message groups to sticky consumers.
func (q *queue) auditGroups(all []*lanes.Lane) (errs []error) {
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	g, held := q.dispatch.Sticky, 0
	for _, l := range all {
		sure := (l.AtTail || l.Window.Len() > 0 || l.NumReturned > 0) && l.Head.Seq < q.lanes.PagedFrom()
		check(l.Slot.Listed() || l == q.lanes.Tail || !sure || !q.lanes.Ready(l) || l.Asleep, "ready lane %v is not in the index", l.Place)
		if c := l.Holder; g == nil {
			check(c == nil, "lane %v is assigned, but there are no sticky consumers", l.Place)
		} else if c != nil {
			_, in := g.Consumers[c]
			_, has := c.Held[l]
			check(in && has, "lane %v: holder registered=%v, holder lists the lane=%v", l.Place, in, has)
			check(g.Idle[l.Place.N] == nil, "lane %v: group is both held and idle", l.Place)
			held++
		}
	}
	if g == nil {
		return errs
	}
	for c := range g.Consumers {
		held -= len(c.Held)
		check(c.Waiter == nil || c.Waiter.Parked && !c.Waiter.Woken, "a sticky consumer's waiter is not waiting")
	}
	check(held == 0, "%d assigned lanes are not listed by their consumers", held)
	check(g.Order.Len() == len(g.Idle) && len(g.Idle) <= lanes.MaxIdleGroups, "idle groups: %d in the list, %d in the map", g.Order.Len(), len(g.Idle))
	return errs
}

// Groups counts the message groups that are assigned to a consumer, across all loaded queues.
func Groups(e *Engine) int {
	e.queues.mu.RLock()
	defer e.queues.mu.RUnlock()
	n := 0
	for _, q := range e.queues.byName {
		q.mu.Lock()
		if q.dispatch.Sticky != nil {
			n += len(q.dispatch.Sticky.Idle)
			for c := range q.dispatch.Sticky.Consumers {
				n += len(c.Held)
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
	for w := q.dispatch.Waiters.Plain.First; w != nil; w = w.Next {
		n++
		check(!w.Woken, "a waiter that was woken is in the list")
	}
	check(n == q.dispatch.Waiters.Plain.Len, "%d waiters, but the counter is %d", n, q.dispatch.Waiters.Plain.Len)
	c := &q.dispatch.Waiters.Wakeups
	check(c.Waiters+c.Reserved+c.WithSelector+c.Withheld+c.WithheldGroups == 0, "wake-ups are still pending: %+v", *c)
	check(q.dispatch.Selectors.Scans == 0 && q.dispatch.Selectors.Deleted == nil, "%d selector scans are still running", q.dispatch.Selectors.Scans)
	for s, cursors := range q.dispatch.Selectors.Matches {
		for _, v := range cursors {
			check(q.dispatch.Selectors.Cursors[v.Selector.Text()] == v, "message %d matches evicted selector %q", s, v.Selector.Text())
		}
		// When no selector matches a message any more, the message's entry must be deleted, not left empty.
		check(len(cursors) > 0, "message %d has an empty match list", s)
	}
	for text, v := range q.dispatch.Selectors.Cursors {
		check(v.Selector.Text() == text, "the cursor for %q is indexed under %q", v.Selector.Text(), text)
		for w := v.Waiters.First; w != nil; w = w.Next {
			check(!w.Woken && w.List == &v.Waiters, "a waiter for %q is in a wrong list", text)
		}
		if !v.Started {
			continue
		}
		for l, cl := range v.Lanes {
			if q.lanes.IsPlaceholder(l) {
				continue
			}
			check(q.lanes.Get(l.Place) == l, "%q references an unknown lane", text)
			check(!cl.Paging && cl.Lane == l, "%q: lane %v is being paged", text, l.Place)
			check(cl.Slot.Listed() || l == q.lanes.Tail || !cl.Behind && (q.lanes.FIFO() || len(cl.Ready)+len(cl.Poison) == 0), "%q: ready lane %v is not in the index", text, l.Place)
		}
		for s, i := range q.leases.BySeq.Each() {
			le := &q.leases.Slab[i]
			cl := v.Lanes[le.Lane]
			if le.Lane == nil {
				cl = v.Due
			}
			if q.lanes.FIFO() || le.Status != lanes.LeaseReturned || !slices.Contains(q.dispatch.Selectors.Matches[s], v) {
				continue
			}
			listed := false
			if cl != nil {
				for _, m := range slices.Concat(cl.Ready, cl.Poison) {
					listed = listed || m.Position == lanes.PositionOf(le)
				}
			}
			check(listed, "%q: returned message %d is not listed as ready", text, s)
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
		n += len(q.dispatch.Selectors.Cursors)
		q.mu.Unlock()
	}
	return n
}

// CachedBytes returns the size of the messages that durable queues have cached.
func (e *Engine) CachedBytes() int64 { return e.budget.Cache.Used() }

// QueuesOf returns the number of queues that a session refers to.
func QueuesOf(o *Owner) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.leases)
}

// DropCache evicts all cached messages of a queue.
func DropCache(e *Engine, name string) {
	_ = e.withQueue(name, func(q *queue) error {
		q.resetLocked()
		return q.loadLocked()
	})
}

// Broadcasts returns the number of unfinished broadcasts.
func Broadcasts(e *Engine) int { return int(e.broadcasts.count.Load()) }

// BroadcastMemory counts what the unfinished broadcasts keep in memory.
func BroadcastMemory(e *Engine) (messages, targets int) {
	e.broadcasts.mu.Lock()
	defer e.broadcasts.mu.Unlock()
	for _, b := range e.broadcasts.pending {
		if b.content != nil || b.Message != nil {
			messages++
		}
		targets += len(b.Targets)
	}
	return messages, targets
}

// AlwaysBroadcast makes e use a broadcast even for one offline queue. Call it before using the engine.
func AlwaysBroadcast(e *Engine) { e.broadcasts.maxDirect = 0 }

// HoldAdmission makes operations wait just before they commit.
func HoldAdmission(e *Engine) (resume func()) {
	e.seq.Admit(2 * commit.TargetBatchBytes)
	return func() { e.seq.ReleaseAdmission(2 * commit.TargetBatchBytes) }
}

// Overdraw charges the payer of a queue for far more leases than the node allows.
func Overdraw(e *Engine, name string) {
	other := lanes.Set{Budget: &e.budget, Leases: &lanes.LeaseTable{InSessions: -1 << 20}}
	other.Usage.Payer = e.queues.get(name).lanes.Usage.Payer
	other.CountLeases()
}
