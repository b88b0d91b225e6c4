package core

import (
	"time"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// maxImmediateWait is how long a TTLImmediate message waits for a consumer that is ready but slow.
const maxImmediateWait = 5 * time.Second

// expired reports whether a message has expired while waiting for its first delivery.
//
// It differs from settings.QueueConfig.Expired only for a message with TTLImmediate. Such a message stays deliverable for up to
// maxImmediateWait, provided that a consumer has been ready ever since the message arrived.
func (ls *laneSet) expired(e *entry, now int64) bool {
	if !ls.cfg.Expired(e.rec, now) {
		return false
	}
	sent, expires := message.EnqueuedAt(e.rec), message.ExpiresAt(e.rec)
	immediate := expires == sent || ls.cfg.Retention == settings.RetentionImmediate && (expires == 0 || expires > now)
	return !immediate || e.seq <= ls.unattended || now >= sent+maxImmediateWait.Milliseconds()
}

// expireUnattended marks the queue's messages with a time to live of zero (TTLImmediate) as expired if no consumer is
// ready to take them. Call it before taking messages from the queue.
func (dp *dispatcher) expireUnattended() {
	if !dp.attended() {
		dp.lanes.unattended = dp.lanes.durableTail
	}
}

// attended reports whether a consumer is ready to take messages.
func (dp *dispatcher) attended() bool {
	return dp.returning.Load() != 0 || dp.waiters.wakeups.waiters != 0 || dp.parked() != 0
}
