package core

import (
	"container/list"
	"slices"
	"sync"
)

// maxIdleGroups is how many groups without messages a queue remembers the consumers
// of, the latest. One with messages is remembered as long as it has any.
const maxIdleGroups = 4096

// Consumer has message groups of a standard queue to itself: a receive by it takes
// a group that nobody has, and from then on no other Consumer is given messages of
// that group. Receives without a Consumer, and those with a selector, look at no
// groups and have none. What is delayed by its sender has no group either.
//
// It is for one queue, and for one receive at a time; Close and Stick may be called
// meanwhile.
type Consumer struct {
	mu       sync.Mutex // the innermost
	q        *queue     // that it was last in
	closed   bool
	disabled bool // it takes part in no groups

	// Guarded by q.mu.
	held   map[*lane]struct{}
	ring   []*lane // of those, what may have something to give, in turn
	turn   int     // where its next message is looked for first; see nextInTurn
	waiter *waiter // parked
}

// NewConsumer returns a consumer that has no groups.
func (c *Client) NewConsumer() *Consumer { return &Consumer{} }

// Close gives the consumer's groups up to others. What its owner still holds of
// them ought to be settled or released before.
func (c *Consumer) Close() { c.update(func() { c.closed = true }) }

// Stick says whether the consumer keeps groups to itself, as it does at first.
// Without that its receives are as those without a Consumer.
func (c *Consumer) Stick(on bool) { c.update(func() { c.disabled = !on }) }

// update changes whether c takes part, and has it leave its queue.
func (c *Consumer) update(apply func()) {
	if q := c.detach(apply); q != nil {
		q.removeConsumer(c)
	}
}

// detach is the first half of that: the next receive takes c for new.
func (c *Consumer) detach(apply func()) *queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	apply()
	q := c.q
	c.q = nil
	return q
}

// removeConsumer is the second half.
func (q *queue) removeConsumer(c *Consumer) {
	q.mu.Lock()
	defer q.mu.Unlock()
	// A receive may have brought it back, if it still takes part.
	c.mu.Lock()
	back := c.q == q
	c.mu.Unlock()
	if !back {
		q.dispatch.leaveGroups(c)
	}
}

// CloseGroup gives up the group of a message that the consumer was given: the next
// one of that group may go to another.
func (c *Consumer) CloseGroup(r Receipt) {
	c.mu.Lock()
	q := c.q
	c.mu.Unlock()
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if g := q.dispatch.sticky; g != nil && q.journal.qid == r.Ref.QID && g.unassign(c, r.Ref.Place) {
		q.dispatch.schedule(q.lanes.get(r.Ref.Place))
	}
}

// stickyGroups is what a queue knows of the consumers that have groups of it to
// themselves. Beside the ring of all lanes, a lane that may have something to give
// stands in that of its holder, or, without one, in free: what a receive takes is
// the first of a ring, whoever has how many groups.
type stickyGroups struct {
	lanes   *laneSet
	waiters *waitQueue
	onIdle  func(*lane) // called with a lane that has left its ring and may be empty

	consumers map[*Consumer]struct{}
	free      []*lane
	scheduled int // lanes in free and in the rings of consumers

	idle  map[Place]*list.Element // of groups without messages, by where they would lie
	order list.List               // idleGroup, the oldest first
}

type idleGroup struct {
	place Place
	by    *Consumer
}

func newStickyGroups(lanes *laneSet, wq *waitQueue, onIdle func(*lane)) *stickyGroups {
	g := &stickyGroups{
		lanes: lanes, waiters: wq, onIdle: onIdle,
		consumers: make(map[*Consumer]struct{}), idle: make(map[Place]*list.Element),
	}
	for _, l := range lanes.ring {
		g.schedule(l)
	}
	return g
}

// join adds a consumer. A consumer that is still a member keeps its groups.
func (g *stickyGroups) join(c *Consumer) {
	if _, in := g.consumers[c]; !in {
		c.held, c.ring, c.waiter = make(map[*lane]struct{}), nil, nil
		g.consumers[c] = struct{}{}
	}
}

// leave removes a consumer, frees its groups, and reports whether it was the last one.
func (g *stickyGroups) leave(c *Consumer) (last bool) {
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

// stickyConsumerLocked returns the consumer of a receive, nil if it is to have no groups. q.mu
// is held.
func (q *queue) stickyConsumerLocked(o *ReceiveOptions) *Consumer {
	c := o.Consumer
	if c == nil || o.Selector != nil || q.rec.Config.Kind != KindStandard {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.disabled {
		return nil
	}
	if c.q != q || q.dispatch.sticky == nil {
		c.q = q
		q.dispatch.joinGroups(c)
	}
	return c
}

// share is how many groups more one receive takes at most, so that those that ask
// at the same time all get some.
func (g *stickyGroups) share() int {
	return (len(g.free) + len(g.consumers) - 1) / len(g.consumers)
}

// available tells whether a receive by c, or, for nil, by any consumer, may find
// something.
func (g *stickyGroups) available(c *Consumer) bool {
	return c != nil && len(c.ring) > 0 || len(g.free) > 0 || g.lanes.hasUngrouped()
}

// unassign takes the group at p away from c and reports whether its lane must be rescheduled.
func (g *stickyGroups) unassign(c *Consumer, p Place) bool {
	if k := g.idle[p]; k != nil && k.Value.(idleGroup).by == c {
		g.forget(k)
	}
	if l := g.lanes.byPlace[p]; l != nil && l.holder == c {
		if l.inStickyRing {
			i := len(c.ring) - 1 // what a receive took from is near the end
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

// reset has the consumers begin anew: the lanes are others.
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

// schedule puts a lane into the ring of its holder, or into that of those without
// one, if it has something to give.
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

// unschedule takes the first lane out of a ring of the groups.
func (g *stickyGroups) unschedule(ring *[]*lane) {
	l := (*ring)[0]
	*ring = popFirst(*ring)
	l.inStickyRing = false
	g.scheduled--
	g.onIdle(l)
}

// next finds the next message of a queue with groups for a consumer: of its
// own groups, of one that nobody has, or of none, in turn.
func (g *stickyGroups) next(c *Consumer, left quota) (candidate, findResult) {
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

// rotate ends the turn of a lane that gave a message to a consumer, whose group
// it becomes; or that gave none, as what was taken had expired. It tells whether the
// consumer had not had the group before.
func (g *stickyGroups) rotate(c *Consumer, l *lane, delivered bool) (first bool) {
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

// rememberHolder remembers who has a group of which nothing is left.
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

// restoreHolder gives a group that comes again to who has it.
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

// sweep takes lanes that have nothing out of the rings of groups.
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
			g.onIdle(l) // the sweep of the ring of all comes to the others
		}
	}
	return kept
}
