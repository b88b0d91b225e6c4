package lanes

import (
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// maxExpected caps wakeups.expected, the estimate of how many receivers will soon ask for messages.
const maxExpected = 16

// waitQueue holds the receives that are waiting for messages from one queue, and divides ready messages fairly among
// them. A receive with a selector waits in a separate list, SelectorCursor.Waiters.
type waitQueue struct {
	Plain   waiterList // receives that accept any message
	Sticky  waiterList // receives of sticky consumers that have no selector
	Standby waiterList // receives from a paused queue, and of subscribers over which another one has precedence
	Paced   pacedLines // receives that have found a message, and wait for the queue's delivery rate
	Wakeups wakeups
}

// wakeups tracks the receivers that have been woken but have not run yet, so that no other receiver takes the messages
// reserved for the woken ones.
type wakeups struct {
	parkedAt uint64 // source of Waiter.parkedAt, which numbers waiters in arrival order
	Waiters  int    // signaled waiters that have not run yet
	Reserved int    // messages reserved for those waiters
	// expected estimates how many receivers will soon ask for more messages, so that Dispatcher.Portion can leave
	// some for each. The estimate starts as the number of receivers that were waiting at the last wakeup.
	expected int
	// Skipped is set if a waiter could have taken a message but was not woken, because the message was meant for
	// another waiter. The skipped waiter is woken if messages remain after all woken waiters have run.
	Skipped bool
	// plainSkipped is set if a sticky consumer was woken in place of a waiter that ignores groups. The message may belong to
	// another consumer's group, and then only the latter waiter can take it.
	plainSkipped bool
	virtualTime  uint64 // counter used to share messages fairly among waiter lists; see waitQueue.assign

	// A waiter with a selector may match only a few messages. To keep other waiters from taking those messages first,
	// waiters without a selector are woken only after every woken waiter with a selector has run.
	WithSelector int // number of woken waiters with a selector that have not run yet
	// Withheld counts the ready messages for which no waiter will be woken until WithSelector drops to 0.
	Withheld int
	// WithheldGroups counts the unassigned sticky groups for which no waiter is woken until WithSelector drops to 0.
	WithheldGroups int
}

// Waiter is a receive that is waiting for messages. All fields except Signal are guarded by the queue lock.
type Waiter struct {
	Signal     chan struct{} // receives one signal per wakeup
	Ready      func()        // Watch callback, used instead of Signal
	Want       int           // maximum number of messages
	Demand     Demand
	Parked     bool        // in its list
	Woken      bool        // signaled and removed from its list
	Last       bool        // the wait has timed out; try to receive once more, but do not wait again
	reserved   int         // number of messages reserved for this waiter until it runs
	parkedAt   uint64      // arrival order
	List       *waiterList // current or most recent list
	prev, Next *Waiter
}

// Renew prepares the waiter for another receive, and takes it out of its list if it has not been woken.
func (w *Waiter) Renew(want int, d Demand) {
	if w.Parked {
		w.List.Remove(w)
	}
	w.Want = want
	w.Demand = d
}

// TimeOut keeps the waiter's next receive from waiting again.
func (w *Waiter) TimeOut() { w.Last = true }

// ClearWakeup is called once the waiter has used or forwarded its wakeup. It needs no lock, because the waiter is in no list.
func (w *Waiter) ClearWakeup() { w.Woken = false }

// Demand says which messages a waiting receive can take, and how it leases them.
type Demand struct {
	Selector *selector.Selector // nil if any message will do
	Holder   *GroupHolder       // nil unless the receive has a sticky consumer
	Session  bool               // the leases belong to a session
	Passive  bool               // the receive gives no reason to fetch messages from elsewhere
}

// waiterList is a linked list of waiting receives that compete for the same messages, oldest first.
type waiterList struct {
	First, last *Waiter
	Len         int
	virtualTime uint64 // fairness counter: the list with the lowest value gets the next message
	// Skipped is set if a waiter in this list could have taken a message but was not woken. See wakeups.Skipped.
	Skipped bool
}

func (w *waiterList) Remove(x *Waiter) {
	if x.prev != nil {
		x.prev.Next = x.Next
	} else {
		w.First = x.Next
	}
	if x.Next != nil {
		x.Next.prev = x.prev
	} else {
		w.last = x.prev
	}
	x.prev = nil
	x.Next = nil
	x.Parked = false
	x.setConsumerWaiter(nil)
	w.Len--
}

// setConsumerWaiter lets the dispatcher find a sticky consumer's waiting receive in order to wake it. Pass w when w
// starts waiting, and nil when w stops. It does nothing for a receive without such a consumer.
func (w *Waiter) setConsumerWaiter(parked *Waiter) {
	if c := w.Demand.Holder; c != nil {
		c.Waiter = parked
	}
}

func (wq *waitQueue) Park(w *waiterList, x *Waiter) {
	wq.Wakeups.parkedAt++
	x.parkedAt = wq.Wakeups.parkedAt
	x.List = w
	x.prev = w.last
	x.Next = nil
	x.Parked = true
	x.Woken = false
	x.setConsumerWaiter(x)
	if w.last != nil {
		w.last.Next = x
	} else {
		w.First = x
	}
	w.last = x
	w.Len++
}

// ParkAgain adds receive x to waiter list w after x has found no message. If x had already waited and been woken, it
// goes to the front so that it does not lose its turn. Otherwise it goes to the back.
func (wq *waitQueue) ParkAgain(w *waiterList, x *Waiter) {
	if !x.Woken {
		wq.Park(w, x)
		return
	}
	x.List = w
	x.prev = nil
	x.Next = w.First
	x.Parked = true
	x.Woken = false
	x.setConsumerWaiter(x)
	if w.First != nil {
		w.First.prev = x
	} else {
		w.last = x
	}
	w.First = x
	w.Len++
}

// signal wakes waiters from lists a and b, oldest first, to receive n messages. List b may be nil.
//
// Each waiter gets an equal share of the messages. Waiters that were woken earlier but have not run yet are included
// when the share is computed.
func (wq *waitQueue) signal(n int, a, b *waiterList) {
	waiting := a.Len
	if b != nil {
		waiting += b.Len
	}
	if waiting == 0 || n <= 0 {
		return
	}
	sharing := waiting + wq.Wakeups.Waiters
	wq.Wakeups.expected = min(sharing, maxExpected)
	for ; n > 0; sharing-- {
		x := a.First
		if b != nil && b.First != nil && (x == nil || b.First.parkedAt < x.parkedAt) {
			x = b.First
		}
		if x == nil {
			return
		}
		portion := min((n-1)/sharing+1, x.Want)
		n -= portion
		wq.signalOne(x, portion)
	}
}

// signalOne wakes x and reserves n messages for it.
func (wq *waitQueue) signalOne(x *Waiter, n int) {
	x.List.Remove(x)
	x.Woken = true
	x.reserved = n
	wq.Wakeups.Waiters++
	wq.Wakeups.Reserved += n
	if x.Demand.Selector != nil {
		wq.Wakeups.WithSelector++
	}
	if x.Ready != nil {
		x.Ready() // the callback may trigger a receive that reuses x, so do not touch x afterward
		return
	}
	x.Signal <- struct{}{}
}

// signalAll wakes every waiter in list.
func (wq *waitQueue) signalAll(list *waiterList) {
	for list.First != nil {
		wq.signalOne(list.First, 1)
	}
}

// signalSticky wakes sticky consumers so that they can claim n message groups that have no consumer yet.
func (wq *waitQueue) signalSticky(n int) {
	if wq.Wakeups.WithSelector > 0 {
		wq.Wakeups.WithheldGroups += n
	} else {
		wq.signal(n, &wq.Sticky, nil)
	}
}

// assign decides which waiter list gets a message from lane l. Each of the given cursors represents a selector that
// matches the message. assign returns the chosen list's cursor, or nil if it chooses the waiters without a selector.
//
// The choice uses weighted fair queuing:
//   - Each waiter list has a counter, called its virtual time.
//   - The list with the lowest counter gets the message, and its counter goes up.
//   - The increase is smaller for a list with more waiters, so every waiter gets a similar share.
func (wq *waitQueue) assign(cursors []*SelectorCursor, l *Lane) *SelectorCursor {
	if len(cursors) == 0 {
		return nil
	}
	const stride = 1 << 20 // serving a list advances its virtualTime by stride / (number of waiters)
	var chosen *SelectorCursor
	var list *waiterList
	n := wq.Plain.Len
	switch {
	case l == nil || l.Holder == nil:
		n += wq.Sticky.Len
	case l.Holder.Waiter != nil && l.Holder.Waiter.List == &wq.Sticky:
		n++
	}
	if n > 0 {
		list = &wq.Plain
	}
	for _, v := range cursors {
		if v.Waiters.Len > 0 && (list == nil || v.Waiters.virtualTime < list.virtualTime) {
			chosen = v
			list = &v.Waiters
			n = v.Waiters.Len
		}
	}
	if list != nil {
		wq.Wakeups.virtualTime = max(wq.Wakeups.virtualTime, list.virtualTime)
		list.virtualTime = wq.Wakeups.virtualTime + stride/uint64(n)
	}
	wq.markSkipped(cursors, chosen)
	return chosen
}

// markSkipped remembers which waiters were passed over for a message.
//
// A message can match several selectors, but it is assigned to only one receiver. markSkipped flags the waiter lists of
// the other selectors. If the chosen receiver does not take the message, WakeSkipped wakes those waiters.
func (wq *waitQueue) markSkipped(cursors []*SelectorCursor, except *SelectorCursor) {
	for _, v := range cursors {
		if v != except && v.Waiters.Len > 0 {
			v.Waiters.Skipped = true
			wq.Wakeups.Skipped = true
		}
	}
}

// WaitersOf returns the list on which a receive should wait, given its selector and its sticky consumer, which may both
// be nil. It also reports whether a message may already be available for that receive.
//
// If the receive uses a selector, the list belongs to that selector's cursor. The list is nil if the cursor has been
// discarded.
func (dp *Dispatcher) WaitersOf(sel *selector.Selector, to *GroupHolder) (list *waiterList, available bool) {
	if sel == nil && to != nil {
		return &dp.Waiters.Sticky, dp.order.first(to) != nil || dp.lanes.hasUngrouped()
	}
	if sel == nil {
		return &dp.Waiters.Plain, dp.lanes.Available()
	}
	v := dp.Selectors.Cursors[sel.Text()]
	if v == nil {
		return nil, true
	}
	return &v.Waiters, v.available(to)
}

// Wanted reports whether a receive that is not passive is waiting with the cursor's selector.
func (v *SelectorCursor) Wanted() bool { return firstActive(&v.Waiters) != nil }

// Starve records that a receive that is not passive has found no message for the selector.
func (ss *selectorSet) Starve(sel *selector.Selector, user string, now int64) {
	if v := ss.Cursors[sel.Text()]; v != nil {
		v.StarvedAt = now
		v.StarvedUser = user
	}
}

// Wanted reports whether a receive that is not passive, and has no selector, is waiting for messages.
func (dp *Dispatcher) Wanted() bool {
	return firstActive(&dp.Waiters.Plain) != nil || firstActive(&dp.Waiters.Sticky) != nil
}

// firstActive returns the first waiter in a list that is not passive, or nil.
func firstActive(list *waiterList) *Waiter {
	w := list.First
	for w != nil && w.Demand.Passive {
		w = w.Next
	}
	return w
}

// Parked returns the number of receives that are waiting for messages.
func (dp *Dispatcher) Parked() int {
	n := dp.Waiters.Plain.Len + dp.Waiters.Sticky.Len + dp.Waiters.Paced.Len()
	for _, v := range dp.Selectors.Cursors {
		n += v.Waiters.Len
	}
	return n
}

// AtRest reports whether the dispatcher knows of no receiver, except perhaps for one waiter in the plain list.
func (dp *Dispatcher) AtRest() bool {
	wq := &dp.Waiters
	underway := wq.Wakeups.Waiters > 0 || dp.returning.Load() != 0
	special := dp.Sticky != nil || dp.Ranking.Len() > 0 || len(dp.Selectors.Cursors) > 0
	return !underway && !special && wq.Plain.Len <= 1 && dp.Parked()+wq.Standby.Len == wq.Plain.Len
}

// TakeWaiter removes and returns the waiter of a dispatcher that is at rest, without waking it. It returns nil if there
// is none.
func (dp *Dispatcher) TakeWaiter() *Waiter {
	w := dp.Waiters.Plain.First
	if w != nil {
		w.List.Remove(w)
		w.List = nil // it would keep the dispatcher in memory
	}
	return w
}

// Wake wakes enough waiters to receive n messages. It skips waiters that have a selector; selectorSet wakes those when
// a message matches.
func (dp *Dispatcher) Wake(n int) {
	if dp.lanes.FIFO() {
		// A FIFO group goes to only one receiver at a time, so limit n to the number of groups that may be ready.
		n = min(n, len(dp.lanes.Ring))
	}
	if dp.Waiters.Wakeups.WithSelector > 0 {
		dp.Waiters.Wakeups.Withheld += n
		return
	}
	// Dispatcher.Schedule wakes sticky consumers for the lanes of message groups.
	var consumers *waiterList
	if dp.Waiters.Sticky.Len > 0 && (dp.lanes.hasUngrouped() || dp.lanes.Config.Kind == settings.KindPriority) {
		consumers = &dp.Waiters.Sticky
	}
	dp.Waiters.signal(n, &dp.Waiters.Plain, consumers)
	dp.WakeSkipped()
}

// wakeList wakes enough waiters to receive n messages. The waiters come from the given list and from any other list
// that competes for the same messages.
func (dp *Dispatcher) wakeList(list *waiterList, n int) {
	switch {
	case list == &dp.Waiters.Plain:
		dp.Wake(n)
	case dp.Sticky != nil && list == &dp.Waiters.Sticky:
		dp.Waiters.signalSticky(n)
	default:
		dp.Waiters.signal(n, list, nil)
	}
}

// WakeSkipped gives a second chance to waiters that were passed over when messages were assigned. It wakes those
// waiters if messages remain after every previously woken waiter has run.
func (dp *Dispatcher) WakeSkipped() {
	if c := &dp.Waiters.Wakeups; c.plainSkipped && c.Waiters == 0 {
		c.plainSkipped = false
		if dp.lanes.Available() {
			dp.Waiters.signal(dp.unreserved(), &dp.Waiters.Plain, nil)
		}
	}
	if !dp.Waiters.Wakeups.Skipped || dp.Waiters.Wakeups.Waiters > 0 {
		return
	}
	dp.Waiters.Wakeups.Skipped = false
	for _, v := range dp.Selectors.Cursors {
		if !v.Waiters.Skipped {
			continue
		}
		v.Waiters.Skipped = false
		if v.Waiters.Len > 0 && dp.mayMatch(v) {
			dp.Waiters.signal(1, &v.Waiters, nil)
		}
	}
	if dp.Waiters.Wakeups.Waiters > 0 {
		// Waiters with a selector have priority and were just woken. Postpone waking the remaining waiters until the
		// woken ones have run.
		dp.Waiters.Wakeups.Skipped = true
		return
	}
	if dp.lanes.Available() {
		dp.Wake(dp.unreserved())
	}
	if dp.Sticky != nil {
		dp.Waiters.signalSticky(len(dp.order.free))
	}
}

// WakeNext is called after a successful receive. If the queue may have more ready messages, it wakes another waiter.
func (dp *Dispatcher) WakeNext(sel *selector.Selector, to *GroupHolder, w *Waiter) {
	if to != nil {
		to = new(GroupHolder) // no other waiter could take the messages of this consumer's groups
	}
	list, available := dp.WaitersOf(sel, to)
	stickyWaiting := list == &dp.Waiters.Plain && dp.Waiters.Sticky.Len > 0
	if available && list != nil && (list.Len > 0 || stickyWaiting) {
		if dp.unreserved() > 0 {
			dp.wakeList(list, 1)
		} else {
			list.Skipped = true
			dp.Waiters.Wakeups.Skipped = true
		}
	}
	dp.ForwardIfMoved(w, list)
}

// WakeAll wakes every waiter, so that each sees that the queue was deleted or the ACL has changed.
func (dp *Dispatcher) WakeAll() {
	dp.Waiters.signalAll(&dp.Waiters.Plain)
	dp.Waiters.signalAll(&dp.Waiters.Sticky)
	dp.Waiters.signalAll(&dp.Waiters.Standby)
	dp.Waiters.signalAll(&dp.Waiters.Paced.Singles)
	dp.Waiters.signalAll(&dp.Waiters.Paced.Batches)
	for _, v := range dp.Selectors.Cursors {
		dp.Waiters.signalAll(&v.Waiters)
	}
}

// heldBack reports whether w is waiting, or last waited, for something other than a message.
func (wq *waitQueue) heldBack(w *Waiter) bool {
	return w.List == &wq.Standby || w.List == &wq.Paced.Singles || w.List == &wq.Paced.Batches
}

// firstPoller returns the first waiting receive that is not passive, and has no selector or sticky consumer, or nil.
func (wq *waitQueue) firstPoller() *Waiter {
	if w := firstActive(&wq.Plain); w != nil {
		return w
	}
	for _, line := range []*waiterList{&wq.Paced.Singles, &wq.Paced.Batches} {
		for w := line.First; w != nil; w = w.Next {
			if d := &w.Demand; !d.Passive && d.Selector == nil && d.Holder == nil {
				return w
			}
		}
	}
	return nil
}

// ForwardIfMoved prevents a lost wakeup when waiter w changes waiter lists. The list argument is the list to which w
// belongs now.
//
// After w is woken for a message, the departure of its sticky consumer can move w to
// a different waiter list. Then w might not take the message, and no other waiter would know about it. So if w has
// changed lists, ForwardIfMoved wakes another waiter from the old list.
func (dp *Dispatcher) ForwardIfMoved(w *Waiter, list *waiterList) {
	if w != nil && w.Woken && w.List != list && !dp.Waiters.heldBack(w) {
		dp.wakeList(w.List, 1)
	}
}

// Forward wakes other waiters to take the messages that were reserved for w. Call it when w was woken but will not take
// any messages.
func (dp *Dispatcher) Forward(w *Waiter) {
	if !w.Demand.Passive && w.Demand.Selector == nil {
		dp.endYield()
	}
	n := max(1, dp.consumeWakeup(w))
	list := w.List
	if w.Demand.Selector != nil {
		// The waiter list belongs to the selector's cursor. That cursor may have been replaced since w began waiting,
		// so look the list up again.
		list, _ = dp.WaitersOf(w.Demand.Selector, nil)
	}
	// Waiters in other lists may also be able to take the messages. Set the flag that makes WakeSkipped consider them.
	dp.Waiters.Wakeups.Skipped = true
	if list != nil {
		dp.wakeList(list, n)
	}
	dp.WakeSkipped()
}

// consumeWakeup releases the messages that were reserved for x when x was woken, and returns their number. Call it when
// a woken waiter runs or is canceled.
func (dp *Dispatcher) consumeWakeup(x *Waiter) (reserved int) {
	if x == nil || x.reserved == 0 {
		return 0
	}
	reserved = x.reserved
	x.reserved = 0
	c := &dp.Waiters.Wakeups
	c.Waiters--
	c.Reserved -= reserved
	if x.Demand.Selector == nil {
		return reserved
	}
	c.WithSelector--
	if c.WithSelector == 0 {
		n := c.Withheld
		groups := c.WithheldGroups
		c.Withheld = 0
		c.WithheldGroups = 0
		if n > 0 {
			dp.Wake(n)
		}
		if dp.Sticky != nil {
			dp.Waiters.signalSticky(groups)
		}
	}
	return reserved
}

// Portion returns how many messages a receive may take: the messages reserved for it, plus an equal part
// of the unreserved messages, up to limit. A receive that never waits (poll is true) is not restricted.
func (dp *Dispatcher) Portion(limit int, poll bool, w *Waiter) int {
	own := dp.consumeWakeup(w)
	c := &dp.Waiters.Wakeups
	if own > 0 && w.Demand.Holder != nil && dp.Waiters.Plain.Len > 0 && !dp.lanes.FIFO() {
		c.plainSkipped = true
	}
	sharing := max(c.Waiters+1, c.expected)
	if own == 0 && c.expected > 0 {
		c.expected--
	}
	if sharing == 1 || poll {
		return limit
	}
	free := max(0, dp.lanes.estimateReady()-c.Reserved-own)
	portion := own + (free+sharing-1)/sharing
	if c.Waiters == 0 {
		// No other waiter has been woken, so nobody else is about to take a message. Let this receive take at least
		// one.
		portion = max(portion, 1)
	}
	return min(portion, limit)
}

// unreserved estimates how many ready messages are not reserved for a woken waiter.
//
// The caller must already know that a message may be ready. If no waiter has been woken, unreserved relies on that and
// returns at least 1, even for an empty queue.
func (dp *Dispatcher) unreserved() int {
	n := dp.lanes.estimateReady() - dp.Waiters.Wakeups.Reserved
	if dp.Waiters.Wakeups.Waiters == 0 {
		return max(n, 1)
	}
	return max(n, 0)
}
