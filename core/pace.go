package core

import (
	"time"

	"github.com/leasemq/broker/core/internal/record"
)

const (
	// paceCredit is how long unused allowance is kept. It makes up for late timers and consumers, and adds at most a
	// tenth to the deliveries of any second.
	paceCredit = 100 * time.Millisecond
	// paceTickMS is the shortest time between two turns that the timer gives. A higher rate results in batches.
	paceTickMS = 10
)

// pace enforces a queue's delivery rate. A nil pace allows everything. Its methods take and return Unix milliseconds.
//
// Only a receive that has found a message is held back; see lanes.Dispatcher.AwaitRate. The others wait as in any queue.
type pace struct {
	interval  time.Duration // between two deliveries
	lastNanos int64         // when the latest delivery was scheduled, which is up to paceCredit before it happened
	turnAt    int64         // when the timer last gave a receive its turn
	limitedAt int64         // when the rate last ended a receive
}

// dueAt returns when the next delivery is allowed.
func (p *pace) dueAt() int64 {
	return time.Unix(0, p.lastNanos).Add(p.interval + time.Millisecond - 1).UnixMilli()
}

// allows reports whether a message may be delivered now.
func (p *pace) allows(now int64) bool { return p == nil || now >= p.dueAt() }

// count records a delivery.
func (p *pace) count(now int64) {
	if p != nil {
		p.lastNanos = max(p.lastNanos+int64(p.interval), time.UnixMilli(now).Add(-paceCredit).UnixNano())
	}
}

// setPaceLocked applies the delivery rate of rec. A changed rate counts from the latest delivery.
func (q *queue) setPaceLocked(rec *record.Queue) {
	interval := rec.Config.DeliveryInterval()
	if p := rec.Placement; p != nil { // the queue has had stranded messages, and its partitions must not exceed the rate together
		interval *= time.Duration(len(p.Partitions))
	}
	switch {
	case q.pace == nil:
		if interval > 0 {
			q.pace = &pace{interval: interval}
		}
	case interval == 0:
		q.pace = nil
		q.wakeAllLocked()
	case interval != q.pace.interval:
		q.pace.interval = interval
		q.ArmLocked()
	}
}

// passTurnLocked is called after each receive. The next one that waits for the rate gets its turn now, or from the timer.
func (q *queue) passTurnLocked() {
	if q.dispatch.Waiters.Paced.Len == 0 {
		return
	}
	if q.dispatch.Waiters.Wakeups.Waiters == 0 && q.pace.allows(q.engine.clock.Now()) {
		q.dispatch.WakePaced()
	}
	q.ArmLocked()
}

// nextTurnLocked returns when the timer must give a receive its turn, or 0 if none is waiting for one.
func (q *queue) nextTurnLocked() int64 {
	if q.dispatch.Waiters.Paced.Len == 0 {
		return 0
	}
	return max(q.pace.dueAt(), q.pace.turnAt+paceTickMS)
}

// rateLimitedAtLocked returns inspect.Facts.RateLimitedAt.
func (q *queue) rateLimitedAtLocked() int64 {
	switch {
	case q.pace == nil:
		return 0
	case q.dispatch.Waiters.Paced.Len > 0:
		return q.engine.Now()
	}
	return q.pace.limitedAt
}
