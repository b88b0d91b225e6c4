// Package discard counts the messages that the broker discards, so that none is lost without a trace.
package discard

import (
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/internal/loglimit"
)

// Reason is the cause of a discard.
type Reason uint8

// The values of Reason.
const (
	Expired           Reason = iota // the TTL that the sender set has ended
	Overflow                        // the queue or subscription was full, or the node was short of memory
	Rejected                        // a consumer rejected the message, and it was not dead-lettered
	MaxReceives                     // the message ran out of delivery attempts, and it was not dead-lettered
	TooLarge                        // a copy exceeded a size limit of its queue or subscriber
	NoQueue                         // the destination of a forwarding rule or reply did not exist
	Denied                          // the user who subscribed, forwarded or delayed the message lacks the permission
	Refused                         // a publish failed, and the publisher could not be notified
	Purged                          // the queue was purged
	QueueDeleted                    // the stored queue, session or durable subscription was deleted or expired
	SubscriptionEnded               // the memory queue of a subscription or connection was deleted
	Deleted                         // an operator deleted the message
	Retention                       // the queue's retention period ended
	TooManyAttributes               // a copy had more attributes than its subscriber accepts
	NumReasons
)

// String returns the label that metrics and logs use for r.
func (r Reason) String() string {
	return [NumReasons]string{
		"expired", "overflow", "rejected", "max_receives", "too_large", "no_queue", "denied", "refused", "purged",
		"queue_deleted", "subscription_ended", "deleted", "retention", "too_many_attributes",
	}[r]
}

// Counter counts discarded messages by reason. It is safe for concurrent use.
type Counter struct {
	log          *slog.Logger
	traces       *activity.Hub
	totals       [NumReasons]atomic.Int64
	unlogged     [NumReasons]atomic.Int64 // discards whose warnings the rate limit has suppressed
	warnings     [NumReasons]loglimit.Limiter
	fullWarnings loglimit.Limiter

	mu       sync.RWMutex
	watchers []*func(Reason, string, int64)
}

// NewCounter returns a Counter that writes its warnings to log. The hub of the traces may be nil.
func NewCounter(log *slog.Logger, traces *activity.Hub) *Counter {
	return &Counter{log: log, traces: traces}
}

// Watch calls report for each discard, until stop is called.
func (c *Counter) Watch(report func(reason Reason, destination string, n int64)) (stop func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watchers = append(c.watchers, &report)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.watchers = slices.DeleteFunc(c.watchers, func(w *func(Reason, string, int64)) bool { return w == &report })
	}
}

func (c *Counter) notify(reason Reason, destination string, n int64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, report := range c.watchers {
		(*report)(reason, destination, n)
	}
}

// Add counts n discarded messages. The destination is the queue or topic that they were meant for. Add also logs a
// rate-limited warning, unless the reason is Expired.
func (c *Counter) Add(reason Reason, destination string, n int64) {
	if n <= 0 {
		return
	}
	c.notify(reason, destination, n)
	total := c.totals[reason].Add(n)
	switch {
	case reason == Expired:
	case !c.warnings[reason].Allow():
		c.unlogged[reason].Add(n)
	default:
		c.log.Warn("messages discarded", "reason", reason.String(),
			"destination", match.HideToken(destination[:min(len(destination), 256)]),
			"count", n, "total", total)
	}
}

// AddInQueue is like Add, and also shows the count in the traces of the queue.
func (c *Counter) AddInQueue(reason Reason, queue string, n int64) {
	c.Add(reason, queue, n)
	if n > 0 && c.traces.Admit(queue) {
		c.traces.ReportQueue(activity.Event{
			Kind:   activity.Discarded,
			Queue:  strings.Clone(queue),
			Reason: reason.String(),
			Count:  n,
		})
	}
}

// LogSuppressed logs how many discards the rate limit has kept out of the log since the last call.
func (c *Counter) LogSuppressed() {
	for reason := range NumReasons {
		if n := c.unlogged[reason].Swap(0); n > 0 {
			c.log.Warn("further discards were not logged",
				"reason", reason.String(), "count", n, "total", c.Total(reason))
		}
	}
}

// AddRequested is like Add for a request such as a purge, whose count must be in the log. Beyond the rate limit of
// warnings, it logs at the info level.
func (c *Counter) AddRequested(reason Reason, destination string, n int64) {
	if n <= 0 {
		return
	}
	c.notify(reason, destination, n)
	log := c.log.Info
	if c.warnings[reason].Allow() {
		log = c.log.Warn
	}
	log("messages discarded", "reason", reason.String(), "destination", destination[:min(len(destination), 256)],
		"count", n, "total", c.totals[reason].Add(n))
}

// WarnFull logs a rate-limited warning when a publish to a topic or forwarding rule fails because a queue is full. No message is
// discarded in that case. The warning exists to name the full queue, which the publisher may be unable to identify.
func (c *Counter) WarnFull(queue string) {
	if c.fullWarnings.Allow() {
		c.log.Warn("publish refused because a queue is full", "queue", queue)
	}
}

// Total returns the number of messages that were discarded for the given reason.
func (c *Counter) Total(reason Reason) int64 { return c.totals[reason].Load() }
