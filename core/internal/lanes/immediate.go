package lanes

import (
	"time"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// maxImmediateWait is how long a TTLImmediate message waits for a consumer that is ready but slow.
const maxImmediateWait = 5 * time.Second

// Expired reports whether a message has expired while waiting for its first delivery.
//
// It differs from settings.QueueConfig.Expired only for a message with TTLImmediate. Such a message stays deliverable for up to
// maxImmediateWait, provided that a consumer has been ready ever since the message arrived.
func (ls *Set) Expired(e *entry, now int64) bool {
	if !ls.Config.Expired(e.Record, now) {
		return false
	}
	sent, expires := message.EnqueuedAt(e.Record), message.ExpiresAt(e.Record)
	immediate := expires == sent || ls.Config.Retention == settings.RetentionImmediate && (expires == 0 || expires > now)
	return !immediate || e.Seq <= ls.unattended || now >= sent+maxImmediateWait.Milliseconds()
}

// ExpireUnattended marks the queue's messages with a time to live of zero (TTLImmediate) as expired if no consumer is
// ready to take them. Call it before taking messages from the queue.
func (dp *Dispatcher) ExpireUnattended() {
	if !dp.attended() {
		dp.lanes.unattended = dp.lanes.DurableTail
	}
}

// attended reports whether a consumer is ready to take messages.
func (dp *Dispatcher) attended() bool {
	return dp.Returning.Load() != 0 || dp.Waiters.Wakeups.Waiters != 0 || dp.Parked() != 0
}
