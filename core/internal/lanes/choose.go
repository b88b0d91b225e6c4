package lanes

import "github.com/leasemq/broker/core/settings"

// FairShare limits one receive to its fair share of the ready messages. Message groups that are already assigned
// to the receiving consumer do not count toward the share.
type FairShare struct {
	Groups int // unassigned groups that a sticky consumer may claim
	// Rest is how much else the receive may take. It counts:
	//   - message groups, on a FIFO queue
	//   - ungrouped messages, for a sticky consumer
	//   - messages, in all other cases
	Rest int
}

// popFirst removes the first element of a ring.
func popFirst[T any](ring []*T) []*T {
	ring[0] = nil
	if len(ring) == 1 {
		return nil
	}
	return ring[1:]
}

// Next returns the next message to deliver.
//
// A message that keeps being redelivered (a poison message) could starve the messages behind it. To prevent starvation,
// deliveries alternate between the poison message and the others. Sticky groups are exempt, because their messages must
// stay in order.
func (dp *Dispatcher) Next(now int64, to *GroupHolder, left FairShare) (Candidate, FindResult) {
	c, f := dp.NextInOrder(now, to, left)
	if f != FoundOne || !dp.lanes.isPoison(&c) || to != nil && c.Lane != nil && c.Lane != dp.lanes.Tail {
		return c, f
	}
	if dp.skipPoison = !dp.skipPoison; dp.skipPoison {
		if other, f := dp.nextBehind(c.Lane, now, to, left); f != FoundNone {
			return other, f
		}
	}
	return c, f
}

// NextInOrder returns the next message to deliver. Requeued messages come first, then messages whose delay has ended,
// then new messages.
//
// On a standard queue with message groups, a steady supply of delayed messages could starve the groups. Such a queue
// therefore alternates between the delayed lane and the other lanes.
func (dp *Dispatcher) NextInOrder(now int64, to *GroupHolder, left FairShare) (Candidate, FindResult) {
	if dp.lanes.MultiLane() {
		if to != nil && left.Rest <= 0 {
			return dp.nextInRings(now, to, left)
		}
		due, f := dp.lanes.NextDue()
		lanesFirst := f == FoundOne && dp.lanes.lastWasDelayed && dp.lanes.Config.Kind == settings.KindStandard
		if f != FoundNone && !lanesFirst {
			return due, f
		}
		if c, f := dp.nextInRings(now, to, left); f != FoundNone || !lanesFirst {
			return c, f
		}
		return due, FoundOne
	}
	tail, f := dp.lanes.NextInLane(dp.lanes.Tail)
	if f == FoundOne && tail.Index >= 0 || f == NeedPage && dp.lanes.Tail.Spill != 0 {
		return tail, f
	}
	if c, f := dp.lanes.NextDue(); f != FoundNone {
		return c, f
	}
	return tail, f
}

// nextBehind returns another message to deliver when lane l starts with a poison message (a message that keeps being
// redelivered). A nil l means the delayed lane.
func (dp *Dispatcher) nextBehind(l *Lane, now int64, to *GroupHolder, left FairShare) (Candidate, FindResult) {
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
		return dp.nextInRings(now, to, left)
	}
	return dp.lanes.NextInWindow(dp.lanes.Tail)
}

func (dp *Dispatcher) nextInRings(now int64, to *GroupHolder, left FairShare) (Candidate, FindResult) {
	if to != nil {
		return dp.Sticky.next(to, left)
	}
	return dp.nextInRing(now)
}

// nextInRing returns the next message from the first lane in the ring, the round-robin list of lanes. If that lane has
// nothing to deliver, nextInRing removes it from the ring and tries the next lane.
func (dp *Dispatcher) nextInRing(now int64) (Candidate, FindResult) {
	for len(dp.lanes.Ring) > 0 {
		if dp.lanes.Config.Kind == settings.KindPriority {
			dp.lanes.firstByPriority()
		}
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

// Rotate is called after a message is taken from a lane. It passes the turn to the next lane in the ring. A FIFO or
// priority lane is an exception: it keeps the turn as long as it has ready messages.
//
// The result is true if this delivery assigned the message's group to the receiving consumer.
func (dp *Dispatcher) Rotate(c *Candidate, to *GroupHolder, delivered bool) (first bool) {
	switch {
	case c.cl != nil && !dp.lanes.FIFO():
		dp.Selectors.rotate(c.cl)
		return false
	case to != nil:
		return dp.Sticky.rotate(to, c.Lane, delivered)
	}
	l := c.Lane
	if l == nil || len(dp.lanes.Ring) == 0 || dp.lanes.Ring[0] != l {
		return false
	}
	if dp.lanes.Ready(l) {
		if dp.lanes.FIFO() || !delivered || dp.lanes.Config.Kind == settings.KindPriority {
			return false
		}
		dp.lanes.Ring = append(popFirst(dp.lanes.Ring), l)
		return false
	}
	dp.leaveRing()
	return false
}
