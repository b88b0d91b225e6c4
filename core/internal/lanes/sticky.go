package lanes

import (
	"container/list"
	"slices"

	"github.com/leasemq/broker/core/change"
)

// MaxIdleGroups limits how many empty message groups of a queue stay assigned to their consumers. When there are more,
// the group that has been empty longest is unassigned.
const MaxIdleGroups = 4096

// GroupHolder is the state of a sticky consumer within one queue. It is guarded by the queue's lock.
type GroupHolder struct {
	Held map[*Lane]struct{} // nil unless the consumer is registered
	Ring []*Lane            // this consumer's message groups that may have a ready message, in round-robin order
	// turn decides where the next receive looks first. It cycles through this consumer's groups, the unassigned groups
	// and the messages without a group.
	turn   int
	Waiter *Waiter // the consumer's waiting receive, or nil
}

// Joined reports whether the consumer is registered; see Dispatcher.JoinGroups.
func (c *GroupHolder) Joined() bool { return c.Held != nil }

// stickyGroups assigns the message groups of a queue to consumers. Each group is a lane.
//
// Lanes with a ready message are kept in round-robin lists (rings), so a receive never has to search for one:
//   - GroupHolder.Ring holds the lanes assigned to that consumer.
//   - stickyGroups.Free holds the unassigned lanes.
//   - Set.Ring holds both kinds, for receives that have no sticky consumer.
type stickyGroups struct {
	lanes   *Set
	waiters *waitQueue
	onIdle  func(*Lane) // frees a lane if it is empty; called when the lane leaves g.Free or a GroupHolder.Ring

	Consumers map[*GroupHolder]struct{}
	Free      []*Lane
	Scheduled int // total number of lanes in stickyGroups.Free and in every GroupHolder.Ring

	// Idle remembers the consumer of each message group that is currently empty. Its values are elements of g.Order.
	Idle  map[change.Place]*list.Element
	Order list.List // an idleGroup for each empty group, oldest first
}

type idleGroup struct {
	place change.Place
	by    *GroupHolder
}

func newStickyGroups(lanes *Set, wq *waitQueue, onIdle func(*Lane)) *stickyGroups {
	g := &stickyGroups{
		lanes: lanes, waiters: wq, onIdle: onIdle,
		Consumers: make(map[*GroupHolder]struct{}), Idle: make(map[change.Place]*list.Element),
	}
	for _, l := range lanes.Ring {
		g.schedule(l)
	}
	return g
}

// join registers a consumer. A consumer that is already registered keeps its message groups.
func (g *stickyGroups) join(c *GroupHolder) {
	if _, in := g.Consumers[c]; !in {
		c.Held, c.Ring, c.Waiter = make(map[*Lane]struct{}), nil, nil
		g.Consumers[c] = struct{}{}
	}
}

// leave removes a consumer and unassigns its message groups. It returns true if that was the last consumer.
func (g *stickyGroups) leave(c *GroupHolder) (last bool) {
	if _, in := g.Consumers[c]; !in {
		return false
	}
	delete(g.Consumers, c)
	if c.Waiter != nil {
		g.waiters.signalOne(c.Waiter, 1)
	}
	for l := range c.Held {
		l.Holder = nil
	}
	ring := c.Ring
	c.Held, c.Ring = nil, nil
	if len(g.Consumers) == 0 {
		g.Free = append(ring, g.Free...)
		g.waiters.signalAll(&g.waiters.Sticky)
		return true
	}
	g.Free = append(g.Free, ring...)
	g.waiters.signalSticky(len(g.Free))
	return false
}

func (g *stickyGroups) forget(k *list.Element) {
	g.Order.Remove(k)
	delete(g.Idle, k.Value.(idleGroup).place)
}

// Share returns how many unassigned message groups one receive may claim. The limit spreads the groups evenly across
// consumers.
func (g *stickyGroups) Share() int {
	return (len(g.Free) + len(g.Consumers) - 1) / len(g.Consumers)
}

// available reports whether c may have a message to receive. If c is nil, it considers only unassigned groups and
// ungrouped messages.
func (g *stickyGroups) available(c *GroupHolder) bool {
	return c != nil && len(c.Ring) > 0 || len(g.Free) > 0 || g.lanes.hasUngrouped()
}

// Unassign takes a message group away from consumer c and reports whether the group's lane must be rescheduled.
func (g *stickyGroups) Unassign(c *GroupHolder, p change.Place) bool {
	if k := g.Idle[p]; k != nil && k.Value.(idleGroup).by == c {
		g.forget(k)
	}
	if l := g.lanes.ByPlace[p]; l != nil && l.Holder == c {
		if l.InStickyRing {
			i := len(c.Ring) - 1 // recently used lanes are near the end
			for c.Ring[i] != l {
				i--
			}
			c.Ring = slices.Delete(c.Ring, i, i+1)
			l.InStickyRing = false
			g.Scheduled--
		}
		delete(c.Held, l)
		l.Holder = nil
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
	for c := range g.Consumers {
		clear(c.Held)
		c.Ring = nil
	}
	g.Free, g.Scheduled = nil, 0
}

// schedule puts a message group's lane in line for delivery if it has a ready message.
//
// If the group is assigned to a consumer, the lane joins that consumer's ring, and the consumer is woken. Otherwise the
// lane joins g.Free, and any sticky consumer may be woken to claim it.
func (g *stickyGroups) schedule(l *Lane) {
	if g == nil || l == g.lanes.Tail || l.InStickyRing || !g.lanes.Ready(l) {
		return
	}
	l.InStickyRing = true
	g.Scheduled++
	if c := l.Holder; c != nil {
		c.Ring = append(c.Ring, l)
		if c.Waiter != nil {
			g.waiters.signalOne(c.Waiter, 1)
		}
		return
	}
	g.Free = append(g.Free, l)
	g.waiters.signalSticky(1)
}

// unschedule removes the first lane from the given ring.
func (g *stickyGroups) unschedule(ring *[]*Lane) {
	l := (*ring)[0]
	*ring = popFirst(*ring)
	l.InStickyRing = false
	g.Scheduled--
	g.onIdle(l)
}

// next returns the next message for consumer c. Three sources take turns: the groups assigned to c, unassigned groups,
// and messages without a group.
func (g *stickyGroups) next(c *GroupHolder, left FairShare) (Candidate, FindResult) {
	const sources = 3
	for i := range sources {
		ring := &c.Ring
		switch (c.turn + i) % sources {
		case 1:
			if ring = &g.Free; left.Groups <= 0 {
				continue
			}
		case 2:
			if left.Rest <= 0 {
				continue
			}
			if next, f := g.lanes.NextInLane(g.lanes.Tail); f != FoundNone {
				return next, f
			}
			continue
		}
		for len(*ring) > 0 {
			if next, f := g.lanes.NextInLane((*ring)[0]); f != FoundNone {
				return next, f
			}
			g.unschedule(ring)
		}
	}
	return Candidate{}, FoundNone
}

// rotate ends lane l's turn in the round-robin order. The delivered argument says whether consumer c got a message from
// l. If it did and l's message group had no consumer yet, rotate assigns the group to c and returns true.
func (g *stickyGroups) rotate(c *GroupHolder, l *Lane, delivered bool) (first bool) {
	if delivered {
		c.turn++
	}
	if l == nil || l == g.lanes.Tail {
		return false
	}
	ring := &c.Ring
	if l.Holder == nil {
		ring = &g.Free
	}
	if len(*ring) == 0 || (*ring)[0] != l {
		return false
	}
	if delivered && l.Holder == nil {
		first, l.Holder = true, c
		c.Held[l] = struct{}{}
	}
	if !g.lanes.Ready(l) {
		g.unschedule(ring)
	} else if delivered {
		*ring = popFirst(*ring)
		c.Ring = append(c.Ring, l)
	}
	return first
}

// rememberHolder records which consumer held a message group, so that the group's later messages go to the same
// consumer. It runs when the group becomes empty and its lane is freed.
func (g *stickyGroups) rememberHolder(l *Lane) {
	if l.Holder == nil || g == nil {
		return
	}
	delete(l.Holder.Held, l)
	if g.Order.Len() >= MaxIdleGroups {
		g.forget(g.Order.Front())
	}
	g.Idle[l.Place] = g.Order.PushBack(idleGroup{place: l.Place, by: l.Holder})
	l.Holder = nil
}

// restoreHolder gives a previously empty message group back to its former consumer, if that consumer is still
// registered. It is called when a new lane is created for the group.
func (g *stickyGroups) restoreHolder(l *Lane) {
	if g == nil {
		return
	}
	k := g.Idle[l.Place]
	if k == nil {
		return
	}
	c := k.Value.(idleGroup).by
	g.forget(k)
	if _, in := g.Consumers[c]; in {
		l.Holder = c
		c.Held[l] = struct{}{}
	}
}

func (g *stickyGroups) scheduledLanes() int {
	if g == nil {
		return 0
	}
	return g.Scheduled
}

// sweep removes lanes without a ready message from all sticky rings.
func (g *stickyGroups) sweep() {
	if g == nil {
		return
	}
	g.Free = g.sweepRing(g.Free)
	for c := range g.Consumers {
		c.Ring = g.sweepRing(c.Ring)
	}
}

func (g *stickyGroups) sweepRing(ring []*Lane) (kept []*Lane) {
	for _, l := range ring {
		if g.lanes.Ready(l) {
			kept = append(kept, l)
			continue
		}
		l.InStickyRing = false
		g.Scheduled--
		if !l.InRing {
			// Free the lane if it is empty. A lane that is still in Set.Ring cannot be freed yet;
			// Dispatcher.sweepRing handles it.
			g.onIdle(l)
		}
	}
	return kept
}
