package core

import (
	"container/list"
	"slices"
)

// maxIdleGroups limits how many empty message groups of a queue stay assigned to their consumers. When there are more,
// the group that has been empty longest is unassigned.
const maxIdleGroups = 4096

// groupHolder is the state of a sticky consumer within one queue. It is guarded by the queue's lock.
type groupHolder struct {
	held map[*lane]struct{} // nil unless the consumer is registered
	ring []*lane            // this consumer's message groups that may have a ready message, in round-robin order
	// turn decides where the next receive looks first. It cycles through this consumer's groups, the unassigned groups
	// and the messages without a group.
	turn   int
	waiter *waiter // the consumer's waiting receive, or nil
}

// joined reports whether the consumer is registered; see dispatcher.joinGroups.
func (c *groupHolder) joined() bool { return c.held != nil }

// stickyGroups assigns the message groups of a queue to consumers. Each group is a lane.
//
// Lanes with a ready message are kept in round-robin lists (rings), so a receive never has to search for one:
//   - groupHolder.ring holds the lanes assigned to that consumer.
//   - stickyGroups.free holds the unassigned lanes.
//   - laneSet.ring holds both kinds, for receives that have no sticky consumer.
type stickyGroups struct {
	lanes   *laneSet
	waiters *waitQueue
	onIdle  func(*lane) // frees a lane if it is empty; called when the lane leaves g.free or a groupHolder.ring

	consumers map[*groupHolder]struct{}
	free      []*lane
	scheduled int // total number of lanes in stickyGroups.free and in every groupHolder.ring

	// idle remembers the consumer of each message group that is currently empty. Its values are elements of g.order.
	idle  map[Place]*list.Element
	order list.List // an idleGroup for each empty group, oldest first
}

type idleGroup struct {
	place Place
	by    *groupHolder
}

func newStickyGroups(lanes *laneSet, wq *waitQueue, onIdle func(*lane)) *stickyGroups {
	g := &stickyGroups{
		lanes: lanes, waiters: wq, onIdle: onIdle,
		consumers: make(map[*groupHolder]struct{}), idle: make(map[Place]*list.Element),
	}
	for _, l := range lanes.ring {
		g.schedule(l)
	}
	return g
}

// join registers a consumer. A consumer that is already registered keeps its message groups.
func (g *stickyGroups) join(c *groupHolder) {
	if _, in := g.consumers[c]; !in {
		c.held, c.ring, c.waiter = make(map[*lane]struct{}), nil, nil
		g.consumers[c] = struct{}{}
	}
}

// leave removes a consumer and unassigns its message groups. It returns true if that was the last consumer.
func (g *stickyGroups) leave(c *groupHolder) (last bool) {
	if _, in := g.consumers[c]; !in {
		return false
	}
	delete(g.consumers, c)
	if c.waiter != nil {
		g.waiters.signalOne(c.waiter, 1)
	}
	for l := range c.held {
		l.holder = nil
	}
	ring := c.ring
	c.held, c.ring = nil, nil
	if len(g.consumers) == 0 {
		g.free = append(ring, g.free...)
		g.waiters.signalAll(&g.waiters.sticky)
		return true
	}
	g.free = append(g.free, ring...)
	g.waiters.signalSticky(len(g.free))
	return false
}

func (g *stickyGroups) forget(k *list.Element) {
	g.order.Remove(k)
	delete(g.idle, k.Value.(idleGroup).place)
}

// share returns how many unassigned message groups one receive may claim. The limit spreads the groups evenly across
// consumers.
func (g *stickyGroups) share() int {
	return (len(g.free) + len(g.consumers) - 1) / len(g.consumers)
}

// available reports whether c may have a message to receive. If c is nil, it considers only unassigned groups and
// ungrouped messages.
func (g *stickyGroups) available(c *groupHolder) bool {
	return c != nil && len(c.ring) > 0 || len(g.free) > 0 || g.lanes.hasUngrouped()
}

// unassign takes a message group away from consumer c and reports whether the group's lane must be rescheduled.
func (g *stickyGroups) unassign(c *groupHolder, p Place) bool {
	if k := g.idle[p]; k != nil && k.Value.(idleGroup).by == c {
		g.forget(k)
	}
	if l := g.lanes.byPlace[p]; l != nil && l.holder == c {
		if l.inStickyRing {
			i := len(c.ring) - 1 // recently used lanes are near the end
			for c.ring[i] != l {
				i--
			}
			c.ring = slices.Delete(c.ring, i, i+1)
			l.inStickyRing = false
			g.scheduled--
		}
		delete(c.held, l)
		l.holder = nil
		return true
	}
	return false
}

// reset forgets all lanes and their assignments to consumers. It is called after the queue has replaced its lanes, for
// example in a purge.
func (g *stickyGroups) reset() {
	if g == nil {
		return
	}
	for c := range g.consumers {
		clear(c.held)
		c.ring = nil
	}
	g.free, g.scheduled = nil, 0
}

// schedule puts a message group's lane in line for delivery if it has a ready message.
//
// If the group is assigned to a consumer, the lane joins that consumer's ring, and the consumer is woken. Otherwise the
// lane joins g.free, and any sticky consumer may be woken to claim it.
func (g *stickyGroups) schedule(l *lane) {
	if g == nil || l == g.lanes.tail || l.inStickyRing || !g.lanes.ready(l) {
		return
	}
	l.inStickyRing = true
	g.scheduled++
	if c := l.holder; c != nil {
		c.ring = append(c.ring, l)
		if c.waiter != nil {
			g.waiters.signalOne(c.waiter, 1)
		}
		return
	}
	g.free = append(g.free, l)
	g.waiters.signalSticky(1)
}

// unschedule removes the first lane from the given ring.
func (g *stickyGroups) unschedule(ring *[]*lane) {
	l := (*ring)[0]
	*ring = popFirst(*ring)
	l.inStickyRing = false
	g.scheduled--
	g.onIdle(l)
}

// next returns the next message for consumer c. Three sources take turns: the groups assigned to c, unassigned groups,
// and messages without a group.
func (g *stickyGroups) next(c *groupHolder, left fairShare) (candidate, findResult) {
	const sources = 3
	for i := range sources {
		ring := &c.ring
		switch (c.turn + i) % sources {
		case 1:
			if ring = &g.free; left.groups <= 0 {
				continue
			}
		case 2:
			if left.rest <= 0 {
				continue
			}
			if next, f := g.lanes.nextInLane(g.lanes.tail); f != foundNone {
				return next, f
			}
			continue
		}
		for len(*ring) > 0 {
			if next, f := g.lanes.nextInLane((*ring)[0]); f != foundNone {
				return next, f
			}
			g.unschedule(ring)
		}
	}
	return candidate{}, foundNone
}

// rotate ends lane l's turn in the round-robin order. The delivered argument says whether consumer c got a message from
// l. If it did and l's message group had no consumer yet, rotate assigns the group to c and returns true.
func (g *stickyGroups) rotate(c *groupHolder, l *lane, delivered bool) (first bool) {
	if delivered {
		c.turn++
	}
	if l == nil || l == g.lanes.tail {
		return false
	}
	ring := &c.ring
	if l.holder == nil {
		ring = &g.free
	}
	if len(*ring) == 0 || (*ring)[0] != l {
		return false
	}
	if delivered && l.holder == nil {
		first, l.holder = true, c
		c.held[l] = struct{}{}
	}
	if !g.lanes.ready(l) {
		g.unschedule(ring)
	} else if delivered {
		*ring = popFirst(*ring)
		c.ring = append(c.ring, l)
	}
	return first
}

// rememberHolder records which consumer held a message group, so that the group's later messages go to the same
// consumer. It runs when the group becomes empty and its lane is freed.
func (g *stickyGroups) rememberHolder(l *lane) {
	if l.holder == nil || g == nil {
		return
	}
	delete(l.holder.held, l)
	if g.order.Len() >= maxIdleGroups {
		g.forget(g.order.Front())
	}
	g.idle[l.place] = g.order.PushBack(idleGroup{place: l.place, by: l.holder})
	l.holder = nil
}

// restoreHolder gives a previously empty message group back to its former consumer, if that consumer is still
// registered. It is called when a new lane is created for the group.
func (g *stickyGroups) restoreHolder(l *lane) {
	if g == nil {
		return
	}
	k := g.idle[l.place]
	if k == nil {
		return
	}
	c := k.Value.(idleGroup).by
	g.forget(k)
	if _, in := g.consumers[c]; in {
		l.holder = c
		c.held[l] = struct{}{}
	}
}

func (g *stickyGroups) scheduledLanes() int {
	if g == nil {
		return 0
	}
	return g.scheduled
}

// sweep removes lanes without a ready message from all sticky rings.
func (g *stickyGroups) sweep() {
	if g == nil {
		return
	}
	g.free = g.sweepRing(g.free)
	for c := range g.consumers {
		c.ring = g.sweepRing(c.ring)
	}
}

func (g *stickyGroups) sweepRing(ring []*lane) (kept []*lane) {
	for _, l := range ring {
		if g.lanes.ready(l) {
			kept = append(kept, l)
			continue
		}
		l.inStickyRing = false
		g.scheduled--
		if !l.inRing {
			// Free the lane if it is empty. A lane that is still in laneSet.ring cannot be freed yet;
			// dispatcher.sweepRing handles it.
			g.onIdle(l)
		}
	}
	return kept
}
