package core

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/message"
)

// laneSet holds the lanes of one queue and finds the next deliverable message in each. It does no I/O: when
// the message is not in memory, it tells the caller to read a page.
type laneSet struct {
	cfg    *QueueConfig
	leases *leaseTable
	budget *memoryBudget
	timer  queueTimer

	tail           *lane // messages without a group, priority or delay
	due            *delayedLane
	byPlace        map[Place]*lane      // group and priority lanes
	ring           []*lane              // lanes that may have a ready message, in round-robin order
	sleeping       minHeap[delayedHead] // FIFO lanes whose head is delayed
	durableTail    Seq                  // newest durable message; later ones are invisible to receives
	lastWasDelayed bool                 // the last message taken came from the delayed lane
	closed         bool                 // the queue was deleted or evicted
}

// queueTimer lets components schedule work on their queue's timer.
type queueTimer interface {
	armLocked()
	scheduleExpiryNowLocked()
}

// memoryBudget accounts for the messages that all queues of a node keep in memory.
type memoryBudget struct {
	windowMax   int64
	windowBytes atomic.Int64 // cached by stored queues
	memoryBytes atomic.Int64 // held by memory queues
	returnedMax atomic.Int64 // returned messages per lane before they spill to storage
}

// hasCapacity reports whether more messages may be cached.
func (b *memoryBudget) hasCapacity() bool { return b.windowBytes.Load() < b.windowMax }

// reset discards all lanes and leases and restarts from the cursors in st.
func (ls *laneSet) reset(st *QueueState) {
	if ls.tail != nil {
		ls.release()
	}
	*ls.leases = newLeaseTable()
	ls.tail = ls.newLane(Place{}, laneState{Cursor: st.Cursor})
	ls.due = &delayedLane{
		cursor: position{st.DueCursor, st.DueSeq}, count: st.Delayed,
		win: window{budget: &ls.budget.windowBytes}, due: st.DueCursor, seq: st.DueSeq, unread: st.Delayed > 0,
	}
	ls.byPlace, ls.ring, ls.sleeping = nil, nil, nil
}

// release returns the memory of all windows to the budget.
func (ls *laneSet) release() {
	ls.due.win.reset()
	for _, l := range ls.all() {
		l.win.reset()
		l.recent.reset()
	}
}

// findResult says what looking for the next message came to.
type findResult uint8

const (
	foundNone findResult = iota
	foundOne
	needPage // storage has to be read first
	noCredit
)

// candidate is the message that a receive would give next.
type candidate struct {
	l     *lane       // nil: the delayed space
	index int32       // of its lease, or -1
	e     entry       // when it has none
	cl    *cursorLane // found by a selector
}

// poisonThreshold is how often a message comes back before it takes turns.
const poisonThreshold = 3

// all returns the tail lane followed by the other lanes in no particular order.
func (ls *laneSet) all() []*lane { return slices.AppendSeq([]*lane{ls.tail}, maps.Values(ls.byPlace)) }

// multiLane tells whether messages lie in lanes of their own rather than in the
// tail lane only.
func (ls *laneSet) multiLane() bool { return len(ls.byPlace) > 0 }

func (ls *laneSet) fifo() bool { return ls.cfg.Kind == KindFIFO }

// get returns the lane of a place, nil for delayed messages.
func (ls *laneSet) get(p Place) *lane {
	switch p.Kind {
	case PlaceTail:
		return ls.tail
	case PlaceDelayed:
		return nil
	}
	return ls.byPlace[p]
}

// contains tells whether l still is a lane of q: while a page is read the queue
// may be purged, deleted or evicted.
func (ls *laneSet) contains(l *lane) bool { return !ls.closed && ls.get(l.place) == l }

// newLane returns a lane of which only storage knows what it holds.
func (ls *laneSet) newLane(p Place, st laneState) *lane {
	w := window{budget: &ls.budget.windowBytes}
	if ls.cfg.Kind == KindMemory {
		w.budget = &ls.budget.memoryBytes
	}
	return &lane{
		unbounded: ls.cfg.Kind == KindMemory,
		place:     p, pos: st.Cursor, next: st.Cursor, count: st.Count,
		newest: ls.durableTail, gapEnd: ls.durableTail, win: w, recent: w,
	}
}

// ready tells whether a receive may find a message in l. It may err towards
// yes: when only storage knows.
func (ls *laneSet) ready(l *lane) bool {
	s, ok := ls.head(l)
	if !ok {
		return false
	}
	return !ls.fifo() || len(l.inFlight) == 0 || s < l.inFlight[0]
}

// head returns the sequence of the next message of l. When only storage knows
// it, it returns where a page would start.
func (ls *laneSet) head(l *lane) (Seq, bool) {
	if le := ls.leases.firstReturned(l); le != nil {
		return le.seq, true
	}
	if l.spill != 0 {
		return l.spill, true
	}
	l.trim()
	if l.win.len() > 0 {
		s := l.win.front().seq
		return s, s <= ls.durableTail
	}
	return l.next, !l.atTail && l.next <= ls.durableTail
}

// available tells whether a receive may find something.
func (ls *laneSet) available() bool {
	if ls.due.available() {
		return true
	}
	if ls.multiLane() {
		return len(ls.ring) > 0
	}
	_, ok := ls.head(ls.tail)
	return ok
}

// hasUngrouped tells whether there may be something that is of no group.
func (ls *laneSet) hasUngrouped() bool {
	_, ok := ls.head(ls.tail)
	return ok || ls.due.available()
}

// estimateReady counts what is ready as far as memory knows: messages, or, on FIFO
// queues, groups.
func (ls *laneSet) estimateReady() int {
	const maxLanes = 16 // that are looked into
	if ls.fifo() {
		return len(ls.ring)
	}
	n := ls.due.numReturned + ls.due.win.len() + ls.tail.estimateReady(ls.durableTail)
	if ls.due.unread {
		n += pageEntries
	}
	for i, l := range ls.ring {
		if i == maxLanes {
			return n + len(ls.ring) - i
		}
		if l != ls.tail {
			n += l.estimateReady(ls.durableTail)
		}
	}
	return n
}

// nextInLane finds the next message of a lane: the first that came back, unless
// one that nobody has received lies before it. That is so where a selector has
// taken from the midst of the lane.
func (ls *laneSet) nextInLane(l *lane) (candidate, findResult) {
	le := ls.leases.firstReturned(l)
	switch {
	case le == nil && l.spill != 0:
		return candidate{l: l}, needPage
	case le == nil:
		return ls.nextInWindow(l)
	case le.seq >= l.pos:
		c, f := ls.nextInWindow(l)
		if f == foundOne && c.e.seq < le.seq || f == needPage && l.next < le.seq {
			return c, f
		}
	}
	return candidate{l: l, index: ls.leases.bySeq.get(le.seq)}, foundOne
}

func (ls *laneSet) nextInWindow(l *lane) (candidate, findResult) {
	l.trim()
	if l.win.len() > 0 {
		if e := l.win.front(); e.seq <= ls.durableTail {
			return candidate{l: l, index: -1, e: *e}, foundOne
		}
		return candidate{}, foundNone
	}
	if !l.atTail && (l.next <= ls.durableTail || l.recent.len() > 0 && l.gapEnd < l.next) {
		return candidate{l: l}, needPage
	}
	return candidate{}, foundNone
}

func (ls *laneSet) nextDue() (candidate, findResult) {
	d := ls.due
	for len(d.returned) > 0 {
		i, le := ls.leases.find(d.returned[0])
		if le != nil && le.status == leaseReturned && le.lane == nil {
			return candidate{index: i}, foundOne
		}
		d.returned.pop(cmp.Less)
	}
	return ls.nextDueFresh()
}

// nextDueFresh finds the next due message that nobody has received.
func (ls *laneSet) nextDueFresh() (candidate, findResult) {
	d := ls.due
	ls.due.trim()
	if d.win.len() > 0 {
		return candidate{index: -1, e: *d.win.front()}, foundOne
	}
	if d.unread {
		return candidate{}, needPage
	}
	return candidate{}, foundNone
}

// isPoison tells whether a candidate keeps coming back.
func (ls *laneSet) isPoison(c *candidate) bool {
	return c.index >= 0 && ls.cfg.Kind == KindStandard && !ls.cfg.InOrder && ls.leases.slab[c.index].receives > poisonThreshold
}

// firstByPriority brings the lane of the highest priority to the front. There
// are at most ten.
func (ls *laneSet) firstByPriority() {
	for i, l := range ls.ring {
		if l.place.N < ls.ring[0].place.N {
			ls.ring[0], ls.ring[i] = l, ls.ring[0]
		}
	}
}

// blocked tells whether a FIFO lane has to wait: for a message in flight before
// its head, or for the head's delay, after which it is woken.
func (ls *laneSet) blocked(l *lane, c *candidate, now int64) bool {
	if !ls.fifo() {
		return false
	}
	s := c.e.seq
	if c.index >= 0 {
		s = ls.leases.slab[c.index].seq
	}
	if len(l.inFlight) > 0 && s > l.inFlight[0] {
		return true
	}
	if delay := ls.cfg.Delay.Milliseconds(); delay > 0 && c.index < 0 {
		if at := message.EnqueuedAt(c.e.rec) + delay; at > now {
			ls.sleep(l, s, at)
			ls.timer.armLocked()
			return true
		}
	}
	return false
}

// blockGroup makes le block the later messages of its group, if the queue is FIFO.
func (ls *laneSet) blockGroup(le *lease) {
	if ls.fifo() && le.lane != nil {
		le.lane.block(le.seq)
	}
}

// sleep takes a lane aside until its head is ready.
func (ls *laneSet) sleep(l *lane, head Seq, at int64) {
	if !l.asleep {
		l.asleep = true
		ls.sleeping.push(delayedHead{at: at, seq: head, l: l}, delayedHead.before)
	}
}

// take removes a candidate from what is ready.
func (ls *laneSet) takeHead(c *candidate) {
	switch {
	case c.index >= 0 && c.l != nil:
		c.l.returned.pop(cmp.Less)
		c.l.numReturned--
	case c.index >= 0:
		ls.due.returned.pop(cmp.Less)
		ls.due.numReturned--
	case c.l != nil:
		c.l.win.pop()
		c.l.pos = c.e.seq + 1
	default:
		ls.due.win.pop()
		ls.due.cursor = position{c.e.due, c.e.seq + 1}
		ls.due.count--
	}
}

// takeAt removes the candidate at p, which need not be the head of its lane.
func (ls *laneSet) takeAt(c *candidate, p position) {
	switch {
	case c.index >= 0:
		ls.unreturn(c.l)
	case c.l != nil:
		c.l.win.remove(p)
		c.l.recent.remove(p)
		c.l.trim()
	default:
		ls.due.win.remove(p)
		ls.due.trim()
		ls.due.count--
	}
}

// unreturn counts one fewer returned message in l, or in the delayed lane if l is nil. The stale heap entry
// is skipped when it reaches the top.
func (ls *laneSet) unreturn(l *lane) {
	if l != nil {
		l.numReturned--
	} else {
		ls.due.numReturned--
	}
}
