package push

import (
	"slices"
	"sync"
	"sync/atomic"
)

// consumerRanking orders each queue's exclusive and priority consumers.
type consumerRanking struct {
	// membership serializes changes together with their calls to Stick. It is taken before the core's locks.
	membership sync.Mutex
	special    atomic.Int32 // exclusive or priority consumers on all queues; usually zero, which avoids mu

	mu     sync.Mutex // innermost lock: may be taken under a connection's lock
	queues map[string]*queueConsumers
}

type queueConsumers struct {
	all     []*Consumer // oldest first; changed only under both locks
	special int32       // number that are exclusive or have a priority
}

// special returns 1 for an exclusive or priority consumer and 0 for any other.
func (k *Consumer) special() int32 {
	if k.options.Exclusive || k.options.Priority != 0 {
		return 1
	}
	return 0
}

func (r *consumerRanking) add(k *Consumer) {
	r.membership.Lock()
	defer r.membership.Unlock()
	r.mu.Lock()
	q := r.queues[k.queue]
	if q == nil {
		q = &queueConsumers{}
		r.queues[k.queue] = q
	}
	q.all = append(q.all, k)
	q.special += k.special()
	r.special.Add(k.special())
	r.mu.Unlock()
	if q.special > k.special() {
		setSticky(false, k)
	} else if q.special > 0 {
		setSticky(false, q.all...)
	}
}

// Unrank removes a stopped consumer from the ranking, so that the next one can take over, and reports whether
// it was the last ranked consumer of its queue. Call it once, without the lock. When a connection ends,
// release the Owner first, so that the successor receives the messages in order.
func (k *Consumer) Unrank() (last bool) {
	if !k.options.Ranked {
		return false
	}
	r := &k.conn.server.ranking
	r.membership.Lock()
	defer r.membership.Unlock()
	r.mu.Lock()
	q := r.queues[k.queue]
	hadSpecial := q.special > 0
	q.all = slices.DeleteFunc(q.all, func(other *Consumer) bool { return other == k })
	q.special -= k.special()
	r.special.Add(-k.special())
	if len(q.all) == 0 {
		delete(r.queues, k.queue)
	}
	r.mu.Unlock()
	if hadSpecial {
		if q.special == 0 {
			setSticky(true, q.all...)
		}
		wake(q.all)
	}
	return len(q.all) == 0
}

// setSticky turns sticky message groups on or off. They are off while a queue has an exclusive or priority
// consumer, because a group could otherwise be assigned to a consumer that is not allowed to receive.
func setSticky(on bool, consumers ...*Consumer) {
	for _, k := range consumers {
		if k.options.Sticky != nil {
			k.options.Sticky.Stick(on)
		}
	}
}

// admits reports whether it is k's turn to receive; see [ConsumeOptions].
func (r *consumerRanking) admits(k *Consumer) bool {
	if r.special.Load() == 0 || !k.options.Ranked {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.queues[k.queue]
	if q == nil || q.special == 0 {
		return true
	}
	outranked := false
	for _, other := range q.all {
		o := &other.options
		if o.Exclusive {
			return other == k
		}
		outranked = outranked || o.Priority > k.options.Priority && o.Selector == nil && !other.busy.Load()
	}
	return !outranked
}

// yield wakes the consumers with a lower priority than k, if k is busy.
func (r *consumerRanking) yield(k *Consumer) {
	if r.special.Load() == 0 || !k.busy.Load() {
		return
	}
	var lower []*Consumer
	r.mu.Lock()
	if q := r.queues[k.queue]; q != nil && q.special > 0 {
		lower = slices.DeleteFunc(slices.Clone(q.all), func(other *Consumer) bool {
			return other.options.Priority >= k.options.Priority || other.busy.Load()
		})
	}
	r.mu.Unlock()
	wake(lower)
}

func wake(consumers []*Consumer) {
	for _, k := range consumers {
		k.conn.Lock()
		k.WakeLocked()
		k.conn.Unlock()
	}
}
