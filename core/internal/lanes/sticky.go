package lanes

import (
	"container/list"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
)

// MaxIdleGroups limits how many message groups without a lane stay assigned to their consumers. When there are more, the
// group that has been unused longest is unassigned, unless its last message is still leased.
const MaxIdleGroups = 4096

// GroupHolder is the state of a sticky consumer within one queue. It is guarded by the queue's lock.
type GroupHolder struct {
	Held     map[*Lane]struct{} // lanes of the consumer's groups; nil unless the consumer is registered
	idle     int                // number of the consumer's entries in stickyGroups.Idle
	Waiter   *Waiter            // the consumer's waiting receive, or nil
	Receiver *inspect.Client
}

// Joined reports whether the consumer is registered; see Dispatcher.JoinGroups.
func (c *GroupHolder) Joined() bool { return c.Held != nil }

// groups returns the number of groups that are assigned to the consumer.
func (c *GroupHolder) groups() int { return len(c.Held) + c.idle }

// stickyGroups assigns the message groups of a queue to consumers. If a group has a lane, Lane.Holder names its consumer.
// A group has no lane while it is empty, or while all of its messages are in mixed lanes (see lookahead).
type stickyGroups struct {
	Consumers map[*GroupHolder]struct{}
	Idle      map[uint64]*list.Element // assigned groups without a lane, by hash; the values are elements of Order
	Order     list.List                // an *idleGroup for each entry in Idle, least recently used first

	// These fields describe the groups that an exclusive subscriber has yet to take over; see Dispatcher.handOver.
	unsettled map[change.Seq]uint64 // the group of each message that another consumer holds
	waitsFor  map[uint64]int        // the number of those messages, by group
}

type idleGroup struct {
	group uint64
	by    *GroupHolder
	last  change.Seq // the message of a mixed lane that was delivered last
}

func groupPlace(group uint64) change.Place { return change.Place{Kind: change.PlaceGroup, N: group} }

// JoinGroups registers a consumer for sticky message groups. A consumer that is already registered keeps its groups.
func (dp *Dispatcher) JoinGroups(c *GroupHolder, r *inspect.Client) {
	if dp.Sticky == nil {
		dp.Sticky = &stickyGroups{Consumers: make(map[*GroupHolder]struct{}), Idle: make(map[uint64]*list.Element)}
	}
	if _, in := dp.Sticky.Consumers[c]; !in {
		*c = GroupHolder{Held: make(map[*Lane]struct{}), Receiver: r}
		dp.Sticky.Consumers[c] = struct{}{}
	}
}

// LeaveGroups unregisters a consumer and unassigns its groups. dp.Sticky is discarded when the last consumer leaves.
func (dp *Dispatcher) LeaveGroups(c *GroupHolder) {
	g := dp.Sticky
	if g == nil {
		return
	} else if _, in := g.Consumers[c]; !in {
		return
	}
	delete(g.Consumers, c)
	if c.Waiter != nil {
		dp.Waiters.signalOne(c.Waiter, 1)
	}
	n := c.groups()
	for l := range c.Held {
		dp.setHolder(l, nil)
	}
	for k := g.Order.Front(); c.idle > 0; {
		this := k
		k = k.Next()
		if this.Value.(*idleGroup).by == c {
			g.forget(this)
		}
	}
	c.Held = nil
	delete(dp.order.held, c)
	for _, v := range dp.Selectors.Cursors {
		delete(v.order.held, c)
	}
	dp.offerGroups(n)
	if len(g.Consumers) == 0 {
		dp.Sticky = nil
		dp.lanes.tally = nil
	}
}

// handOver is called when exclusive access passes to a subscriber, or ends. It unassigns the other consumers' groups. To
// keep a group in order, that waits until its consumer has settled the messages that it holds; see settled.
func (dp *Dispatcher) handOver() {
	sticky := dp.Sticky
	if sticky == nil {
		return
	}
	sticky.unsettled = nil
	sticky.waitsFor = nil
	exclusive := dp.Ranking.exclusive
	if exclusive == nil {
		return
	}

	// Find the messages that the other consumers have yet to settle.
	sticky.unsettled = make(map[change.Seq]uint64)
	sticky.waitsFor = make(map[uint64]int)
	for seq, i := range dp.lanes.Leases.BySeq.Each() {
		le := &dp.lanes.Leases.Slab[i]
		group := le.group
		if le.Place.Kind == change.PlaceGroup {
			group = le.Place.N
		}
		holder := dp.HolderOf(group)
		heldByOther := holder != nil && holder != exclusive.holder
		if heldByOther && le.Session != nil && le.Status == LeaseInFlight {
			sticky.unsettled[seq] = group
			sticky.waitsFor[group]++
		}
	}

	// Unassign the groups that have no such message: first the idle ones, then those with a lane.
	for e := sticky.Order.Front(); e != nil; {
		idle := e.Value.(*idleGroup)
		e = e.Next() // before Unassign removes the element
		if idle.by != exclusive.holder && sticky.waitsFor[idle.group] == 0 {
			dp.Unassign(idle.by, idle.group)
		}
	}
	for holder := range sticky.Consumers {
		for l := range holder.Held {
			if holder != exclusive.holder && sticky.waitsFor[l.Place.N] == 0 {
				dp.Unassign(holder, l.Place.N)
			}
		}
	}
}

// AwaitsDeletions reports whether a delivery may have to wait until the deletion of an earlier message is durable. That
// is so in a FIFO queue, and while a group is being handed over.
func (dp *Dispatcher) AwaitsDeletions() bool {
	handingOver := dp.Sticky != nil && len(dp.Sticky.unsettled) > 0
	return dp.lanes.FIFO() || handingOver
}

// settled is called when message s is deleted or requeued. It completes the work of handOver.
func (dp *Dispatcher) settled(s change.Seq) {
	g := dp.Sticky
	if g == nil || g.unsettled[s] == 0 {
		return
	}
	group := g.unsettled[s]
	delete(g.unsettled, s)
	g.waitsFor[group]--
	if g.waitsFor[group] > 0 {
		return
	}
	delete(g.waitsFor, group)
	if c := dp.HolderOf(group); c != nil && c != dp.Ranking.exclusive.holder {
		dp.Unassign(c, group)
	}
}

// Unassign takes a message group away from consumer c, if c has it. The group is given by its hash.
func (dp *Dispatcher) Unassign(c *GroupHolder, group uint64) {
	if dp.HolderOf(group) != c {
		return
	}
	if l := dp.lanes.ByPlace[groupPlace(group)]; l != nil {
		dp.setHolder(l, nil)
	} else {
		dp.Sticky.forget(dp.Sticky.Idle[group])
	}
	dp.offerGroups(1)
}

// offerGroups wakes receives for n groups that have lost their consumer.
func (dp *Dispatcher) offerGroups(n int) {
	if len(dp.order.free) > 0 || dp.lanes.hasUngrouped() {
		dp.Waiters.signalSticky(n)
	}
	for _, v := range dp.Selectors.Cursors {
		if v.available(new(GroupHolder)) {
			dp.Waiters.signal(n, &v.Waiters, nil)
		}
	}
}

// HolderOf returns the consumer that a group is assigned to, or nil.
func (dp *Dispatcher) HolderOf(group uint64) *GroupHolder {
	if dp.Sticky == nil {
		return nil
	} else if l := dp.lanes.ByPlace[groupPlace(group)]; l != nil {
		return l.Holder
	} else if k := dp.Sticky.Idle[group]; k != nil {
		return k.Value.(*idleGroup).by
	}
	return nil
}

// assignGroup is called when message m of a group is delivered to consumer c. The group is unassigned or already c's.
func (dp *Dispatcher) assignGroup(m *Candidate, c *GroupHolder) {
	if m.Lane != nil && m.Lane.Holder == c {
		return
	}
	l := dp.lanes.ByPlace[groupPlace(m.tag.group)]
	if l == nil {
		dp.Sticky.remember(dp.lanes.Leases, idleGroup{m.tag.group, c, dp.lanes.Leases.seqOf(m)})
		return
	}
	if m.Lane == nil {
		l.lastDelayed = dp.lanes.Leases.seqOf(m)
	}
	if l.Holder != c {
		dp.setHolder(l, c)
	}
}

// setHolder assigns a group's lane to consumer c, or to none if c is nil.
func (dp *Dispatcher) setHolder(l *Lane, c *GroupHolder) {
	if l.Holder != nil {
		delete(l.Holder.Held, l)
	}
	l.Holder = c
	if c != nil {
		c.Held[l] = struct{}{}
	}
	if l.Slot.remove() {
		dp.order.add(&l.Slot, l.Slot.key)
	}
	for _, v := range dp.Selectors.Cursors {
		if cl := v.Lanes[l]; cl != nil && cl.Slot.remove() {
			v.order.add(&cl.Slot, cl.Slot.key)
		}
	}
}

// remember records the consumer of a group that has no lane, so that the group's later messages go to the same consumer.
func (g *stickyGroups) remember(leases *LeaseTable, group idleGroup) {
	if k := g.Idle[group.group]; k != nil {
		k.Value.(*idleGroup).last = group.last
		g.Order.MoveToBack(k)
		return
	}
	for n := 0; n < 2 && g.Order.Len() >= MaxIdleGroups; n++ {
		if k := g.Order.Front(); leases.Has(k.Value.(*idleGroup).last) {
			g.Order.MoveToBack(k)
		} else {
			g.forget(k)
		}
	}
	g.Idle[group.group] = g.Order.PushBack(new(group))
	group.by.idle++
}

func (g *stickyGroups) forget(k *list.Element) {
	group := g.Order.Remove(k).(*idleGroup)
	delete(g.Idle, group.group)
	group.by.idle--
}

// rememberHolder is called when a lane is freed.
func (dp *Dispatcher) rememberHolder(l *Lane) {
	if c := l.Holder; c != nil {
		dp.setHolder(l, nil)
		dp.Sticky.remember(dp.lanes.Leases, idleGroup{group: l.Place.N, by: c, last: l.lastDelayed})
	}
}

// restoreHolder is called when a lane is created. It gives a group's lane to the group's consumer.
func (dp *Dispatcher) restoreHolder(l *Lane) {
	if dp.Sticky == nil || l.Place.Kind != change.PlaceGroup {
		return
	}
	if k := dp.Sticky.Idle[l.Place.N]; k != nil {
		group := k.Value.(*idleGroup)
		l.lastDelayed = group.last
		dp.setHolder(l, group.by)
		dp.Sticky.forget(k)
	}
}

// wakeHolder wakes the consumer of lane l, if it has one and that consumer is waiting in the given list.
func (wq *waitQueue) wakeHolder(l *Lane, list *waiterList) {
	if c := l.Holder; c != nil && c.Waiter != nil && c.Waiter.List == list {
		wq.signalOne(c.Waiter, 1)
	}
}
