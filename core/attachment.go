package core

import "slices"

// AttachOptions describes a subscriber; see [Client.Attach].
type AttachOptions struct {
	// Ranked enables the other options. A ranked subscriber competes only with the queue's other ranked subscribers.
	Ranked bool
	// Exclusive asks for all of the queue's messages. If a queue has exclusive subscribers, only the oldest of them
	// receives.
	Exclusive bool
	// Priority decides which subscribers are served first. A subscriber gets no messages while one with a higher
	// priority is ready to receive; see [Attachment.Pause].
	Priority int
	// Selective means that the subscriber has a selector. It then never blocks subscribers with a lower priority.
	Selective bool
}

// Preferential reports whether o describes an exclusive subscriber or one with a priority other than the default.
func (o AttachOptions) Preferential() bool { return o.Ranked && (o.Exclusive || o.Priority != 0) }

// An Attachment represents a subscriber of a queue. An open Attachment keeps the queue from being deleted as idle, even
// if the subscriber receives nothing. A nil Attachment is attached to no queue, and its methods do nothing.
type Attachment struct {
	q       *queue
	options AttachOptions

	// Guarded by q.mu.
	paused  bool // see Pause
	closed  bool
	standby func() // callback of the Watch whose receive was refused because another subscriber has precedence
}

// Attach registers a subscriber of the named queue. Pass the result in ReceiveOptions.Attachment.
func (c *Client) Attach(name string, o AttachOptions) (a *Attachment, err error) {
	if err := c.check(0, name); err != nil {
		return nil, err
	}
	err = c.engine.withQueue(name, func(q *queue) error {
		a = &Attachment{q: q, options: o}
		q.use.consumers++
		q.use.touch(q, nil)
		if o.Ranked {
			if q.ranking == nil {
				q.ranking = new(ranking)
			}
			q.ranking.add(a, &q.dispatch)
		}
		return nil
	})
	return a, err
}

// Prefetch returns the queue's current QueueConfig.Prefetch. It takes no locks.
func (a *Attachment) Prefetch() int {
	if a == nil {
		return 0
	}
	return a.q.config().Prefetch
}

// SetPrefetch tells a memory queue how many messages its subscriber can take without acknowledging any. Values above
// DefaultMemoryMessages are reduced to that number, which is also the default.
func (a *Attachment) SetPrefetch(messages int) {
	if a != nil && a.q.memory != nil {
		a.q.mu.Lock()
		defer a.q.mu.Unlock()
		a.q.memory.prefetch = min(messages, DefaultMemoryMessages)
	}
}

// Pause lets subscribers with a lower priority receive until this subscriber's next receive. Call it when the
// subscriber has no room for more messages.
func (a *Attachment) Pause() {
	if a == nil || !a.options.Ranked {
		return
	}
	q := a.q
	q.mu.Lock()
	defer q.mu.Unlock()
	if !a.paused && q.ranking.preferential > 0 {
		defer q.ranking.wake()
	}
	a.paused = true
}

// Close unregisters the subscriber, and reports whether it was the queue's last ranked subscriber. Call it exactly
// once. To keep messages in order, requeue an exclusive subscriber's messages before calling Close.
func (a *Attachment) Close() (last bool) {
	if a == nil {
		return false
	}
	q := a.q
	q.mu.Lock()
	defer q.mu.Unlock()
	a.closed = true
	q.use.consumers--
	// Count the subscriber's departure as a use of the queue, which restarts the idle period. Skip this during a
	// shutdown: the subscriber cannot reconnect, so the idle period must not start until the broker is serving again.
	if !q.engine.life.isDraining() {
		q.use.touch(q, nil)
	}
	// A deleted queue has no last subscriber. The caller might otherwise auto-delete a new queue with the same name.
	return a.options.Ranked && q.ranking.remove(a) && !q.deleted
}

// admitLocked reports whether a receive from q may take messages now. If another subscriber has precedence, the
// receive's watch fires when that changes. The watch may be nil.
func (a *Attachment) admitLocked(q *queue, watch *Watch) (bool, error) {
	if a == nil || !a.options.Ranked || q.deleted || q.evicted {
		return true, nil
	}
	if a.q != q {
		return false, ErrNoQueue // the subscriber's queue was deleted, and q is a new queue with the same name
	}
	a.paused, a.standby = false, nil
	if !a.closed && (q.ranking.preferential == 0 || a.follows(q.ranking.leader())) {
		return true, nil
	}
	if watch != nil {
		if w := &watch.w; w.woken {
			q.dispatch.forward(w)
			w.woken = false
		}
		a.standby = watch.w.ready
	}
	return false, nil
}

// follows reports whether a may receive alongside the result of ranking.leader.
func (a *Attachment) follows(leader *Attachment) bool {
	return leader == nil || leader == a || !leader.options.Exclusive && a.options.Priority >= leader.options.Priority
}

// ranking decides which of a queue's subscribers may receive if some of them are exclusive or have a priority. It is
// guarded by the queue's lock.
type ranking struct {
	all          []*Attachment // the ranked subscribers, oldest first
	preferential int           // number of exclusive or priority subscribers
}

func (r *ranking) add(a *Attachment, dp *dispatcher) {
	r.all = append(r.all, a)
	if !a.options.Preferential() {
		return
	}
	r.preferential++
	if g := dp.sticky; g != nil {
		for c := range g.consumers {
			c.mu.Lock()
			c.q = nil // makes the consumer join again once sticky groups resume
			c.mu.Unlock()
			dp.leaveGroups(c)
		}
	}
}

// remove reports whether a was the last ranked subscriber.
func (r *ranking) remove(a *Attachment) (last bool) {
	r.all = slices.DeleteFunc(r.all, func(other *Attachment) bool { return other == a })
	if r.preferential > 0 {
		r.wake()
	}
	if a.options.Preferential() {
		r.preferential--
	}
	return len(r.all) == 0
}

// suspendsStickyGroups reports whether the queue has an exclusive or priority subscriber. Such a subscriber can block
// the others from receiving, and a message group assigned to a blocked subscriber would be stuck. r may be nil.
func (r *ranking) suspendsStickyGroups() bool { return r != nil && r.preferential > 0 }

// leader returns the oldest exclusive subscriber. If there is none, it returns a subscriber with the highest priority
// among those that are ready to take any message, or nil.
func (r *ranking) leader() (leader *Attachment) {
	for _, a := range r.all {
		if a.options.Exclusive {
			return a
		}
		if !a.paused && !a.options.Selective && (leader == nil || a.options.Priority > leader.options.Priority) {
			leader = a
		}
	}
	return leader
}

// wake fires the watches of the subscribers that were refused and may now receive.
func (r *ranking) wake() {
	leader := r.leader()
	for _, a := range r.all {
		if ready := a.standby; ready != nil && a.follows(leader) {
			a.standby = nil
			ready()
		}
	}
}
