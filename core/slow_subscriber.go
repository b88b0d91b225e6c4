package core

import (
	"fmt"
	"time"

	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/wait"
)

// This file has the rules for memory queues with settings.OverflowClose, whose subscriber gets every message or is told.

// ErrReceiverBehind means that a memory queue is full, and that the publisher is told instead of the subscriber. Either
// both are the same connection, or the queue has no subscriber to tell. It wraps ErrQueueFull.
var ErrReceiverBehind = fmt.Errorf("%w: its receiver has fallen behind", ErrQueueFull)

// catchUpPollInterval is how often a waiting publisher checks whether a subscriber has caught up.
const catchUpPollInterval = time.Millisecond

// checkReceiverLocked returns ErrReceiverBehind if c's messages must be refused, instead of closing the queue.
func (q *queue) checkReceiverLocked(c *Client, pending []pendingMessage) error {
	cfg := q.rec.Config
	if q.memory == nil || cfg.Overflow != settings.OverflowClose {
		return nil
	}
	if q.memory.ClosesOnOverflow(cfg) && !c.survivesRefusalBy(q.owner) {
		return nil
	}
	n := 0
	size := int64(0)
	for i := range pending {
		if d := &pending[i]; !d.optional && !d.isReplay() {
			n++
			size += d.counted
		}
	}
	if n == 0 {
		return nil
	}
	extraMessages, extraBytes := q.memory.BurstAllowance(cfg, &q.dispatch)
	if q.memory.Refuses(cfg, &q.journal.State, n-extraMessages, size-extraBytes) {
		return ErrReceiverBehind
	}
	return nil
}

// reportGap tells the subscriber of a memory queue that it has missed a message, unless it accepts losses.
func (q *queue) reportGap() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.memory != nil && !q.deleted && q.memory.ClosesOnOverflow(q.rec.Config) {
		q.memory.Close()
	}
}

// survivesRefusalBy reports whether o belongs to c's connection, and that connection stays open after a refused publish.
func (c *Client) survivesRefusalBy(o *Owner) bool {
	conn := c.Connection()
	sameConnection := conn.onInterrupt != nil && conn == o.client.Connection() // see Connection.OnInterrupt
	staysOpen := c.Chain == nil || c.Chain.OnlyUnavailable
	return sameConnection && staysOpen
}

// subscriberCatchingUpLocked reports whether publishers should wait for the queue's subscriber.
func (q *queue) subscriberCatchingUpLocked() bool {
	return q.memory != nil && !q.deleted && q.memory.CatchingUp(q.rec.Config, &q.dispatch)
}

// noteSubscriberLocked makes the operation wait at its end if the subscriber of q is catching up.
func (l *queueOpsList) noteSubscriberLocked(q *queue) {
	if !l.publisher.Serial && q.subscriberCatchingUpLocked() {
		l.catchingUp = append(l.catchingUp, q)
	}
}

// awaitSubscribers keeps a publisher from outrunning fast subscribers, which would then be disconnected. It delays the
// publisher's next operation. Call it with no lock and no turn.
func (l *queueOpsList) awaitSubscribers() {
	if len(l.catchingUp) == 0 {
		return
	}
	deadline := time.Now().Add(lanes.MaxPatience)
	for _, q := range l.catchingUp {
		for time.Now().Before(deadline) && q.subscriberCatchingUp() {
			if !wait.For(l.publisher.Done, catchUpPollInterval) {
				return
			}
		}
	}
}

func (q *queue) subscriberCatchingUp() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.subscriberCatchingUpLocked()
}

// countSubscriberLocked is called after a subscriber has attached (n is 1) or detached (n is -1). It applies
// AttachOptions.Unacknowledged.
func (q *queue) countSubscriberLocked(o AttachOptions, n int32) {
	m := q.memory
	if m == nil || q.deleted {
		return
	}
	if o.Unacknowledged {
		m.AddUnacknowledging(n)
	}
	rec := q.rec.WithoutPolicies()
	overflow, changed := m.ChooseOverflow(rec.Config, q.use.consumers)
	if !changed {
		return
	}
	rec = new(*rec)
	rec.Config = new(*rec.Config)
	rec.Config.Overflow = overflow
	q.applyRecordLocked(rec)
}
