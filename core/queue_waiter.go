package core

// maxExpected bounds how many receives leave something to others that do not wait yet.
const maxExpected = 16

// waitQueue holds the parked receives of one queue and divides ready messages fairly among them. Receives
// with a selector are parked in the list of their selector cursor.
type waitQueue struct {
	plain   waiterList // receives that accept any message
	sticky  waiterList // receives of sticky consumers
	wakeups wakeups
}

// wakeups is what a queue knows of those that it has woken and that have not looked
// yet, so that each gets its share of what became ready, whoever is faster.
type wakeups struct {
	parkedAt uint64 // counts waiters that went to the end of a list
	waiters  int    // that were woken and have not looked
	reserved int    // messages that they were woken for
	expected int    // receives that are expected back soon: of those that shared what came last
	// skipped says that somebody was left out for their sake: once they have looked,
	// others do, if something is left.
	skipped     bool
	virtualTime uint64 // see turnOf

	// Those with a selector look first: others might take the little that they can have.
	withSelector   int // of waiters, those with a selector
	deferred       int // messages that those without are woken for then
	deferredGroups int // the same for groups that no consumer has
}

// waiter is one parked receive. Everything but ch is guarded by the queue.
type waiter struct {
	ch         chan struct{} // one token: look again
	ready      func()        // called in the place of a token, of a Watch
	want       int           // messages that it takes at most
	options    *ReceiveOptions
	woken      bool        // the token has been sent: the waiter is out of the list
	last       bool        // its time is over: it looks once more and is not parked again
	reserved   int         // messages that it was woken for, until it has looked
	parkedAt   uint64      // the lower, the longer it has waited
	list       *waiterList // the one that it is or was in
	prev, next *waiter
}

// waiterList is a queue's parked receives, oldest first: those without a selector,
// or those with one and the same.
type waiterList struct {
	first, last *waiter
	n           int
	virtualTime uint64 // see turnOf
	skipped     bool   // of a selector: others were woken for something that it selects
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
	x.prev, x.next = nil, nil
	x.setConsumerWaiter(nil)
	w.n--
}

// setConsumerWaiter notes the parked receive of x's consumer.
func (w *waiter) setConsumerWaiter(parked *waiter) {
	if c := w.options.Consumer; c != nil {
		c.waiter = parked
	}
}

func (wq *waitQueue) park(w *waiterList, x *waiter) {
	wq.wakeups.parkedAt++
	x.parkedAt = wq.wakeups.parkedAt
	x.list, x.prev, x.next, x.woken = w, w.last, nil, false
	x.setConsumerWaiter(x)
	if w.last != nil {
		w.last.next = x
	} else {
		w.first = x
	}
	w.last = x
	w.n++
}

// parkAgain parks a waiter that found nothing. One that was woken keeps its turn;
// one that has not waited yet goes behind the others.
func (wq *waitQueue) parkAgain(w *waiterList, x *waiter) {
	if !x.woken {
		wq.park(w, x)
		return
	}
	x.list, x.prev, x.next, x.woken = w, nil, w.first, false
	x.setConsumerWaiter(x)
	if w.first != nil {
		w.first.prev = x
	} else {
		w.last = x
	}
	w.first = x
	w.n++
}

// signal wakes those that have waited longest, in one list or in two, for n messages.
// What there is is shared evenly among all that wait, and those that were woken
// before and have not looked yet.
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

// signalOne gives a token to a waiter, for n messages.
func (wq *waitQueue) signalOne(x *waiter, n int) {
	x.list.remove(x)
	x.woken, x.reserved = true, n
	wq.wakeups.waiters++
	wq.wakeups.reserved += n
	if x.options.Selector != nil {
		wq.wakeups.withSelector++
	}
	if x.ready != nil {
		x.ready() // x is its receiver's again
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

// signalSticky wakes consumers for n groups that nobody has.
func (wq *waitQueue) signalSticky(n int) {
	if wq.wakeups.withSelector > 0 {
		wq.wakeups.deferredGroups += n
	} else {
		wq.signal(n, &wq.sticky, nil)
	}
}

// assign decides whom a message of l is for that selectors of several views, or one,
// select: waiters of one of these, or, if it returns nil, those without a selector.
// So each that waits gets about as many of them as any other.
func (wq *waitQueue) assign(cursors []*selectorCursor, l *lane) *selectorCursor {
	if len(cursors) == 0 {
		return nil
	}
	const turn = 1 << 20 // divided among the waiters of a list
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

// markSkipped notes the views that have waiters which were left out: all but one.
func (wq *waitQueue) markSkipped(cursors []*selectorCursor, except *selectorCursor) {
	for _, v := range cursors {
		if v != except && v.waiters.n > 0 {
			v.waiters.skipped, wq.wakeups.skipped = true, true
		}
	}
}

// waitersOf returns where receives of that kind are parked, and whether there may be
// something for them. There is no list when the view of a selector has been
// forgotten.
func (dp *dispatcher) waitersOf(o *ReceiveOptions, to *Consumer) (list *waiterList, available bool) {
	if to != nil {
		return &dp.waiters.sticky, dp.sticky.available(to)
	}
	if o.Selector == nil {
		return &dp.waiters.plain, dp.lanes.available()
	}
	v := dp.selectors.cursors[o.Selector.Text()]
	if v == nil {
		return nil, true
	}
	return &v.waiters, v.available()
}

// parked counts the waiters.
func (dp *dispatcher) parked() int {
	n := dp.waiters.plain.n + dp.waiters.sticky.n
	for _, v := range dp.selectors.cursors {
		n += v.waiters.n
	}
	return n
}

// wake wakes waiters that take any message. Those with selectors are woken where a
// message becomes ready that they select.
func (dp *dispatcher) wake(n int) {
	if dp.lanes.fifo() {
		n = min(n, len(dp.lanes.ring)) // one takes what it can of a group
	}
	if dp.waiters.wakeups.withSelector > 0 {
		dp.waiters.wakeups.deferred += n
		return
	}
	var consumers *waiterList // a group wakes who may have it when it has its turn
	if dp.waiters.sticky.n > 0 && dp.lanes.hasUngrouped() {
		consumers = &dp.waiters.sticky
	}
	dp.waiters.signal(n, &dp.waiters.plain, consumers)
	dp.wakeSkipped()
}

// wakeList wakes waiters of a list, and who stands in line with them.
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

// wakeSkipped wakes those that were left out, if all that were woken have looked and
// have left something.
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
		dp.waiters.wakeups.skipped = true // then the others
		return
	}
	if dp.lanes.available() {
		dp.wake(dp.unreserved())
	}
	if g := dp.sticky; g != nil && len(g.free) > 0 {
		dp.waiters.signalSticky(len(g.free))
	}
}

// wakeNext passes the token of a receive on that has taken something: there may be
// more.
func (dp *dispatcher) wakeNext(o *ReceiveOptions, to *Consumer, w *waiter) {
	list, available := dp.waitersOf(o, to)
	if g := dp.sticky; g != nil && list == &dp.waiters.sticky {
		available = g.available(nil) // its own groups are for nobody else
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

// wakeAll makes every waiter look again: the queue is gone, or the node drains.
func (dp *dispatcher) wakeAll() {
	dp.waiters.signalAll(&dp.waiters.plain)
	dp.waiters.signalAll(&dp.waiters.sticky)
	for _, v := range dp.selectors.cursors {
		dp.waiters.signalAll(&v.waiters)
	}
}

// forwardIfMoved passes on the token of a waiter whose place is in another list now: its
// consumer has begun, or ceased, to have groups to itself.
func (dp *dispatcher) forwardIfMoved(w *waiter, list *waiterList) {
	if w != nil && w.woken && w.list != list {
		dp.wakeList(w.list, 1)
	}
}

// forward x
func (dp *dispatcher) forward(w *waiter) {
	n := max(1, dp.consumeWakeup(w))
	list := w.list
	if w.options.Selector != nil {
		list, _ = dp.waitersOf(w.options, nil) // the view may be another
	}
	dp.waiters.wakeups.skipped = true // who stands in another list may take it
	if list != nil {
		dp.wakeList(list, n)
	}
	dp.wakeSkipped()
}

// consumeWakeup ends the call of a waiter, which looks now or has gone, and returns for how
// many messages it was woken.
func (dp *dispatcher) consumeWakeup(x *waiter) (reserved int) {
	if x == nil || x.reserved == 0 {
		return 0
	}
	reserved, x.reserved = x.reserved, 0
	c := &dp.waiters.wakeups
	c.waiters--
	c.reserved -= reserved
	if x.options.Selector == nil {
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

// fairShare returns how many messages a receive takes at most: what it was woken for,
// and its share of what nobody was.
func (dp *dispatcher) fairShare(o *ReceiveOptions, w *waiter) int {
	own := dp.consumeWakeup(w)
	c := &dp.waiters.wakeups
	sharing := max(c.waiters+1, c.expected)
	if own == 0 && c.expected > 0 {
		c.expected--
	}
	if sharing == 1 || o.Wait == 0 && o.Watch == nil {
		return o.Max
	}
	free := max(0, dp.lanes.estimateReady()-c.reserved-own)
	share := own + (free+sharing-1)/sharing
	if c.waiters == 0 {
		share = max(share, 1) // nobody else is about to look
	}
	return min(share, o.Max)
}

// unreserved counts the messages that nobody was woken for, where something is known to
// be ready.
func (dp *dispatcher) unreserved() int {
	n := dp.lanes.estimateReady() - dp.waiters.wakeups.reserved
	if dp.waiters.wakeups.waiters == 0 {
		return max(n, 1)
	}
	return max(n, 0)
}
