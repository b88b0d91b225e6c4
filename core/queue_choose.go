package core

import "github.com/leasemq/broker/core/settings"

// fairShare limits one receive to its fair share of the ready messages. Message groups that are already assigned
// to the receiving consumer do not count toward the share.
type fairShare struct {
	groups int // unassigned groups that a sticky consumer may claim
	// rest is how much else the receive may take. It counts:
	//   - message groups, on a FIFO queue
	//   - ungrouped messages, for a sticky consumer
	//   - messages, in all other cases
	rest int
}

// popFirst removes the first element of a ring.
func popFirst[T any](ring []*T) []*T {
	ring[0] = nil
	if len(ring) == 1 {
		return nil
	}
	return ring[1:]
}

// next returns the next message to deliver.
//
// A message that keeps being redelivered (a poison message) could starve the messages behind it. To prevent starvation,
// deliveries alternate between the poison message and the others. Sticky groups are exempt, because their messages must
// stay in order.
func (dp *dispatcher) next(now int64, to *groupHolder, left fairShare) (candidate, findResult) {
	c, f := dp.nextInOrder(now, to, left)
	if f != foundOne || !dp.lanes.isPoison(&c) || to != nil && c.l != nil && c.l != dp.lanes.tail {
		return c, f
	}
	if dp.skipPoison = !dp.skipPoison; dp.skipPoison {
		if other, f := dp.nextBehind(c.l, now, to, left); f != foundNone {
			return other, f
		}
	}
	return c, f
}

// nextInOrder returns the next message to deliver. Requeued messages come first, then messages whose delay has ended,
// then new messages.
//
// On a standard queue with message groups, a steady supply of delayed messages could starve the groups. Such a queue
// therefore alternates between the delayed lane and the other lanes.
func (dp *dispatcher) nextInOrder(now int64, to *groupHolder, left fairShare) (candidate, findResult) {
	if dp.lanes.multiLane() {
		if to != nil && left.rest <= 0 {
			return dp.nextInRings(now, to, left)
		}
		due, f := dp.lanes.nextDue()
		lanesFirst := f == foundOne && dp.lanes.lastWasDelayed && dp.lanes.cfg.Kind == settings.KindStandard
		if f != foundNone && !lanesFirst {
			return due, f
		}
		if c, f := dp.nextInRings(now, to, left); f != foundNone || !lanesFirst {
			return c, f
		}
		return due, foundOne
	}
	tail, f := dp.lanes.nextInLane(dp.lanes.tail)
	if f == foundOne && tail.index >= 0 || f == needPage && dp.lanes.tail.spill != 0 {
		return tail, f
	}
	if c, f := dp.lanes.nextDue(); f != foundNone {
		return c, f
	}
	return tail, f
}

// nextBehind returns another message to deliver when lane l starts with a poison message (a message that keeps being
// redelivered). A nil l means the delayed lane.
func (dp *dispatcher) nextBehind(l *lane, now int64, to *groupHolder, left fairShare) (candidate, findResult) {
	if l != nil && dp.lanes.multiLane() {
		return dp.lanes.nextInWindow(l)
	}
	c, f := dp.lanes.nextDue()
	if f == foundOne && dp.lanes.isPoison(&c) {
		c, f = dp.lanes.nextDueFresh()
	}
	switch {
	case f != foundNone:
		return c, f
	case dp.lanes.multiLane():
		return dp.nextInRings(now, to, left)
	}
	return dp.lanes.nextInWindow(dp.lanes.tail)
}

func (dp *dispatcher) nextInRings(now int64, to *groupHolder, left fairShare) (candidate, findResult) {
	if to != nil {
		return dp.sticky.next(to, left)
	}
	return dp.nextInRing(now)
}

// nextInRing returns the next message from the first lane in the ring, the round-robin list of lanes. If that lane has
// nothing to deliver, nextInRing removes it from the ring and tries the next lane.
func (dp *dispatcher) nextInRing(now int64) (candidate, findResult) {
	for len(dp.lanes.ring) > 0 {
		if dp.lanes.cfg.Kind == settings.KindPriority {
			dp.lanes.firstByPriority()
		}
		l := dp.lanes.ring[0]
		c, f := dp.lanes.nextInLane(l)
		switch {
		case f == needPage:
			return c, f
		case f == foundOne && dp.lanes.blocked(l, &c, now):
		case f == foundOne:
			return c, f
		}
		dp.leaveRing()
	}
	return candidate{}, foundNone
}

// rotate is called after a message is taken from a lane. It passes the turn to the next lane in the ring. A FIFO or
// priority lane is an exception: it keeps the turn as long as it has ready messages.
//
// The result is true if this delivery assigned the message's group to the receiving consumer.
func (dp *dispatcher) rotate(c *candidate, to *groupHolder, delivered bool) (first bool) {
	switch {
	case c.cl != nil && !dp.lanes.fifo():
		dp.selectors.rotate(c.cl)
		return false
	case to != nil:
		return dp.sticky.rotate(to, c.l, delivered)
	}
	l := c.l
	if l == nil || len(dp.lanes.ring) == 0 || dp.lanes.ring[0] != l {
		return false
	}
	if dp.lanes.ready(l) {
		if dp.lanes.fifo() || !delivered || dp.lanes.cfg.Kind == settings.KindPriority {
			return false
		}
		dp.lanes.ring = append(popFirst(dp.lanes.ring), l)
		return false
	}
	dp.leaveRing()
	return false
}
