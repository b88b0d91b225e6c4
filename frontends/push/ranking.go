package push

import (
	"slices"
	"sync"
	"sync/atomic"
)

// consumerRanking decides which of a queue's consumers may receive messages if the queue has exclusive or priority
// consumers.
type consumerRanking struct {
	// membership serializes adding and removing consumers. Never lock it while holding a core lock. That could
	// deadlock, because setSticky calls the core while membership is held.
	membership sync.Mutex
	// special counts the exclusive and priority consumers of all queues. While it is 0, all consumers rank equally and
	// the ranking need not be checked.
	special atomic.Int32

	mu     sync.Mutex // may be taken under a connection's lock; take no other lock while holding it
	queues map[string]*queueConsumers
}

func newConsumerRanking() *consumerRanking {
	return &consumerRanking{queues: make(map[string]*queueConsumers)}
}

type queueConsumers struct {
	// all lists the queue's consumers, oldest first. To modify it, hold both consumerRanking.membership and
	// consumerRanking.mu.
	all     []*Consumer
	special int32 // number of exclusive or priority consumers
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

// Unrank removes a stopped consumer from its queue's ranking, so that its Priority or Exclusive option no longer blocks
// other consumers. It reports whether this was the queue's last consumer with the Ranked option. Call it once, without
// the connection's lock.
//
// When a connection ends, release Conn.Owner before calling Unrank. That requeues the unacknowledged messages first, so
// the next consumer receives them in order.
func (k *Consumer) Unrank() (last bool) {
	if !k.options.Ranked {
		return false
	}
	r := k.conn.server.ranking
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

// setSticky turns sticky message groups on or off for the given consumers.
//
// Sticky groups must be off while a queue has an exclusive or priority consumer. Such a consumer can block the others
// from receiving, and a group assigned to a blocked consumer would be stuck.
func setSticky(on bool, consumers ...*Consumer) {
	for _, k := range consumers {
		if k.options.Sticky != nil {
			k.options.Sticky.Stick(on)
		}
	}
}

// admits reports whether the Exclusive and Priority rules of [ConsumeOptions] let the consumer receive now.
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

// yield lets other consumers take over from k while k is out of credit or buffer space. It wakes the consumers of the
// same queue that have a lower priority than k. If k can still receive, yield does nothing.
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
