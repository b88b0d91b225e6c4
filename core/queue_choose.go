package core

// quota is what a receive may take besides the groups that its consumer has: when
// several ask at the same time, all are to get some.
type quota struct {
	groups int // of a consumer: groups that nobody has
	rest   int // messages of no group; without a consumer all messages, or, on FIFO queues, groups
}

// popFirst takes the first lane out of a ring.
func popFirst[T any](ring []*T) []*T {
	ring[0] = nil
	if len(ring) == 1 {
		return nil
	}
	return ring[1:]
}

// next finds the message to give next. On standard queues one that keeps coming
// back takes turns with those behind it, but for those of a group that is to come
// in order: it holds up no others.
func (dp *dispatcher) next(now int64, to *Consumer, left quota) (candidate, findResult) {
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

// nextInOrder goes through returned messages, then due ones, then the lanes. On
// standard queues with lanes, due ones take turns with these: a tenant that sends
// with a delay must not hold up the others.
func (dp *dispatcher) nextInOrder(now int64, to *Consumer, left quota) (candidate, findResult) {
	if dp.lanes.multiLane() {
		if to != nil && left.rest <= 0 {
			return dp.nextInRings(now, to, left)
		}
		due, f := dp.lanes.nextDue()
		lanesFirst := f == foundOne && dp.lanes.lastWasDelayed && dp.lanes.cfg.Kind == KindStandard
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

// nextBehind finds what may go before a message of l, or, for nil, of the delayed
// space, that keeps coming back. Other lanes have their turns anyway.
func (dp *dispatcher) nextBehind(l *lane, now int64, to *Consumer, left quota) (candidate, findResult) {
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

func (dp *dispatcher) nextInRings(now int64, to *Consumer, left quota) (candidate, findResult) {
	if to != nil {
		return dp.sticky.next(to, left)
	}
	return dp.nextInRing(now)
}

// nextInRing finds the next message of a laned queue: the first of the lane
// whose turn it is. Lanes that have nothing leave the ring.
func (dp *dispatcher) nextInRing(now int64) (candidate, findResult) {
	for len(dp.lanes.ring) > 0 {
		if dp.lanes.cfg.Kind == KindPriority {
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

// rotate ends a lane's turn: on FIFO queues when it has nothing more to give, on
// others after each message. It tells whether the group is one that the consumer
// had not had before.
func (dp *dispatcher) rotate(c *candidate, to *Consumer, delivered bool) (first bool) {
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
		if dp.lanes.fifo() || !delivered || dp.lanes.cfg.Kind == KindPriority {
			return false
		}
		dp.lanes.ring = append(popFirst(dp.lanes.ring), l)
		return false
	}
	dp.leaveRing()
	return false
}
