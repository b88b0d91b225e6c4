package core

import (
	"container/list"
	"slices"
	"sync"
)

// groupsKept is how many groups without messages a queue remembers the consumers
// of, the latest. One with messages is remembered as long as it has any.
const groupsKept = 4096

// Consumer has message groups of a standard queue to itself: a receive by it takes
// a group that nobody has, and from then on no other Consumer is given messages of
// that group. Receives without a Consumer, and those with a selector, look at no
// groups and have none. What is delayed by its sender has no group either.
//
// It is for one queue, and for one receive at a time; Close and Stick may be called
// meanwhile.
type Consumer struct {
	mu     sync.Mutex // the innermost
	q      *queue     // that it was last in
	closed bool
	loose  bool // it takes part in no groups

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
func (c *Consumer) Close() { c.change(func() { c.closed = true }) }

// Stick says whether the consumer keeps groups to itself, as it does at first.
// Without that its receives are as those without a Consumer.
func (c *Consumer) Stick(on bool) { c.change(func() { c.loose = !on }) }

// change changes whether c takes part, and has it leave its queue.
func (c *Consumer) change(how func()) {
	if q := c.detach(how); q != nil {
		q.dismiss(c)
	}
}

// detach is the first half of that: the next receive takes c for new.
func (c *Consumer) detach(how func()) *queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	how()
	q := c.q
	c.q = nil
	return q
}

// dismiss is the second half.
func (q *queue) dismiss(c *Consumer) {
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

// groups is what a queue knows of the consumers that have groups of it to
// themselves. Beside the ring of all lanes, a lane that may have something to give
// stands in that of its holder, or, without one, in free: what a receive takes is
// the first of a ring, whoever has how many groups.
type groups struct {
	lanes   *laneSet
	waiters *waitQueue
	onIdle  func(*lane) // called with a lane that has left its ring and may be empty

	consumers map[*Consumer]struct{}
	free      []*lane
	turns     int // lanes in free and in the rings of consumers

	kept  map[Place]*list.Element // of groups without messages, by where they would lie
	order list.List               // keptGroup, the oldest first
}

type keptGroup struct {
	place Place
	by    *Consumer
}

func newStickyGroups(lanes *laneSet, wq *waitQueue, onIdle func(*lane)) *groups {
	g := &groups{
		lanes: lanes, waiters: wq, onIdle: onIdle,
		consumers: make(map[*Consumer]struct{}), kept: make(map[Place]*list.Element),
	}
	for _, l := range lanes.ring {
		g.schedule(l)
	}
	return g
}

// join adds a consumer. A consumer that is still a member keeps its groups.
func (g *groups) join(c *Consumer) {
	if _, in := g.consumers[c]; !in {
		c.held, c.ring, c.waiter = make(map[*lane]struct{}), nil, nil
		g.consumers[c] = struct{}{}
	}
}

// leave removes a consumer, frees its groups, and reports whether it was the last one.
func (g *groups) leave(c *Consumer) (last bool) {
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

func (g *groups) forget(k *list.Element) {
	g.order.Remove(k)
	delete(g.kept, k.Value.(keptGroup).place)
}

// consumerOf returns the consumer of a receive, nil if it is to have no groups. q.mu
// is held.
func (q *queue) consumerOf(o *ReceiveOptions) *Consumer {
	c := o.Consumer
	if c == nil || o.Selector != nil || q.rec.Config.Kind != KindStandard {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.loose {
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
func (g *groups) share() int {
	return (len(g.free) + len(g.consumers) - 1) / len(g.consumers)
}

// available tells whether a receive by c, or, for nil, by any consumer, may find
// something.
func (g *groups) available(c *Consumer) bool {
	return c != nil && len(c.ring) > 0 || len(g.free) > 0 || g.lanes.hasUngrouped()
}

// unassign takes the group at p away from c and reports whether its lane must be rescheduled.
func (g *groups) unassign(c *Consumer, p Place) bool {
	if k := g.kept[p]; k != nil && k.Value.(keptGroup).by == c {
		g.forget(k)
	}
	if l := g.lanes.byPlace[p]; l != nil && l.holder == c {
		if l.inTurn {
			i := len(c.ring) - 1 // what a receive took from is near the end
			for c.ring[i] != l {
				i--
			}
			c.ring = slices.Delete(c.ring, i, i+1)
			l.inTurn = false
			g.turns--
		}
		delete(c.held, l)
		l.holder = nil
		return true
	}
	return false
}

// reset has the consumers begin anew: the lanes are others.
func (g *groups) reset() {
	if g == nil {
		return
	}
	for c := range g.consumers {
		clear(c.held)
		c.ring = nil
	}
	g.free, g.turns = nil, 0
}

// schedule puts a lane into the ring of its holder, or into that of those without
// one, if it has something to give.
func (g *groups) schedule(l *lane) {
	if g == nil || l == g.lanes.tail || l.inTurn || !g.lanes.ready(l) {
		return
	}
	l.inTurn = true
	g.turns++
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
func (g *groups) unschedule(ring *[]*lane) {
	l := (*ring)[0]
	*ring = popFirst(*ring)
	l.inTurn = false
	g.turns--
	g.onIdle(l)
}

// next finds the next message of a queue with groups for a consumer: of its
// own groups, of one that nobody has, or of none, in turn.
func (g *groups) next(c *Consumer, left quota) (candidate, found) {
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
func (g *groups) rotate(c *Consumer, l *lane, gave bool) (first bool) {
	if gave {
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
	if gave && l.holder == nil {
		first, l.holder = true, c
		c.held[l] = struct{}{}
	}
	if !g.lanes.ready(l) {
		g.unschedule(ring)
	} else if gave {
		*ring = popFirst(*ring)
		c.ring = append(c.ring, l)
	}
	return first
}

// rememberHolder remembers who has a group of which nothing is left.
func (g *groups) rememberHolder(l *lane) {
	if l.holder == nil || g == nil {
		return
	}
	delete(l.holder.held, l)
	if g.order.Len() >= groupsKept {
		g.forget(g.order.Front())
	}
	g.kept[l.place] = g.order.PushBack(keptGroup{place: l.place, by: l.holder})
	l.holder = nil
}

// restoreHolder gives a group that comes again to who has it.
func (g *groups) restoreHolder(l *lane) {
	if g == nil {
		return
	}
	k := g.kept[l.place]
	if k == nil {
		return
	}
	c := k.Value.(keptGroup).by
	g.forget(k)
	if _, in := g.consumers[c]; in {
		l.holder = c
		c.held[l] = struct{}{}
	}
}

func (g *groups) scheduledLanes() int {
	if g == nil {
		return 0
	}
	return g.turns
}

// sweep takes lanes that have nothing out of the rings of groups.
func (g *groups) sweep() {
	if g == nil {
		return
	}
	g.free = g.sweepRing(g.free)
	for c := range g.consumers {
		c.ring = g.sweepRing(c.ring)
	}
}

func (g *groups) sweepRing(ring []*lane) (kept []*lane) {
	for _, l := range ring {
		if g.lanes.ready(l) {
			kept = append(kept, l)
			continue
		}
		l.inTurn = false
		g.turns--
		if !l.inRing {
			g.onIdle(l) // the sweep of the ring of all comes to the others
		}
	}
	return kept
}
