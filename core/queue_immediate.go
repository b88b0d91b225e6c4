package core

import (
	"time"

	"github.com/leasemq/broker/core/message"
)

// TTLImmediate is the Message.TTL for what protocols call a time to live of zero. The message is delivered only if a
// consumer is ready for it when it arrives, and it is never redelivered. Its expiry time equals its enqueue time.
const TTLImmediate = time.Nanosecond

// RetentionImmediate is the QueueConfig.Retention that treats every message as if it had TTLImmediate.
const RetentionImmediate = time.Millisecond

// maxImmediateWait limits how long a message with TTLImmediate waits for a consumer that is ready but stalled.
const maxImmediateWait = 5 * time.Second

// expired is like QueueConfig.expired for a message that has never been delivered. It spares a message with
// TTLImmediate if a consumer has been ready ever since the message arrived.
func (ls *laneSet) expired(e *entry, now int64) bool {
	if !ls.cfg.expired(e.rec, now) {
		return false
	}
	sent, expires := message.EnqueuedAt(e.rec), message.ExpiresAt(e.rec)
	immediate := expires == sent || ls.cfg.Retention == RetentionImmediate && (expires == 0 || expires > now)
	return !immediate || e.seq <= ls.unattended || now >= sent+maxImmediateWait.Milliseconds()
}

// expireUnattended makes the messages with TTLImmediate expire if no consumer is ready. Call it before taking messages.
func (dp *dispatcher) expireUnattended() {
	if !dp.attended() {
		dp.lanes.unattended = dp.lanes.durableTail
	}
}

// setReturning records the queue from which the consumer is about to receive again, or nil if there is none.
func (w *Watch) setReturning(q *queue) {
	if w.returning == q {
		return
	}
	if w.returning != nil {
		w.returning.dispatch.returning.Add(-1)
	}
	if w.returning = q; q != nil {
		q.dispatch.returning.Add(1)
	}
}

// attended reports whether a consumer is ready to take messages.
func (dp *dispatcher) attended() bool {
	return dp.returning.Load() != 0 || dp.waiters.wakeups.waiters != 0 || dp.parked() != 0
}
