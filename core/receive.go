package core

import (
	"cmp"
	"context"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// pick is a message that a receive has chosen.
type pick struct {
	ref            Ref
	rec            []byte // nil if it must be read from storage
	state          MessageState
	redelivered    bool
	requeued       bool // the message had a lease before this receive
	index          int32
	setState       bool           // write the delivery record now
	deferred       bool           // postpone writing the delivery record of this timed lease
	drop           bool           // delete the message instead of delivering it
	dropReason     discard.Reason // why the message is dropped; the zero value means that it has expired
	deadLetter     bool           // dead-letter the message instead of delivering it
	zeroVisibility bool           // the message becomes ready again immediately
	first          bool           // see Delivery.FirstOfGroup
}

// demand returns what the dispatcher needs to know about a waiting receive.
func (o *ReceiveOptions) demand() lanes.Demand {
	d := lanes.Demand{Selector: o.Selector, Session: o.Owner != nil}
	if o.Consumer != nil {
		d.Holder = &o.Consumer.groups
	}
	return d
}

// Receive leases up to o.Max messages and appends them to the out slice. It blocks until at least one message is
// available, o.Wait elapses or ctx is done. If other receivers are waiting, it takes only its fair share of the
// messages.
func (c *Client) Receive(ctx context.Context, name string, o ReceiveOptions, out []Delivery) ([]Delivery, error) {
	if o.Max = cmp.Or(o.Max, 1); o.Max < 1 || o.Visibility > MaxVisibility {
		return out, ErrInvalidArgument
	}
	if err := c.authorize(access.Read, name); err != nil {
		return out, err
	}
	o.client = c
	if o.Owner != nil && c.engine.life.isDraining() {
		return out, c.engine.life.checkServing()
	}
	for {
		if r := c.routerFor(name); r != nil {
			received, err := c.receiveVia(ctx, r, name, o)
			return append(out, received...), err
		}
		var err error
		if out, err = c.engine.receive(ctx, name, &o, out); err != errEvicted {
			return out, err
		}
	}
}

// receive leases messages of this shard's queue to o.client. It returns errEvicted if the caller must start again.
func (e *Engine) receive(ctx context.Context, name string, o *ReceiveOptions, out []Delivery) ([]Delivery, error) {
	q, err := e.queue(name)
	if err != nil {
		return out, err
	}
	e.events.noteReceive(q, o)
	n := len(out)
	out, err = q.receiveOrReplay(ctx, o, out)
	switch {
	case err != nil:
	case len(out) > n:
		// Check that this node is still the primary. After a failover, the old and the new primary could otherwise both
		// deliver these messages.
		err = e.life.checkServing()
	case o.Watch != nil && o.client.routerFor(name) != nil:
		err = errEvicted // the queue gained a partition on another shard just before the Watch was registered
	}
	if err == nil {
		q.meter.countDeliveries(out[n:])
		o.client.emitDelivered(name, out[n:])
		if len(e.tracers) > 0 {
			o.client.traceDeliveries(name, out[n:])
		}
	}
	return out, err
}

func (q *queue) receiveOrReplay(ctx context.Context, o *ReceiveOptions, out []Delivery) ([]Delivery, error) {
	if o.AttemptID == "" || q.config().Kind != settings.KindFIFO {
		return q.receiveOrWait(ctx, o, out)
	}
	out, repeated, err := q.replayAttempt(o, out)
	if repeated || err != nil || o.ReplayOnly {
		return out, err
	}
	n := len(out)
	out, err = q.receiveOrWait(ctx, o, out)
	if err == nil && len(out) > n {
		q.mu.Lock()
		q.attempts.add(&q.leases, o.AttemptID, out[n:], q.engine.clock.Now())
		q.mu.Unlock()
	}
	return out, err
}

func (q *queue) receiveOrWait(ctx context.Context, o *ReceiveOptions, out []Delivery) ([]Delivery, error) {
	n := len(out)
	if o.Watch != nil {
		return q.receiveOrWatch(o, out)
	}
	if o.Wait < 0 {
		o.Wait = q.config().ReceiveWait
	}
	out, err := q.receive(o, nil, out)
	if err != nil || len(out) > n {
		return out, err
	}
	if o.Wait == 0 {
		return out, nil
	}
	return q.longPoll(ctx, o, o.Wait, out)
}

// longPoll blocks until it receives a message, the wait elapses, ctx is done or the node drains.
func (q *queue) longPoll(ctx context.Context, o *ReceiveOptions, wait time.Duration, out []Delivery) ([]Delivery, error) {
	q.longPolls.Add(1)
	defer q.longPolls.Add(-1)
	timeout := time.NewTimer(wait)
	defer timeout.Stop()
	w := &lanes.Waiter{Signal: make(chan struct{}, 1), Want: o.Max, Demand: o.demand()}
	woken := !q.park(o, w)
	n := len(out)
	for {
		var over bool
		var err error
		if !woken {
			if o.client.routerFor(q.name) != nil {
				// The queue gained a partition on another shard before w was parked, so w has missed that wakeup.
				q.mu.Lock()
				q.wakeAllLocked()
				q.mu.Unlock()
			}
			over, err = q.await(ctx, w, timeout.C)
			if err != nil || over && !w.Woken {
				return out, err
			}
			if err := o.client.authorize(access.Read, q.name); err != nil {
				q.forwardWakeup(w)
				return out, err
			}
			if o.Alive != nil && !o.Alive() {
				q.forwardWakeup(w)
				return out, context.Canceled
			}
			if !over && o.client.routerFor(q.name) != nil {
				q.forwardWakeup(w)
				return out, errEvicted // the queue has gained a partition on another shard
			}
		}
		// If the wait is over but a wakeup arrived at the same time, receive once more without waiting again.
		w.Last = over
		out, err = q.receive(o, w, out)
		if err != nil {
			q.forwardWakeup(w)
		}
		if err != nil || len(out) > n || over {
			return out, err
		}
		woken = false
	}
}

// await blocks until the waiter is woken or the receive must end, for example because ctx was canceled.
//
// If the receive must end, await returns over=true. The waiter has then been removed from its list, and w.Woken reports
// whether a wakeup arrived at the same time.
func (q *queue) await(ctx context.Context, w *lanes.Waiter, timeout <-chan time.Time) (over bool, err error) {
	select {
	case <-w.Signal:
		return false, nil
	case <-timeout:
		q.unpark(w, nil)
		return true, nil
	case <-ctx.Done():
		if q.unpark(w, nil) {
			q.forwardWakeup(w)
		}
		return true, ctx.Err()
	case <-q.engine.life.failed:
		q.unpark(w, nil)
		return true, q.engine.life.failure
	case <-q.engine.life.draining:
		if q.unpark(w, nil) {
			q.forwardWakeup(w)
			w.Woken = false
		}
		return true, nil
	}
}

// park adds w to its waiter list. It returns false if the caller should retry the receive instead.
func (q *queue) park(o *ReceiveOptions, w *lanes.Waiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.deleted || q.evicted {
		return false
	}
	list, available := q.dispatch.WaitersOf(o.Selector, q.stickyConsumerLocked(o))
	if list == nil || available {
		return false
	}
	q.dispatch.Waiters.Park(list, w)
	return true
}

// unpark removes w from its waiter list and reports whether w had already been woken. The subscriber a, which may be
// nil, is the one that w receives for.
func (q *queue) unpark(w *lanes.Waiter, a *Attachment) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.use.touch(q, nil)
	if w.Woken {
		return true
	}
	if w.Parked {
		w.List.Remove(w)
	} else if a != nil {
		a.standby = nil
	}
	return false
}

// forwardWakeup wakes another waiter in place of w, which was woken but will not take the messages.
func (q *queue) forwardWakeup(w *lanes.Waiter) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dispatch.Forward(w)
}

// receive takes the available messages. If there are none and w is not nil, it adds w to the list of waiters.
func (q *queue) receive(o *ReceiveOptions, w *lanes.Waiter, out []Delivery) ([]Delivery, error) {
	n := len(out)
	for {
		var again bool
		var err error
		out, again, err = q.receiveOnce(o, w, out)
		if err != nil || len(out) > n || !again {
			return out, err
		}
		// Every chosen message was expired, dead-lettered or unreadable, so try again.
	}
}

func (q *queue) receiveOnce(o *ReceiveOptions, w *lanes.Waiter, out []Delivery) ([]Delivery, bool, error) {
	e := q.engine
	deadLetters := deadLetterTarget{q}.expected()
	var buf [10]pick
	q.mu.Lock()
	q.dispatch.ExpireUnattended()
	if o.Watch != nil {
		o.Watch.setReturning(q)
		if w.Parked { // the caller did not wait for the Watch to fire
			w.List.Remove(w)
		}
		w.Want, w.Demand = o.Max, o.demand()
	}
	if ok, err := o.Attachment.admitLocked(q, o.Watch); !ok {
		q.mu.Unlock()
		return out, false, err
	}
	picks, dead, err := q.findLocked(o, w, deadLetters, buf[:0])
	if err != nil {
		q.mu.Unlock()
		return out, false, err
	}
	if len(picks) == 0 && len(dead) == 0 {
		defer q.mu.Unlock()
		if o.Wait == 0 && o.Watch == nil && o.Owner == nil && q.rec.Config.Kind == settings.KindStandard && q.lanes.Available() && !q.lanes.AdmitLease() {
			_ = e.budget.Pool.Refuse() // increments the memory pool's Stats.Refused counter
			return out, false, ErrOverLimit
		}
		if list, _ := q.dispatch.WaitersOf(o.Selector, q.stickyConsumerLocked(o)); w != nil && !w.Last {
			q.dispatch.ForwardIfMoved(w, list)
			q.dispatch.Waiters.ParkAgain(list, w)
		}
		q.dispatch.WakeSkipped()
		return out, false, nil
	}
	commit, err := q.writePicksLocked(picks, o.Owner)
	if err == nil {
		q.dispatch.WakeNext(o.Selector, q.stickyConsumerLocked(o), w)
		q.dispatch.WakeSkipped()
	}
	q.mu.Unlock()
	if err != nil {
		return out, false, err
	}
	if len(dead) > 0 {
		if err := e.deadLetter(q, dead); err != nil {
			return out, false, err
		}
	}
	if commit != nil {
		if err := commit.wait(); err != nil {
			return out, false, err
		}
	}
	return q.deliver(picks, out), true, nil
}

// findLocked chooses the messages for a receive. If none is in memory, it reads pages from storage until it finds a
// message or reaches the end of the queue.
func (q *queue) findLocked(o *ReceiveOptions, w *lanes.Waiter, deadLetters bool, picks []pick) ([]pick, []Seq, error) {
	for limit := 0; ; {
		if err := q.usableLocked(); err != nil {
			return picks, nil, err
		}
		q.use.touch(q, nil)
		var v *lanes.SelectorCursor
		if o.Selector != nil {
			var err error
			if v, err = q.dispatch.Selectors.CursorFor(o.Selector); err != nil {
				return picks, nil, err
			}
		}
		if o.Owner != nil && !o.Owner.lock() {
			return picks, nil, context.Canceled // the session has ended
		}
		to := q.stickyConsumerLocked(o)
		if limit == 0 {
			limit = q.dispatch.FairShare(o.Max, o.Wait == 0 && o.Watch == nil, w)
		}
		picks, dead, need, page := q.chooseLocked(o, limit, v, to, deadLetters, picks)
		if o.Owner != nil {
			o.Owner.mu.Unlock()
		}
		if limit < o.Max && len(picks) >= limit {
			// The receive stopped at its fair share, so messages may remain. Set the flag that gets other waiters
			// woken.
			q.dispatch.Waiters.Wakeups.Skipped = true
			if v != nil {
				v.Waiters.Skipped = true
			}
		}
		q.blockGroupsLocked(picks)
		if len(picks) > 0 || len(dead) > 0 || need != lanes.NeedPage {
			if len(picks)+len(dead) == 0 && need == lanes.NoCredit {
				return picks, dead, context.Canceled
			}
			return picks, dead, nil
		}
		err := q.pagerLocked().ReadMore(&page)
		if err == nil && v == nil && page.Lane != nil {
			err = q.pagerLocked().ReadAhead(o.Max, to)
		}
		if err != nil {
			q.degradeLocked(err)
			return picks, nil, err
		}
	}
}

// deliver decodes the picked messages and appends them to the out slice, reading storage as needed. Unreadable messages
// are logged and stay leased.
func (q *queue) deliver(picks []pick, out []Delivery) []Delivery {
	var old []Seq
	for i := range picks {
		p := &picks[i]
		if p.drop || p.deadLetter {
			continue
		}
		// A redelivered message is usually not cached, so p.Record is nil. A memory queue always has the message in
		// memory, so check p.requeued too.
		returned := p.rec == nil || p.requeued
		if p.rec == nil {
			rec, err := q.engine.store.Message(p.ref)
			if err != nil || rec == nil {
				if err != nil || q.stillLeased(p) {
					q.logUnreadable(p.ref, err)
				}
				continue
			}
			p.rec = rec
		}
		out = append(out, Delivery{})
		d := &out[len(out)-1]
		found, err := true, message.Decode(p.rec, &d.Stored)
		if err == nil {
			found, err = q.engine.readBody(&d.Stored)
		}
		if err != nil || !found {
			if err != nil || q.stillLeased(p) {
				q.logUnreadable(p.ref, err)
			}
			out = out[:len(out)-1]
			continue
		}
		if returned && !q.config().InOrder && q.config().Expired(p.rec, q.engine.clock.Now()) {
			old = append(old, p.ref.Seq)
			out = out[:len(out)-1]
			continue
		}
		d.Seq, d.State, d.Redelivered, d.FirstOfGroup = p.ref.Seq, p.state, p.redelivered, p.first
		d.Receipt = Receipt{Queue: q.id, Ref: p.ref, Receives: p.state.Receives, Nonce: p.state.Nonce, Shard: uint16(q.engine.shard)}
	}
	if len(old) > 0 {
		q.dropExpired(old)
	}
	return out
}

// stillLeased reports whether the receive still holds the lease that it took on message p.
//
// The lease may have expired while the receive waited for its commit. Another consumer may then have deleted the
// message.
func (q *queue) stillLeased(p *pick) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, le := q.leases.Find(p.ref.Seq)
	return q.journal.qid == p.ref.QID && le != nil && le.Nonce == p.state.Nonce && le.Status == lanes.LeaseInFlight
}

// prefetchLocked starts reading the lane's next page from storage in the background if the lane is running out of
// cached messages.
func (q *queue) prefetchLocked(l *lanes.Lane) {
	if l.AtTail || l.Paging || l.Spill != 0 || l.Next > q.lanes.DurableTail || l.Window.Full(lanes.PrefetchBelow, lanes.MaxPrefetchBytes) ||
		!q.lanes.Budget.HasCapacity() {
		return
	}
	q.engine.life.background(func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if q.deleted || q.evicted || l.Window.Bytes >= lanes.MaxPrefetchBytes {
			return
		}
		if err := q.pagerLocked().Fetch(l); err != nil {
			q.degradeLocked(err)
		}
	})
}
