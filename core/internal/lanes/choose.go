package lanes

import (
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// A Search holds the state of one receive while it takes messages. Set the exported fields and call Dispatcher.Begin.
// For each message, call Next, Admit, Take and Taken. Give up the Search when the queue lock is released.
type Search struct {
	Holder     *GroupHolder // nil if the receive ignores which consumer a group is assigned to
	Subscriber *Subscriber  // nil unless the receive belongs to a ranked subscriber
	// Ordered asks for the messages in send order, instead of serving the groups round-robin. A receive with a selector or
	// an exclusive subscriber, and any receive from a priority queue, is always ordered.
	Ordered bool
	// Waits means that the receive can wait for its turn. Otherwise it yields only to an exclusive subscriber, because its
	// caller would conclude that the queue is empty.
	Waits bool
	// Allowance is how many messages the queue's delivery rate lets the receive take.
	Allowance int
	Now       int64 // Unix milliseconds

	cursor      *SelectorCursor
	strict      bool  // no message may overtake a poison message
	fresh       bool  // look for a message to overtake a poison message
	skipPoison  bool  // Dispatcher.skipPoison when the search began
	wholeGroups bool  // finish a FIFO group before starting the next
	last        *Lane // lane of the last message taken

	// The receive's portion. Messages of the groups that are assigned to Holder count toward neither part.
	groups int // lanes of unassigned groups that Holder may still claim
	rest   int // other messages that the receive may still take; on a FIFO queue, groups

	rivals
}

// Begin prepares a search for the matches of cursor v, which may be nil. The limit comes from Portion.
func (dp *Dispatcher) Begin(s *Search, v *SelectorCursor, limit int) {
	s.cursor = v
	s.rest = limit
	s.skipPoison = dp.skipPoison
	dp.lanes.cache.receivedAt = s.Now
	sub := s.Subscriber
	if sub != nil {
		s.strict = sub.Exclusive || sub.InOrder
		s.Ordered = s.Ordered || sub.Exclusive
		sub.cursor = v
		sub.holder = s.Holder
		sub.seen = true
	}
	// A batch blocks each FIFO group that it has a message of. If it followed the send order across groups, one consumer
	// could block them all.
	competes := sub != nil && !sub.Exclusive && dp.Ranking.Len() > 1
	s.wholeGroups = dp.lanes.FIFO() && (sub == nil || competes)
	if s.Holder != nil {
		x := &dp.order
		if v != nil {
			x = &v.order
		}
		s.groups = max(1, (len(x.free)+len(dp.Sticky.Consumers)-1)/len(dp.Sticky.Consumers))
		if x.held[s.Holder].lower(nil) != nil {
			s.rest = max(limit, 1) // nobody would wake the consumer again for its own groups
		}
	}
}

// Next returns the next message to deliver.
//
// A message that keeps being redelivered (a poison message) could starve the messages behind it. To prevent starvation,
// deliveries alternate between the poison message and the others. That does not apply to an exclusive subscriber or one
// with InOrder. In an ordered receive, a poison message is never overtaken by its own group.
func (dp *Dispatcher) Next(s *Search) (Candidate, FindResult) {
	if v := s.cursor; v != nil {
		s.fresh = v.skipPoison && !s.strict
		if s.fresh {
			c, f := dp.nextOrdered(s)
			s.fresh = false
			if f != FoundNone {
				return c, f
			}
		}
		return dp.nextOrdered(s)
	}
	c, f := dp.nextInOrder(s)
	if f != FoundOne || s.strict || !dp.lanes.isPoison(&c) {
		return c, f
	}
	dp.skipPoison = !dp.skipPoison
	if dp.skipPoison {
		if other, f := dp.nextBehind(s, c.Lane); f != FoundNone {
			return other, f
		}
	}
	return c, f
}

// nextInOrder returns the next message to deliver, even if it is a poison message. The search must have no selector.
//
// Unless the search is ordered, requeued messages come first, then messages whose delay has ended, then new messages.
// On a standard queue with message groups, a steady supply of delayed messages could starve the groups. Such a queue
// therefore alternates between the delayed lane and the other lanes.
func (dp *Dispatcher) nextInOrder(s *Search) (Candidate, FindResult) {
	ls := dp.lanes
	standard := ls.Config.Kind == settings.KindStandard
	if standard && !ls.MultiLane() && !ls.Due.available() {
		return ls.NextInLane(ls.Tail) // the common case: there is only one order
	}
	if s.Ordered || ls.Config.Kind == settings.KindPriority {
		return dp.nextOrdered(s)
	}

	if ls.MultiLane() {
		due, f := ls.NextDue()
		if f == FoundNone {
			return dp.nextInRing(s.Now)
		}
		lanesFirst := f == FoundOne && ls.lastWasDelayed && standard
		if lanesFirst {
			if c, found := dp.nextInRing(s.Now); found != FoundNone {
				return c, found
			}
		}
		return due, f
	}

	tail, f := ls.NextInLane(ls.Tail)
	requeued := f == FoundOne && tail.Index >= 0
	spilled := f == NeedPage && ls.Tail.Spill != 0
	if requeued || spilled {
		return tail, f
	}
	if c, f := ls.NextDue(); f != FoundNone {
		return c, f
	}
	return tail, f
}

// nextBehind returns another message to deliver when lane l starts with a poison message (a message that keeps being
// redelivered). A nil l means the delayed lane.
func (dp *Dispatcher) nextBehind(s *Search, l *Lane) (Candidate, FindResult) {
	if s.Ordered {
		s.fresh = true
		defer func() { s.fresh = false }()
		return dp.nextOrdered(s)
	}
	if l != nil && dp.lanes.MultiLane() {
		return dp.lanes.NextInWindow(l)
	}
	c, f := dp.lanes.NextDue()
	if f == FoundOne && dp.lanes.isPoison(&c) {
		c, f = dp.lanes.nextDueFresh()
	}
	switch {
	case f != FoundNone:
		return c, f
	case dp.lanes.MultiLane():
		return dp.nextInRing(s.Now)
	}
	return dp.lanes.NextInWindow(dp.lanes.Tail)
}

// maxOvertakers is how many messages may overtake another in a test, so that none starves.
const maxOvertakers = 9

// Overtakers returns the cached messages that a test may deliver before the first one in the window of the tail lane,
// which must not be empty. Those that have already overtaken it have left holes, and so count toward the limit.
func (ls *Set) Overtakers() (later []Candidate) {
	w := &ls.Tail.Window
	for _, e := range w.Buf[w.Head+1 : min(w.Head+1+maxOvertakers, len(w.Buf))] {
		if e.Record != nil && e.Seq <= ls.DurableTail {
			later = append(later, Candidate{Lane: ls.Tail, Index: -1, Entry: e, inner: true})
		}
	}
	return later
}

// nextInRing returns the next message from the first lane in the ring, the round-robin list of lanes. If that lane has
// nothing to deliver, nextInRing removes it from the ring and tries the next lane.
func (dp *Dispatcher) nextInRing(now int64) (Candidate, FindResult) {
	for len(dp.lanes.Ring) > 0 {
		l := dp.lanes.Ring[0]
		c, f := dp.lanes.NextInLane(l)
		switch {
		case f == NeedPage:
			return c, f
		case f == FoundOne && dp.lanes.blocked(l, &c, now):
		case f == FoundOne:
			return c, f
		}
		dp.leaveRing()
	}
	return Candidate{}, FoundNone
}

// portionFor returns the part of the receive's portion that c counts toward, or nil. It also reports whether taking c
// would assign a group to s.Holder.
func (dp *Dispatcher) portionFor(s *Search, c *Candidate) (left *int, claims bool) {
	switch {
	case dp.lanes.FIFO() && c.Lane == s.last:
		return nil, false
	case s.Holder == nil || c.tag.group == 0:
		return &s.rest, false
	case dp.HolderOf(c.tag.group) == s.Holder:
		return nil, false
	case c.Lane != nil && c.Lane.Place.Kind == change.PlaceGroup:
		return &s.groups, true
	}
	return &s.rest, true
}

// Admit decides whether the receive may take c, the result of Next. It returns FoundOne if so, FoundNone if the receive
// has had its portion, and Yield if another subscriber has precedence.
func (dp *Dispatcher) Admit(s *Search, c *Candidate) FindResult {
	switch left, claims := dp.portionFor(s, c); {
	case left == nil:
	case *left <= 0:
		return FoundNone
	case dp.findRival(s, c, claims):
		return Yield
	}
	return FoundOne
}

// Taken is called after Take. The delivered argument is false if the message was dropped or dead-lettered instead. The
// result is true if this delivery assigned the message's group to the receiving consumer.
func (dp *Dispatcher) Taken(s *Search, c *Candidate, delivered bool) (first bool) {
	if delivered {
		left, claims := dp.portionFor(s, c)
		s.last = c.Lane
		first = claims
		if left != nil {
			*left--
		}
		if s.Holder != nil && c.tag.group != 0 {
			dp.assignGroup(c, s.Holder)
		}
	} else if s.cursor != nil {
		s.cursor.skipPoison = false // a message that leaves the queue cannot starve others
	}
	dp.Rotate(c, delivered)
	return first
}

// StoppedAtPortion is called when a receive ends because it has had its portion. Messages may remain, so WakeSkipped
// will wake other receives.
func (dp *Dispatcher) StoppedAtPortion(s *Search) {
	dp.Waiters.Wakeups.Skipped = true
	if s.cursor != nil {
		s.cursor.Waiters.Skipped = true
	}
}

// Rotate passes the turn to the next lane in the ring after a message has been taken. A FIFO lane is an exception: it
// keeps the turn as long as it has ready messages.
func (dp *Dispatcher) Rotate(c *Candidate, delivered bool) {
	ring := dp.lanes.Ring
	if delivered && !c.ordered && !dp.lanes.FIFO() && len(ring) > 0 && ring[0] == c.Lane && dp.lanes.Ready(c.Lane) {
		dp.lanes.Ring = append(popFirst(ring), c.Lane)
		return
	}
	dp.SkipBlocked()
}

// popFirst removes the first element of a ring.
func popFirst[T any](ring []*T) []*T {
	ring[0] = nil
	if len(ring) == 1 {
		return nil
	}
	return ring[1:]
}
