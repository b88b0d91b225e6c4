package core

import (
	"time"

	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
)

// This file applies a queue's pace to its receives. Only a receive that has found a message is held back; see
// lanes.Dispatcher.AwaitRate. The others wait as in any queue.

// paceTickMS is the shortest time between two turns that the timer gives. A higher rate results in batches.
const paceTickMS = 10

// setPaceLocked applies the delivery rate of rec. A changed rate counts from the latest slot.
func (q *queue) setPaceLocked(rec *record.Queue) {
	interval := rec.Config.DeliveryInterval()
	if interval == 0 {
		if q.pace != nil {
			q.pace = nil
			q.wakeAllLocked()
		}
		return
	}
	limit := burst(paceWindowMS*time.Millisecond, interval)
	if p := rec.Placement; p != nil { // the queue has had stranded messages, and its partitions must not exceed the rate together
		interval *= time.Duration(len(p.Partitions))
		limit = max(limit/len(p.Partitions), 1)
	}
	switch {
	case q.pace == nil:
		q.pace = &pace{interval: interval, limit: limit}
	case interval != q.pace.interval:
		q.pace.interval = interval
		q.pace.limit = limit
		q.pace.owed = 0
		q.wakeAllLocked() // a receive may belong in the other line now
	}
}

// hasRate reports whether the named queue is loaded and has a delivery rate.
func (e *Engine) hasRate(name string) bool {
	q := e.queues.acquire(name)
	if q == nil {
		return false
	}
	defer q.unref()
	return q.config().DeliveryRate != ""
}

// takesBatch reports whether the receive gets its messages at once, instead of evenly spaced. A subscriber's Max is only
// the room in its prefetch buffer.
func (p *pace) takesBatch(o *ReceiveOptions) bool {
	streams := o.Attachment != nil && !o.Attachment.options.Batches
	return min(o.Max, p.limit) > 1 && !streams
}

// beginTurnLocked returns how many messages the rate allows a receive to take now. Its waiter w may be nil.
func (q *queue) beginTurnLocked(o *ReceiveOptions, w *lanes.Waiter, now int64) int {
	p := q.pace
	if p == nil {
		return o.Max
	}
	batch := p.takesBatch(o)
	if batch && q.dispatch.Waiters.Paced.StartsBatches(w) {
		p.batchTurnAt = now
	}
	timedOut := w != nil && w.Last
	switch {
	case !q.dispatch.HasTurn(w, batch, p.owed > 0):
		return 0
	case !batch:
		return p.singlesAllowance(now)
	case o.neverWaits() || timedOut:
		return p.batchAllowance(now, 0)
	case now < q.batchDueLocked(o.Max):
		return 0
	}
	return p.batchAllowance(now, paceMarginMS)
}

// batchDueLocked returns when a receive that waits for a batch of the given size is served. It does not wait for more
// allowance than it is likely to use.
func (q *queue) batchDueLocked(size int) int64 {
	p := q.pace
	size = min(size, p.limit, int(q.journal.State.Messages)-q.leases.InFlight)
	if p.shortBatch > 0 {
		size = min(size, p.shortBatch)
	}
	return p.waitingBatchAt(max(size, 1))
}

// endTurnLocked counts the deliveries among picks, for a receive that had the given allowance.
func (q *queue) endTurnLocked(o *ReceiveOptions, picks []pick, allowance int, now int64) {
	p := q.pace
	if p == nil {
		return
	}
	n := 0
	for i := range picks {
		if !picks[i].drop && !picks[i].deadLetter {
			n++
		}
	}
	lines := &q.dispatch.Waiters.Paced
	switch {
	case n == 0:
	case p.takesBatch(o):
		p.countBatch(n, lines.Batches.Len+1, now)
		p.shortBatch = 0
		if n < min(o.Max, allowance) {
			p.shortBatch = n
		}
	default:
		p.countSingles(n, lines.Singles.Len+1, now)
	}
}

// nextInLineLocked returns the receive that has the next turn, and when the rate allows it. There must be one.
func (q *queue) nextInLineLocked() (*lanes.Waiter, int64) {
	w, batch := q.dispatch.Waiters.Paced.Next(q.pace.owed > 0)
	if batch {
		return w, q.batchDueLocked(w.Want)
	}
	return w, q.pace.singlesAt(1)
}

// passTurnLocked is called after each receive. The next one that waits for the rate gets its turn now, or from the timer.
func (q *queue) passTurnLocked() {
	if q.dispatch.Waiters.Paced.Len() == 0 {
		return
	}
	w, at := q.nextInLineLocked()
	if q.dispatch.Waiters.Wakeups.Waiters == 0 && at <= q.engine.clock.Now() {
		q.dispatch.WakePaced(w)
	}
	q.ArmLocked()
}

// nextTurnLocked returns when the timer must give a receive its turn, or 0 if none is waiting for one.
func (q *queue) nextTurnLocked() int64 {
	if q.dispatch.Waiters.Paced.Len() == 0 {
		return 0
	}
	_, at := q.nextInLineLocked()
	return max(at, q.pace.turnAt+paceTickMS)
}

// giveTurnLocked is the timer's part: it wakes the next receive if its turn has come.
func (q *queue) giveTurnLocked(now int64) {
	if at := q.nextTurnLocked(); at != 0 && at <= now {
		q.pace.turnAt = now
		w, _ := q.nextInLineLocked()
		q.dispatch.WakePaced(w)
	}
}

// rateLimitedAtLocked returns inspect.Facts.RateLimitedAt.
func (q *queue) rateLimitedAtLocked() int64 {
	switch {
	case q.pace == nil:
		return 0
	case q.dispatch.Waiters.Paced.Len() > 0:
		return q.engine.Now()
	}
	return q.pace.limitedAt
}
