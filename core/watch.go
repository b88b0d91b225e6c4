package core

import "github.com/leasemq/broker/core/internal/lanes"

// Watch waits for messages with a callback instead of a blocked goroutine. See ReceiveOptions.Watch.
type Watch struct {
	w lanes.Waiter
	q *queue // queue on which the watch is waiting, or on which it last fired

	returning *queue // see countAsReadyOn
	router    Router // set while the watch may be waiting on other shards
}

// NewWatch returns a Watch to pass in ReceiveOptions.
//
// After a receive finds no message, the Watch calls ready() as soon as a message may be available or the queue is
// deleted. The callback runs at most once per receive, and might not run at all after Engine.Drain. The caller may
// receive again without waiting for the callback.
//
// The callback runs with engine locks held. It must not block or call the engine.
func NewWatch(ready func()) *Watch { return &Watch{w: lanes.Waiter{Ready: ready}} }

// Wake runs the callback. A Router calls it when a message may be available on another shard, so the callback of such a
// Watch can run several times per receive.
func (w *Watch) Wake() { w.w.Ready() }

// Cancel stops watching. If w has fired but no receive has followed, another waiter is woken to take the message.
// Cancel must not be called during a receive that uses w.
func (w *Watch) Cancel() {
	if r := w.router; r != nil {
		w.router = nil
		r.CancelWatch(w)
	}
	w.cancelLocal()
}

// cancelLocal is the part of Cancel for this shard.
func (w *Watch) cancelLocal() {
	w.countAsReadyOn(nil)
	if q := w.q; q != nil {
		w.q = nil
		if wasWoken := q.unpark(&w.w); wasWoken {
			q.forwardWakeup(&w.w)
		}
		w.w.ClearWakeup()
	}
}

// beginReceive prepares w to wait on q.
func (w *Watch) beginReceive(q *queue) {
	if w.q != nil && w.q != q {
		// The watch still refers to a different queue object, such as an earlier instance of this queue that was
		// evicted from memory.
		w.cancelLocal()
	}
	w.q = q
}

// endReceive updates w after a receive from q got some messages or failed. Only an empty receive leaves w waiting.
func (w *Watch) endReceive(q *queue, o *ReceiveOptions, got int, err error) {
	outOfCredit := got == o.Max && !o.MoreCredit
	if err != nil || got == 0 || outOfCredit {
		w.countAsReadyOn(nil)
	}
	if err != nil && w.w.Woken {
		q.forwardWakeup(&w.w)
	}
	if err != nil || got > 0 {
		w.q = nil
		w.w.ClearWakeup()
	}
}

// countAsReadyOn records that the consumer is about to receive from q again. Until then, q counts the consumer as ready,
// so that TTLImmediate messages do not expire between the two receives. Pass nil to stop counting the consumer.
func (w *Watch) countAsReadyOn(q *queue) {
	if w.returning == q {
		return
	}
	if w.returning != nil {
		w.returning.dispatch.AddReturning(-1)
	}
	w.returning = q
	if q != nil {
		q.dispatch.AddReturning(1)
	}
}
