package core

import "github.com/leasemq/broker/core/selector"

// maxExpected caps wakeups.expected, the estimate of how many receivers will soon ask for messages.
const maxExpected = 16

// waitQueue holds the receives that are waiting for messages from one queue, and divides ready messages fairly among
// them. A receive with a selector waits in a separate list, selectorCursor.waiters.
type waitQueue struct {
	plain   waiterList // receives that accept any message
	sticky  waiterList // receives of sticky consumers
	wakeups wakeups
}

// wakeups tracks the receivers that have been woken but have not run yet, so that no other receiver takes the messages
// reserved for the woken ones.
type wakeups struct {
	parkedAt uint64 // source of waiter.parkedAt, which numbers waiters in arrival order
	waiters  int    // signaled waiters that have not run yet
	reserved int    // messages reserved for those waiters
	// expected estimates how many receivers will soon ask for more messages, so that dispatcher.fairShare can leave
	// some for each. The estimate starts as the number of receivers that were waiting at the last wakeup.
	expected int
	// skipped is set if a waiter could have taken a message but was not woken, because the message was meant for
	// another waiter. The skipped waiter is woken if messages remain after all woken waiters have run.
	skipped     bool
	virtualTime uint64 // counter used to share messages fairly among waiter lists; see waitQueue.assign

	// A waiter with a selector may match only a few messages. To keep other waiters from taking those messages first,
	// waiters without a selector are woken only after every woken waiter with a selector has run.
	withSelector int // number of woken waiters with a selector that have not run yet
	// deferred counts the ready messages for which no waiter will be woken until withSelector drops to 0.
	deferred int
	// deferredGroups counts the unassigned sticky groups for which no waiter is woken until withSelector drops to 0.
	deferredGroups int
}

// waiter is a receive that is waiting for messages. All fields except ch are guarded by the queue lock.
type waiter struct {
	ch         chan struct{} // receives one signal per wakeup
	ready      func()        // Watch callback, used instead of ch
	want       int           // maximum number of messages
	demand     demand
	parked     bool        // in its list
	woken      bool        // signaled and removed from its list
	last       bool        // the wait has timed out; try to receive once more, but do not wait again
	reserved   int         // number of messages reserved for this waiter until it runs
	parkedAt   uint64      // arrival order
	list       *waiterList // current or most recent list
	prev, next *waiter
}

// demand says which messages a waiting receive can take, and how it leases them.
type demand struct {
	selector *selector.Selector // nil if any message will do
	holder   *groupHolder       // nil unless the receive has a sticky consumer
	session  bool               // the leases belong to a session
}

// waiterList is a linked list of waiting receives that compete for the same messages, oldest first.
type waiterList struct {
	first, last *waiter
	n           int
	virtualTime uint64 // fairness counter: the list with the lowest value gets the next message
	// skipped is set if a waiter in this list could have taken a message but was not woken. See wakeups.skipped.
	skipped bool
}

func (w *waiterList) remove(x *waiter) {
	if x.prev != nil {
		x.prev.next = x.next
	} else {
		w.first = x.next
	}
	if x.next != nil {
		x.next.prev = x.prev
	} else {
		w.last = x.prev
	}
	x.prev, x.next, x.parked = nil, nil, false
	x.setConsumerWaiter(nil)
	w.n--
}

// setConsumerWaiter lets the dispatcher find a sticky consumer's waiting receive in order to wake it. Pass w when w starts
// waiting, and nil when w stops. It does nothing for a receive without such a consumer.
func (w *waiter) setConsumerWaiter(parked *waiter) {
	if c := w.demand.holder; c != nil {
		c.waiter = parked
	}
}

func (wq *waitQueue) park(w *waiterList, x *waiter) {
	wq.wakeups.parkedAt++
	x.parkedAt = wq.wakeups.parkedAt
	x.list, x.prev, x.next, x.parked, x.woken = w, w.last, nil, true, false
	x.setConsumerWaiter(x)
	if w.last != nil {
		w.last.next = x
	} else {
		w.first = x
	}
	w.last = x
	w.n++
}

// parkAgain adds receive x to waiter list w after x has found no message. If x had already waited and been woken, it
// goes to the front so that it does not lose its turn. Otherwise it goes to the back.
func (wq *waitQueue) parkAgain(w *waiterList, x *waiter) {
	if !x.woken {
		wq.park(w, x)
		return
	}
	x.list, x.prev, x.next, x.parked, x.woken = w, nil, w.first, true, false
	x.setConsumerWaiter(x)
	if w.first != nil {
		w.first.prev = x
	} else {
		w.last = x
	}
	w.first = x
	w.n++
}

// signal wakes waiters from lists a and b, oldest first, to receive n messages. List b may be nil.
//
// Each waiter gets an equal share of the messages. Waiters that were woken earlier but have not run yet are included
// when the share is computed.
func (wq *waitQueue) signal(n int, a, b *waiterList) {
	waiting := a.n
	if b != nil {
		waiting += b.n
	}
	if waiting == 0 || n <= 0 {
		return
	}
	sharing := waiting + wq.wakeups.waiters
	wq.wakeups.expected = min(sharing, maxExpected)
	for ; n > 0; sharing-- {
		x := a.first
		if b != nil && b.first != nil && (x == nil || b.first.parkedAt < x.parkedAt) {
			x = b.first
		}
		if x == nil {
			return
		}
		share := min((n-1)/sharing+1, x.want)
		n -= share
		wq.signalOne(x, share)
	}
}

// signalOne wakes x and reserves n messages for it.
func (wq *waitQueue) signalOne(x *waiter, n int) {
	x.list.remove(x)
	x.woken, x.reserved = true, n
	wq.wakeups.waiters++
	wq.wakeups.reserved += n
	if x.demand.selector != nil {
		wq.wakeups.withSelector++
	}
	if x.ready != nil {
		x.ready() // the callback may trigger a receive that reuses x, so do not touch x afterward
		return
	}
	x.ch <- struct{}{}
}

// signalAll wakes every waiter in list.
func (wq *waitQueue) signalAll(list *waiterList) {
	for list.first != nil {
		wq.signalOne(list.first, 1)
	}
}

// signalSticky wakes sticky consumers so that they can claim n message groups that have no consumer yet.
func (wq *waitQueue) signalSticky(n int) {
	if wq.wakeups.withSelector > 0 {
		wq.wakeups.deferredGroups += n
	} else {
		wq.signal(n, &wq.sticky, nil)
	}
}

// assign decides which waiter list gets a message from lane l. Each of the given cursors represents a selector that
// matches the message. assign returns the chosen list's cursor, or nil if it chooses the waiters without a selector.
//
// The choice uses weighted fair queuing:
//   - Each waiter list has a counter, called its virtual time.
//   - The list with the lowest counter gets the message, and its counter goes up.
//   - The increase is smaller for a list with more waiters, so every waiter gets a similar share.
func (wq *waitQueue) assign(cursors []*selectorCursor, l *lane) *selectorCursor {
	if len(cursors) == 0 {
		return nil
	}
	const turn = 1 << 20 // serving a list advances its virtualTime by turn / (number of waiters)
	var chosen *selectorCursor
	var list *waiterList
	n := wq.plain.n
	switch {
	case l == nil || l.holder == nil:
		n += wq.sticky.n
	case l.holder.waiter != nil:
		n++
	}
	if n > 0 {
		list = &wq.plain
	}
	for _, v := range cursors {
		if v.waiters.n > 0 && (list == nil || v.waiters.virtualTime < list.virtualTime) {
			chosen, list, n = v, &v.waiters, v.waiters.n
		}
	}
	if list != nil {
		wq.wakeups.virtualTime = max(wq.wakeups.virtualTime, list.virtualTime)
		list.virtualTime = wq.wakeups.virtualTime + turn/uint64(n)
	}
	wq.markSkipped(cursors, chosen)
	return chosen
}

// markSkipped remembers which waiters were passed over for a message.
//
// A message can match several selectors, but it is assigned to only one receiver. markSkipped flags the waiter lists of
// the other selectors. If the chosen receiver does not take the message, wakeSkipped wakes those waiters.
func (wq *waitQueue) markSkipped(cursors []*selectorCursor, except *selectorCursor) {
	for _, v := range cursors {
		if v != except && v.waiters.n > 0 {
			v.waiters.skipped, wq.wakeups.skipped = true, true
		}
	}
}

// waitersOf returns the list on which a receive should wait, given its selector and its sticky consumer, which may both
// be nil. It also reports whether a message may already be available for that receive.
//
// If the receive uses a selector, the list belongs to that selector's cursor. The list is nil if the cursor has been
// discarded.
func (dp *dispatcher) waitersOf(sel *selector.Selector, to *groupHolder) (list *waiterList, available bool) {
	if to != nil {
		return &dp.waiters.sticky, dp.sticky.available(to)
	}
	if sel == nil {
		return &dp.waiters.plain, dp.lanes.available()
	}
	v := dp.selectors.cursors[sel.Text()]
	if v == nil {
		return nil, true
	}
	return &v.waiters, v.available()
}

// parked returns the number of receives that are waiting for messages.
func (dp *dispatcher) parked() int {
	n := dp.waiters.plain.n + dp.waiters.sticky.n
	for _, v := range dp.selectors.cursors {
		n += v.waiters.n
	}
	return n
}

// wake wakes enough waiters to receive n messages. It skips waiters that have a selector; selectorSet wakes those when
// a message matches.
func (dp *dispatcher) wake(n int) {
	if dp.lanes.fifo() {
		// A FIFO group goes to only one receiver at a time, so limit n to the number of groups that may be ready.
		n = min(n, len(dp.lanes.ring))
	}
	if dp.waiters.wakeups.withSelector > 0 {
		dp.waiters.wakeups.deferred += n
		return
	}
	// Wake sticky consumers here only for messages that have no group. Wakeups for grouped messages are handled by
	// stickyGroups.schedule.
	var consumers *waiterList
	if dp.waiters.sticky.n > 0 && dp.lanes.hasUngrouped() {
		consumers = &dp.waiters.sticky
	}
	dp.waiters.signal(n, &dp.waiters.plain, consumers)
	dp.wakeSkipped()
}

// wakeList wakes enough waiters to receive n messages. The waiters come from the given list and from any other list
// that competes for the same messages.
func (dp *dispatcher) wakeList(list *waiterList, n int) {
	switch {
	case list == &dp.waiters.plain:
		dp.wake(n)
	case dp.sticky != nil && list == &dp.waiters.sticky:
		dp.waiters.signalSticky(n)
	default:
		dp.waiters.signal(n, list, nil)
	}
}

// wakeSkipped gives a second chance to waiters that were passed over when messages were assigned. It wakes those
// waiters if messages remain after every previously woken waiter has run.
func (dp *dispatcher) wakeSkipped() {
	if !dp.waiters.wakeups.skipped || dp.waiters.wakeups.waiters > 0 {
		return
	}
	dp.waiters.wakeups.skipped = false
	for _, v := range dp.selectors.cursors {
		if !v.waiters.skipped {
			continue
		}
		v.waiters.skipped = false
		if v.waiters.n > 0 && dp.selectors.mayMatch(v) {
			dp.waiters.signal(1, &v.waiters, nil)
		}
	}
	if dp.waiters.wakeups.waiters > 0 {
		// Waiters with a selector have priority and were just woken. Postpone waking the remaining waiters until the
		// woken ones have run.
		dp.waiters.wakeups.skipped = true
		return
	}
	if dp.lanes.available() {
		dp.wake(dp.unreserved())
	}
	if g := dp.sticky; g != nil && len(g.free) > 0 {
		dp.waiters.signalSticky(len(g.free))
	}
}

// wakeNext is called after a successful receive. If the queue may have more ready messages, it wakes another waiter.
func (dp *dispatcher) wakeNext(sel *selector.Selector, to *groupHolder, w *waiter) {
	list, available := dp.waitersOf(sel, to)
	if g := dp.sticky; g != nil && list == &dp.waiters.sticky {
		// Ignore the groups that are assigned to a consumer, because no other waiter could take their messages.
		available = g.available(nil)
	}
	if available && list.n > 0 {
		if dp.unreserved() > 0 {
			dp.wakeList(list, 1)
		} else {
			list.skipped, dp.waiters.wakeups.skipped = true, true
		}
	}
	dp.forwardIfMoved(w, list)
}

// wakeAll wakes every waiter, so that each sees that the queue was deleted or the ACL has changed.
func (dp *dispatcher) wakeAll() {
	dp.waiters.signalAll(&dp.waiters.plain)
	dp.waiters.signalAll(&dp.waiters.sticky)
	for _, v := range dp.selectors.cursors {
		dp.waiters.signalAll(&v.waiters)
	}
}

// forwardIfMoved prevents a lost wakeup when waiter w changes waiter lists. The list argument is the list to which w
// belongs now.
//
// After w is woken for a message, the departure of its sticky consumer or a change of the queue's ranking can move w to a different waiter
// list. Then w might not take the message, and no other waiter would know about it. So if w has changed lists,
// forwardIfMoved wakes another waiter from the old list.
func (dp *dispatcher) forwardIfMoved(w *waiter, list *waiterList) {
	if w != nil && w.woken && w.list != list {
		dp.wakeList(w.list, 1)
	}
}

// forward wakes other waiters to take the messages that were reserved for w. Call it when w was woken but will not take
// any messages.
func (dp *dispatcher) forward(w *waiter) {
	n := max(1, dp.consumeWakeup(w))
	list := w.list
	if w.demand.selector != nil {
		// The waiter list belongs to the selector's cursor. That cursor may have been replaced since w began waiting,
		// so look the list up again.
		list, _ = dp.waitersOf(w.demand.selector, nil)
	}
	// Waiters in other lists may also be able to take the messages. Set the flag that makes wakeSkipped consider them.
	dp.waiters.wakeups.skipped = true
	if list != nil {
		dp.wakeList(list, n)
	}
	dp.wakeSkipped()
}

// consumeWakeup releases the messages that were reserved for x when x was woken, and returns their number. Call it when
// a woken waiter runs or is canceled.
func (dp *dispatcher) consumeWakeup(x *waiter) (reserved int) {
	if x == nil || x.reserved == 0 {
		return 0
	}
	reserved, x.reserved = x.reserved, 0
	c := &dp.waiters.wakeups
	c.waiters--
	c.reserved -= reserved
	if x.demand.selector == nil {
		return reserved
	}
	if c.withSelector--; c.withSelector == 0 {
		n, turns := c.deferred, c.deferredGroups
		c.deferred, c.deferredGroups = 0, 0
		if n > 0 {
			dp.wake(n)
		}
		if dp.sticky != nil {
			dp.waiters.signalSticky(turns)
		}
	}
	return reserved
}

// fairShare returns how many messages a receive may take: the messages reserved for it, plus an equal share
// of the unreserved messages, up to limit. A receive that never waits (poll is true) is not restricted.
func (dp *dispatcher) fairShare(limit int, poll bool, w *waiter) int {
	own := dp.consumeWakeup(w)
	c := &dp.waiters.wakeups
	sharing := max(c.waiters+1, c.expected)
	if own == 0 && c.expected > 0 {
		c.expected--
	}
	if sharing == 1 || poll {
		return limit
	}
	free := max(0, dp.lanes.estimateReady()-c.reserved-own)
	share := own + (free+sharing-1)/sharing
	if c.waiters == 0 {
		// No other waiter has been woken, so nobody else is about to take a message. Let this receive take at least
		// one.
		share = max(share, 1)
	}
	return min(share, limit)
}

// unreserved estimates how many ready messages are not reserved for a woken waiter.
//
// The caller must already know that a message may be ready. If no waiter has been woken, unreserved relies on that and
// returns at least 1, even for an empty queue.
func (dp *dispatcher) unreserved() int {
	n := dp.lanes.estimateReady() - dp.waiters.wakeups.reserved
	if dp.waiters.wakeups.waiters == 0 {
		return max(n, 1)
	}
	return max(n, 0)
}
