package lanes

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Set holds the lanes of one queue and finds the next deliverable message in each. It does no I/O: when
// the message is not in memory, it returns NeedPage.
type Set struct {
	Config *settings.QueueConfig
	clock  *clock.Clock
	Leases *LeaseTable
	Budget *Budget
	Usage  QueueUsage
	Timer  Timer
	cache  queueCache

	Tail           *Lane                  // messages without a group, priority or delay
	Due            *delayedLane           // may be Budget.NoDelays; add messages only through AddDelayed
	ByPlace        map[change.Place]*Lane // group and priority lanes, except for the groups that are paged out
	paged          *pagedGroups           // nil unless the queue has many groups
	tally          *groupTally            // nil until Pager.CountAssigned needs it
	durableBatch   uint64                 // newest durable batch that has changed the queue
	Ring           []*Lane                // lanes that may have a ready message, in round-robin order
	sleeping       minHeap[delayedHead]   // FIFO lanes whose first message is waiting out the queue's delay
	DurableTail    change.Seq             // newest durable message; later ones are invisible to receives
	lastWasDelayed bool                   // the last message taken came from the delayed lane
	Closed         bool                   // the queue was deleted or evicted
	DiscardsHeld   bool                   // Config may be outdated, so it must not discard messages

	// unattended marks which messages with a time to live of zero (TTLImmediate) have expired: those with this Seq or a
	// lower one. Such a message expires unless a consumer is ready for it. So whenever the queue finds that no consumer
	// is ready, it advances unattended to its newest durable message.
	unattended change.Seq
}

// Timer lets this package set the queue's timer and start background work. Package core implements it, and documents the methods.
type Timer interface {
	ArmLocked()
	ScheduleExpiryNowLocked()
	PageOutLocked()
}

// Reset discards all lanes and leases and restarts from the cursors in st.
func (ls *Set) Reset(st *record.QueueState) {
	if ls.Tail != nil {
		ls.release()
	}
	ls.cache.shared = &ls.Budget.Cache
	*ls.Leases = NewLeaseTable()
	ls.Tail = ls.newLane(change.Place{}, record.Lane{Cursor: st.Cursor})
	ls.Due = &ls.Budget.NoDelays
	if ls.Config.Kind != settings.KindMemory {
		ls.Due = ls.newDelayedLane(st)
	}
	ls.ByPlace = nil
	ls.Ring = nil
	ls.sleeping = nil
	ls.tally = nil
	ls.resetPaged(st)
}

// newDelayedLane returns a delayed lane that has no cached messages and starts reading at the cursor in st.
func (ls *Set) newDelayedLane(st *record.QueueState) *delayedLane {
	d := &delayedLane{
		Cursor: Position{st.DueCursor, st.DueSeq},
		Count:  st.Delayed,
		Due:    st.DueCursor,
		Seq:    st.DueSeq,
		Unread: st.Delayed > 0,
	}
	d.cached = cacheItem{queue: &ls.cache, owner: d}
	d.Window.item = &d.cached
	return d
}

// Configure replaces the queue's settings, which must not be modified afterward.
func (ls *Set) Configure(cfg *settings.QueueConfig) { ls.Config = cfg }

// StartEmpty records that storage holds no messages, which saves the first page read. Call it after Reset.
func (ls *Set) StartEmpty() {
	ls.Tail.AtTail = true
	ls.Tail.Newest = ls.DurableTail
}

// MarkDurable is called when batch n is durable. It makes the messages up to s visible to receives.
func (ls *Set) MarkDurable(n uint64, s change.Seq) {
	ls.durableBatch = n
	ls.DurableTail = max(ls.DurableTail, s)
}

// Close marks the queue as deleted or evicted.
func (ls *Set) Close() { ls.Closed = true }

// AddDelayed registers a delayed message that was published in commit batch n.
func (ls *Set) AddDelayed(n, due uint64) {
	if ls.Due == &ls.Budget.NoDelays {
		ls.Due = ls.newDelayedLane(&record.QueueState{})
	}
	ls.Due.add(n, due)
}

// ClearDelayed resets the cursor and the count of the delayed lane, so that a purge does not store them. Reset must follow.
func (ls *Set) ClearDelayed() {
	ls.Due.Cursor = Position{}
	ls.Due.Count = 0
}

// release returns the memory of the queue's cached messages, message groups and leases to the node's budget.
func (ls *Set) release() {
	ls.countGroups(0)
	ls.ReleaseLeases()
	for ls.cache.oldest != nil {
		ls.cache.oldest.owner.evict()
	}
}

// FindResult is the outcome of a search for the next message.
type FindResult uint8

const (
	FoundNone FindResult = iota
	FoundOne
	NeedPage  // the caller must read from storage and retry
	NoCredit  // the receiver has no room for the message; only package core reports this
	NoLease   // likewise, for the message's lease
	Yield     // another subscriber has precedence; see Dispatcher.Standby
	OverRate  // the delivery rate holds the message back; see Dispatcher.AwaitRate
	foundHeld // the lane has ready messages, but none for this search
)

// Candidate is the message chosen for the next delivery. It stays in its lane until Dispatcher.Take removes it.
type Candidate struct {
	Lane  *Lane       // nil for the delayed lane
	Index int32       // lease index, or -1 if the message has no lease
	Entry entry       // the message itself; set only if it has no lease
	cl    *cursorLane // the selector cursor's state for the lane; nil without a selector

	tag     tag  // complete only where the search needed it
	ordered bool // the message was found by Dispatcher.nextOrdered
	inner   bool // the message may not be the first of its lane
}

// poisonThreshold is the receive count above which a message is suspected of being unprocessable ("poison"). To keep
// the queue moving, later messages may overtake a poison message.
const poisonThreshold = 3

// All returns the tail lane followed by the other lanes in no particular order.
func (ls *Set) All() []*Lane { return slices.AppendSeq([]*Lane{ls.Tail}, maps.Values(ls.ByPlace)) }

// MultiLane reports whether the queue has group or priority lanes.
func (ls *Set) MultiLane() bool { return len(ls.ByPlace) > 0 || ls.paged != nil }

// FIFO reports whether the queue is a FIFO queue.
func (ls *Set) FIFO() bool { return ls.Config.Kind == settings.KindFIFO }

// Get returns the lane at p, or nil if there is none in memory; see Pager.LoadLane. It also returns nil for the delayed
// lane, which is kept in ls.Due.
func (ls *Set) Get(p change.Place) *Lane {
	switch p.Kind {
	case change.PlaceTail:
		return ls.Tail
	case change.PlaceDelayed:
		return nil
	}
	return ls.ByPlace[p]
}

// Contains reports whether l still belongs to the queue. Callers check this after reading from storage without the
// queue lock, because the queue may have been purged, deleted or evicted in the meantime.
func (ls *Set) Contains(l *Lane) bool { return !ls.Closed && ls.Get(l.Place) == l }

// newLane returns a lane that has no cached messages and starts reading at st.Cursor.
func (ls *Set) newLane(p change.Place, st record.Lane) *Lane {
	from := max(st.Cursor, st.Head.Seq)
	l := &Lane{
		Place:       p,
		Pos:         from,
		Next:        from,
		Count:       st.Count,
		Newest:      ls.DurableTail,
		gapEnd:      ls.DurableTail,
		Head:        st.Head,
		writtenHead: st.Head,
	}
	if st.Head.Current() {
		l.uncached = uncachedHead{st.Head.Seq, TimesOfHead(st.Head)}
	}
	l.Slot.lane = l
	if ls.Config.Kind != settings.KindMemory {
		l.cached = cacheItem{queue: &ls.cache, owner: l}
		l.Window.item = &l.cached
		l.Recent.item = &l.cached
	}
	return l
}

// Ready reports whether a lane may have a deliverable message, including one not yet read from storage.
func (ls *Set) Ready(l *Lane) bool {
	s, ok := ls.head(l)
	if !ok {
		return false
	}
	return !ls.FIFO() || len(l.InFlight) == 0 || s < l.InFlight[0]
}

// head returns the sequence number of the lane's next message. If the message is not in memory, the result is the
// number at which the next storage read starts. The boolean is false if the lane has nothing to deliver.
func (ls *Set) head(l *Lane) (change.Seq, bool) {
	if le := ls.Leases.firstReturned(l); le != nil && (l.Spill == 0 || le.Seq < l.Spill) {
		return le.Seq, true
	}
	if l.Spill != 0 {
		return l.Spill, true
	}
	l.trim()
	if l.Window.Len() > 0 {
		s := l.Window.front().Seq
		return s, s <= ls.DurableTail
	}
	return l.Next, !l.AtTail && l.Next <= ls.DurableTail
}

// Available reports whether any lane may have a deliverable message.
func (ls *Set) Available() bool {
	if ls.Due.available() {
		return true
	}
	if ls.MultiLane() {
		return len(ls.Ring) > 0
	}
	_, ok := ls.head(ls.Tail)
	return ok
}

// hasUngrouped reports whether the tail lane or the delayed lane may have a deliverable message.
func (ls *Set) hasUngrouped() bool {
	_, ok := ls.head(ls.Tail)
	return ok || ls.Due.available()
}

// estimateReady estimates the number of ready messages, or of ready groups on a FIFO queue.
func (ls *Set) estimateReady() int {
	const maxLanes = 16 // examine only this many lanes, and assume one message in each of the rest
	if ls.FIFO() {
		return len(ls.Ring)
	}
	n := ls.Due.NumReturned + ls.Due.Window.Len() + ls.Tail.estimateReady(ls.DurableTail)
	if ls.Due.Unread {
		n += pageEntries
	}
	for i, l := range ls.Ring {
		if i == maxLanes {
			return n + len(ls.Ring) - i
		}
		if l != ls.Tail {
			n += l.estimateReady(ls.DurableTail)
		}
	}
	return n
}

// NextInLane returns the lane's oldest ready message, whether it was requeued or has never been received.
//
// A requeued message is usually older than all unreceived ones. The exception comes from selectors: a receive can skip
// older messages to take a newer one, which may then be requeued.
func (ls *Set) NextInLane(l *Lane) (Candidate, FindResult) {
	le := ls.Leases.firstReturned(l)
	switch {
	case l.Spill != 0 && (le == nil || le.Seq > l.Spill):
		return Candidate{Lane: l}, NeedPage
	case le == nil:
		return ls.NextInWindow(l)
	case le.Seq >= l.Pos:
		c, f := ls.NextInWindow(l)
		olderCached := f == FoundOne && c.Entry.Seq < le.Seq
		olderStored := f == NeedPage && l.Next < le.Seq
		if olderCached || olderStored {
			return c, f
		}
	}
	return Candidate{Lane: l, Index: ls.Leases.BySeq.get(le.Seq)}, FoundOne
}

// NextInWindow returns the lane's oldest durable message that has never been received.
func (ls *Set) NextInWindow(l *Lane) (Candidate, FindResult) {
	l.trim()
	if l.Window.Len() > 0 {
		if e := l.Window.front(); e.Seq <= ls.DurableTail {
			return Candidate{Lane: l, Index: -1, Entry: *e}, FoundOne
		}
		return Candidate{}, FoundNone
	}
	if l.unread(ls.DurableTail) {
		return Candidate{Lane: l}, NeedPage
	}
	return Candidate{}, FoundNone
}

// NextDue returns the next ready message of the delayed lane. Requeued messages come first.
func (ls *Set) NextDue() (Candidate, FindResult) {
	d := ls.Due
	for len(d.Returned) > 0 {
		i, le := ls.Leases.Find(d.Returned[0])
		if le != nil && le.Status == LeaseReturned && le.Lane == nil {
			return Candidate{Index: i}, FoundOne
		}
		d.Returned.pop(cmp.Less)
	}
	return ls.nextDueFresh()
}

// nextDueFresh returns the next message whose delay has ended and that has never been received.
func (ls *Set) nextDueFresh() (Candidate, FindResult) {
	d := ls.Due
	ls.Due.trim()
	if d.Window.Len() > 0 {
		return Candidate{Index: -1, Entry: *d.Window.front()}, FoundOne
	}
	if d.Unread {
		return Candidate{}, NeedPage
	}
	return Candidate{}, FoundNone
}

// isPoison reports whether a message has been redelivered so often that later messages may overtake it.
func (ls *Set) isPoison(c *Candidate) bool {
	return c.Index >= 0 && ls.poisoned(&ls.Leases.Slab[c.Index])
}

func (ls *Set) poisoned(le *Lease) bool {
	return ls.Config.Kind == settings.KindStandard && !ls.Config.InOrder && le.Receives > poisonThreshold
}

// blocked reports whether a FIFO lane must wait before it delivers message c. A lane waits if an earlier message is in
// flight, or if c is delayed.
func (ls *Set) blocked(l *Lane, c *Candidate, now int64) bool {
	if !ls.FIFO() {
		return false
	}
	s := ls.Leases.seqOf(c)
	if len(l.InFlight) > 0 && s > l.InFlight[0] {
		return true
	}
	return ls.delayed(l, c, now)
}

// delayed reports whether a FIFO queue's delivery delay has not ended for c, and if so schedules a wakeup for its end.
func (ls *Set) delayed(l *Lane, c *Candidate, now int64) bool {
	if delay := ls.Config.Delay.Milliseconds(); delay > 0 && c.Index < 0 {
		if at := message.EnqueuedAt(c.Entry.Record) + delay; at > now {
			ls.sleep(l, c.Entry.Seq, at)
			ls.Timer.ArmLocked()
			return true
		}
	}
	return false
}

// BlockGroup keeps the later messages of a FIFO group from being delivered while le's message is leased. It does
// nothing on other kinds of queue.
func (ls *Set) BlockGroup(le *Lease) {
	if ls.FIFO() && le.Lane != nil {
		le.Lane.block(le.Seq)
	}
}

// sleep suspends l until its first message becomes ready at the given time.
func (ls *Set) sleep(l *Lane, head change.Seq, at int64) {
	if !l.Asleep {
		l.Asleep = true
		l.awaitsFirstTake = false
		ls.sleeping.push(delayedHead{at: at, seq: head, l: l}, delayedHead.before)
	}
}

// takeHead removes c, the message chosen for delivery, from the front of its lane.
func (ls *Set) takeHead(c *Candidate) {
	switch {
	case c.Index >= 0 && c.Lane != nil:
		c.Lane.Returned.pop(cmp.Less)
		c.Lane.NumReturned--
	case c.Index >= 0:
		ls.Due.Returned.pop(cmp.Less)
		ls.Due.NumReturned--
	case c.Lane != nil:
		c.Lane.Window.pop()
		c.Lane.Pos = c.Entry.Seq + 1
	default:
		ls.Due.Window.pop()
		ls.Due.Cursor = Position{c.Entry.Due, c.Entry.Seq + 1}
		ls.Due.count(Position{c.Entry.Due, c.Entry.Seq}, -1)
	}
}

// positionOf returns the position of c within its lane.
func (ls *Set) positionOf(c *Candidate) Position {
	if c.Index >= 0 {
		return PositionOf(&ls.Leases.Slab[c.Index])
	}
	return Position{Due: c.Entry.Due, Seq: c.Entry.Seq}
}

// takeAt removes c, the message chosen for delivery, from anywhere in its lane.
func (ls *Set) takeAt(c *Candidate) {
	p := ls.positionOf(c)
	switch {
	case c.Index >= 0:
		ls.unreturn(c.Lane)
	case c.Lane != nil:
		c.Lane.remove(p.Seq)
		c.Lane.trim()
	default:
		ls.Due.remove(p)
		ls.Due.trim()
	}
}

// unreturn is called when a returned message stops waiting for redelivery. It decrements NumReturned in lane l, or in
// the delayed lane if l is nil.
//
// The message's entry stays in the lane's heap, and is skipped when it reaches the top.
func (ls *Set) unreturn(l *Lane) {
	if l != nil {
		l.NumReturned--
	} else {
		ls.Due.NumReturned--
	}
}
