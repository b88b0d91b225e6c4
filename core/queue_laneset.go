package core

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// laneSet holds the lanes of one queue and finds the next deliverable message in each. It does no I/O: when
// the message is not in memory, it returns needPage.
type laneSet struct {
	cfg    *settings.QueueConfig
	leases *leaseTable
	budget *memoryBudget
	share  queueShare
	timer  queueTimer

	tail           *lane                // messages without a group, priority or delay
	due            *delayedLane         // may be memoryBudget.noDelays; add messages only through addDelayed
	byPlace        map[Place]*lane      // group and priority lanes
	ring           []*lane              // lanes that may have a ready message, in round-robin order
	sleeping       minHeap[delayedHead] // FIFO lanes whose first message is waiting out the queue's delay
	durableTail    Seq                  // newest durable message; later ones are invisible to receives
	lastWasDelayed bool                 // the last message taken came from the delayed lane
	closed         bool                 // the queue was deleted or evicted

	// unattended marks which messages with a time to live of zero (TTLImmediate) have expired: those with this Seq or a
	// lower one. Such a message expires unless a consumer is ready for it. So whenever the queue finds that no consumer
	// is ready, it advances unattended to its newest durable message.
	unattended Seq
}

// queueTimer is the interface through which the parts of a queue, such as its laneSet, set the queue's timer.
type queueTimer interface {
	armLocked()
	scheduleExpiryNowLocked()
}

// reset discards all lanes and leases and restarts from the cursors in st.
func (ls *laneSet) reset(st *record.QueueState) {
	if ls.tail != nil {
		ls.release()
	}
	*ls.leases = newLeaseTable()
	ls.tail = ls.newLane(Place{}, record.Lane{Cursor: st.Cursor})
	ls.due = &ls.budget.noDelays
	if ls.cfg.Kind != settings.KindMemory {
		ls.due = ls.newDelayedLane(st)
	}
	ls.byPlace, ls.ring, ls.sleeping = nil, nil, nil
}

// newDelayedLane returns a delayed lane that has no cached messages and starts reading at the cursor in st.
func (ls *laneSet) newDelayedLane(st *record.QueueState) *delayedLane {
	return &delayedLane{
		cursor: position{st.DueCursor, st.DueSeq}, count: st.Delayed,
		win: window{budget: &ls.budget.windowBytes}, due: st.DueCursor, seq: st.DueSeq, unread: st.Delayed > 0,
	}
}

// addDelayed registers a delayed message that was published in commit batch n.
func (ls *laneSet) addDelayed(n, due uint64) {
	if ls.due == &ls.budget.noDelays {
		ls.due = ls.newDelayedLane(&record.QueueState{})
	}
	ls.due.add(n, due)
}

// release empties the message caches of all lanes. It gives back to the node's memory budget everything that the queue
// had used for those caches, its message groups and its leases.
func (ls *laneSet) release() {
	ls.countGroups(0)
	ls.releaseLeases()
	if ls.due != &ls.budget.noDelays {
		ls.due.win.reset()
	}
	for _, l := range ls.all() {
		l.win.reset()
		l.recent.reset()
	}
}

// findResult is the outcome of a search for the next message.
type findResult uint8

const (
	foundNone findResult = iota
	foundOne
	needPage // the caller must read from storage and retry
	noCredit
)

// candidate is the message chosen for the next delivery. It stays in its lane until dispatcher.take removes it.
type candidate struct {
	l     *lane       // nil for the delayed lane
	index int32       // lease index, or -1 if the message has no lease
	e     entry       // the message itself; set only if it has no lease
	cl    *cursorLane // the selector cursor's state for the lane; nil without a selector
}

// poisonThreshold is the receive count above which a message is suspected of being unprocessable ("poison"). To keep
// the queue moving, later messages may overtake a poison message.
const poisonThreshold = 3

// all returns the tail lane followed by the other lanes in no particular order.
func (ls *laneSet) all() []*lane { return slices.AppendSeq([]*lane{ls.tail}, maps.Values(ls.byPlace)) }

// multiLane reports whether the queue has group or priority lanes.
func (ls *laneSet) multiLane() bool { return len(ls.byPlace) > 0 }

func (ls *laneSet) fifo() bool { return ls.cfg.Kind == settings.KindFIFO }

// get returns the lane at p, or nil if there is none. It also returns nil for the delayed lane, which is kept in
// ls.due.
func (ls *laneSet) get(p Place) *lane {
	switch p.Kind {
	case PlaceTail:
		return ls.tail
	case PlaceDelayed:
		return nil
	}
	return ls.byPlace[p]
}

// contains reports whether l still belongs to the queue. Callers check this after reading from storage without the
// queue lock, because the queue may have been purged, deleted or evicted in the meantime.
func (ls *laneSet) contains(l *lane) bool { return !ls.closed && ls.get(l.place) == l }

// newLane returns a lane that has no cached messages and starts reading at st.Cursor.
func (ls *laneSet) newLane(p Place, st record.Lane) *lane {
	w := window{budget: &ls.budget.windowBytes}
	if ls.cfg.Kind == settings.KindMemory {
		// A memory queue's messages count toward the memory of its session, not toward the node's message cache.
		w.budget = nil
	}
	return &lane{
		unbounded: ls.cfg.Kind == settings.KindMemory,
		place:     p, pos: st.Cursor, next: st.Cursor, count: st.Count,
		newest: ls.durableTail, gapEnd: ls.durableTail, win: w, recent: w,
	}
}

// ready reports whether a lane may have a deliverable message, including one not yet read from storage.
func (ls *laneSet) ready(l *lane) bool {
	s, ok := ls.head(l)
	if !ok {
		return false
	}
	return !ls.fifo() || len(l.inFlight) == 0 || s < l.inFlight[0]
}

// head returns the sequence number of the lane's next message. If the message is not in memory, the result is the
// number at which the next storage read starts. The boolean is false if the lane has nothing to deliver.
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

// available reports whether any lane may have a deliverable message.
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

// hasUngrouped reports whether the tail lane or the delayed lane may have a deliverable message.
func (ls *laneSet) hasUngrouped() bool {
	_, ok := ls.head(ls.tail)
	return ok || ls.due.available()
}

// estimateReady estimates the number of ready messages, or of ready groups on a FIFO queue.
func (ls *laneSet) estimateReady() int {
	const maxLanes = 16 // examine only this many lanes, and assume one message in each of the rest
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

// nextInLane returns the lane's oldest ready message, whether it was requeued or has never been received.
//
// A requeued message is usually older than all unreceived ones. The exception comes from selectors: a receive can skip
// older messages to take a newer one, which may then be requeued.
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

// nextDueFresh returns the next message whose delay has ended and that has never been received.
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

// isPoison reports whether a message has been redelivered so often that later messages may overtake it.
func (ls *laneSet) isPoison(c *candidate) bool {
	return c.index >= 0 && ls.cfg.Kind == settings.KindStandard && !ls.cfg.InOrder && ls.leases.slab[c.index].receives > poisonThreshold
}

// firstByPriority moves the highest-priority lane to the front of the ring. A linear search is enough, because there
// are only ten priorities.
func (ls *laneSet) firstByPriority() {
	for i, l := range ls.ring {
		if l.place.N < ls.ring[0].place.N {
			ls.ring[0], ls.ring[i] = l, ls.ring[0]
		}
	}
}

// blocked reports whether a FIFO lane must wait before it delivers message c. A lane waits if an earlier message is in
// flight, or if the queue's delivery delay has not ended for c. If the delay is the reason, blocked also schedules a
// wakeup for the end of the delay.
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

// blockGroup keeps the later messages of a FIFO group from being delivered while le's message is leased. It does
// nothing on other kinds of queue.
func (ls *laneSet) blockGroup(le *lease) {
	if ls.fifo() && le.lane != nil {
		le.lane.block(le.seq)
	}
}

// sleep suspends l until its first message becomes ready at the given time.
func (ls *laneSet) sleep(l *lane, head Seq, at int64) {
	if !l.asleep {
		l.asleep = true
		ls.sleeping.push(delayedHead{at: at, seq: head, l: l}, delayedHead.before)
	}
}

// takeHead removes c, the message chosen for delivery, from the front of its lane.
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

// takeAt removes c, the message chosen for delivery, from position p. The position may be anywhere in the lane.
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

// unreturn is called when a returned message stops waiting for redelivery. It decrements numReturned in lane l, or in
// the delayed lane if l is nil.
//
// The message's entry stays in the lane's heap, and is skipped when it reaches the top.
func (ls *laneSet) unreturn(l *lane) {
	if l != nil {
		l.numReturned--
	} else {
		ls.due.numReturned--
	}
}
