package core

// maxBack bounds how many receives leave something to others that do not wait yet.
const maxBack = 16

// calls is what a queue knows of those that it has woken and that have not looked
// yet, so that each gets its share of what became ready, whoever is faster.
type calls struct {
	parkedAt uint64 // counts waiters that went to the end of a list
	waiters  int    // that were woken and have not looked
	promised int    // messages that they were woken for
	back     int    // receives that are expected back soon: of those that shared what came last
	// behind says that somebody was left out for their sake: once they have looked,
	// others do, if something is left.
	behind bool
	given  uint64 // see turnOf

	// Those with a selector look first: others might take the little that they can have.
	selecting int // of waiters, those with a selector
	held      int // messages that those without are woken for then
	heldTurns int // the same for groups that no consumer has
}

// waiter is one parked receive. Everything but ch is guarded by the queue.
type waiter struct {
	ch         chan struct{} // one token: look again
	ready      func()        // called in the place of a token, of a Watch
	want       int           // messages that it takes at most
	options    *ReceiveOptions
	woken      bool        // the token has been sent: the waiter is out of the list
	last       bool        // its time is over: it looks once more and is not parked again
	promised   int         // messages that it was woken for, until it has looked
	parkedAt   uint64      // the lower, the longer it has waited
	list       *waiterList // the one that it is or was in
	prev, next *waiter
}

// waiterList is a queue's parked receives, oldest first: those without a selector,
// or those with one and the same.
type waiterList struct {
	first, last *waiter
	n           int
	given       uint64 // see turnOf
	left        bool   // of a selector: others were woken for something that it selects
}

func (q *queue) pushBack(w *waiterList, x *waiter) {
	q.calls.parkedAt++
	x.parkedAt = q.calls.parkedAt
	x.list, x.prev, x.next, x.woken = w, w.last, nil, false
	x.ofConsumer(x)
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
func (q *queue) parkAgain(w *waiterList, x *waiter) {
	if !x.woken {
		q.pushBack(w, x)
		return
	}
	x.list, x.prev, x.next, x.woken = w, nil, w.first, false
	x.ofConsumer(x)
	if w.first != nil {
		w.first.prev = x
	} else {
		w.last = x
	}
	w.first = x
	w.n++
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
	x.ofConsumer(nil)
	w.n--
}

// ofConsumer notes the parked receive of x's consumer.
func (w *waiter) ofConsumer(parked *waiter) {
	if c := w.options.Consumer; c != nil {
		c.waiter = parked
	}
}

// call wakes those that have waited longest, in one list or in two, for n messages.
// What there is is shared evenly among all that wait, and those that were woken
// before and have not looked yet.
func (q *queue) call(n int, a, b *waiterList) {
	waiting := a.n
	if b != nil {
		waiting += b.n
	}
	if waiting == 0 || n <= 0 {
		return
	}
	sharing := waiting + q.calls.waiters
	q.calls.back = min(sharing, maxBack)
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
		q.callOne(x, share)
	}
}

// callOne gives a token to a waiter, for n messages.
func (q *queue) callOne(x *waiter, n int) {
	x.list.remove(x)
	x.woken, x.promised = true, n
	q.calls.waiters++
	q.calls.promised += n
	if x.options.Selector != nil {
		q.calls.selecting++
	}
	if x.ready != nil {
		x.ready() // x is its receiver's again
		return
	}
	x.ch <- struct{}{}
}

// answer ends the call of a waiter, which looks now or has gone, and returns for how
// many messages it was woken.
func (q *queue) answer(x *waiter) (promised int) {
	if x == nil || x.promised == 0 {
		return 0
	}
	promised, x.promised = x.promised, 0
	c := &q.calls
	c.waiters--
	c.promised -= promised
	if x.options.Selector == nil {
		return promised
	}
	if c.selecting--; c.selecting == 0 {
		n, turns := c.held, c.heldTurns
		c.held, c.heldTurns = 0, 0
		if n > 0 {
			q.wake(n)
		}
		q.wakeForTurns(turns)
	}
	return promised
}

// shareOf returns how many messages a receive takes at most: what it was woken for,
// and its share of what nobody was.
func (q *queue) shareOf(o *ReceiveOptions, w *waiter) int {
	own := q.answer(w)
	c := &q.calls
	sharing := max(c.waiters+1, c.back)
	if own == 0 && c.back > 0 {
		c.back--
	}
	if sharing == 1 || o.Wait == 0 && o.Watch == nil {
		return o.Max
	}
	free := max(0, q.readyAtLeast()-c.promised-own)
	share := own + (free+sharing-1)/sharing
	if c.waiters == 0 {
		share = max(share, 1) // nobody else is about to look
	}
	return min(share, o.Max)
}

// unpromised counts the messages that nobody was woken for, where something is known to
// be ready.
func (q *queue) unpromised() int {
	n := q.readyAtLeast() - q.calls.promised
	if q.calls.waiters == 0 {
		return max(n, 1)
	}
	return max(n, 0)
}

// readyAtLeast counts what is ready as far as memory knows: messages, or, on FIFO
// queues, groups.
func (q *queue) readyAtLeast() int {
	const maxLanes = 16 // that are looked into
	if q.fifo() {
		return len(q.ring)
	}
	n := q.due.back + q.due.win.len() + q.tail.readyAtLeast(q.durTail)
	if q.due.hot {
		n += pageEntries
	}
	for i, l := range q.ring {
		if i == maxLanes {
			return n + len(q.ring) - i
		}
		if l != q.tail {
			n += l.readyAtLeast(q.durTail)
		}
	}
	return n
}

// readyAtLeast counts what is ready in a lane, up to the newest message that is
// durable. What only storage knows counts as a page.
func (l *lane) readyAtLeast(durTail Seq) int {
	n := l.back + l.win.upTo(durTail)
	if l.spill != 0 || !l.atTail && l.next <= durTail {
		n += pageEntries
	}
	return n
}

// wake wakes waiters that take any message. Those with selectors are woken where a
// message becomes ready that they select.
func (q *queue) wake(n int) {
	if q.fifo() {
		n = min(n, len(q.ring)) // one takes what it can of a group
	}
	if q.calls.selecting > 0 {
		q.calls.held += n
		return
	}
	var consumers *waiterList // a group wakes who may have it when it has its turn
	if g := q.groups; g != nil && g.waiters.n > 0 && q.ungrouped() {
		consumers = &g.waiters
	}
	q.call(n, &q.waiters, consumers)
	q.callBehind()
}

// callFrom wakes waiters of a list, and who stands in line with them.
func (q *queue) callFrom(list *waiterList, n int) {
	switch {
	case list == &q.waiters:
		q.wake(n)
	case q.groups != nil && list == &q.groups.waiters:
		q.wakeForTurns(n)
	default:
		q.call(n, list, nil)
	}
}

// callBehind wakes those that were left out, if all that were woken have looked and
// have left something.
func (q *queue) callBehind() {
	if !q.calls.behind || q.calls.waiters > 0 {
		return
	}
	q.calls.behind = false
	for _, v := range q.views {
		if !v.waiters.left {
			continue
		}
		v.waiters.left = false
		if v.waiters.n > 0 && q.selects(v) {
			q.call(1, &v.waiters, nil)
		}
	}
	if q.calls.waiters > 0 {
		q.calls.behind = true // then the others
		return
	}
	if q.available() {
		q.wake(q.unpromised())
	}
	if g := q.groups; g != nil && len(g.free) > 0 {
		q.wakeForTurns(len(g.free))
	}
}

// turnOf decides whom a message of l is for that selectors of several views, or one,
// select: waiters of one of these, or, if it returns nil, those without a selector.
// So each that waits gets about as many of them as any other.
func (q *queue) turnOf(views []*view, l *lane) *view {
	if len(views) == 0 {
		return nil
	}
	const turn = 1 << 20 // divided among the waiters of a list
	var whose *view
	var list *waiterList
	n := q.waiters.n
	if g := q.groups; g != nil {
		switch {
		case l == nil || l == q.tail || l.holder == nil:
			n += g.waiters.n
		case l.holder.waiter != nil:
			n++
		}
	}
	if n > 0 {
		list = &q.waiters
	}
	for _, v := range views {
		if v.waiters.n > 0 && (list == nil || v.waiters.given < list.given) {
			whose, list, n = v, &v.waiters, v.waiters.n
		}
	}
	if list != nil {
		q.calls.given = max(q.calls.given, list.given)
		list.given = q.calls.given + turn/uint64(n)
	}
	q.leaveBehind(views, whose)
	return whose
}

// leaveBehind notes the views that have waiters which were left out: all but one.
func (q *queue) leaveBehind(views []*view, but *view) {
	for _, v := range views {
		if v != but && v.waiters.n > 0 {
			v.waiters.left, q.calls.behind = true, true
		}
	}
}

// wakeForTurns wakes consumers for n groups that nobody has.
func (q *queue) wakeForTurns(n int) {
	switch {
	case q.groups == nil:
	case q.calls.selecting > 0:
		q.calls.heldTurns += n
	default:
		q.call(n, &q.groups.waiters, nil)
	}
}

// wakeAll makes every waiter look again: the queue is gone, or the node drains.
func (q *queue) wakeAll() {
	all := func(list *waiterList) {
		for list.first != nil {
			q.callOne(list.first, 1)
		}
	}
	all(&q.waiters)
	if g := q.groups; g != nil {
		all(&g.waiters)
	}
	for _, v := range q.views {
		all(&v.waiters)
	}
}
