package core

import (
	"context"
	"time"

	"github.com/leasemq/broker/core/change"
)

// A use is stored with a time slightly in the future, so that further uses until then need no write. This margin is a
// tenth of the idle period, within these bounds. A queue expires late by at most the margin.
const (
	minUseMargin = 250 * time.Millisecond
	maxUseMargin = 10 * time.Minute
)

func (r idleRule) margin() int64 { return ceilMS(min(max(r.after/10, minUseMargin), maxUseMargin)) }

// needsStart reports whether a queue's idle period has not started, or was stored with the margin of a longer period.
func (r idleRule) needsStart(rec *queueRecord, now int64) bool {
	return rec.UsedUntil == 0 || rec.UsedUntil > now+r.margin()
}

// useTracker maintains queueRecord.UsedUntil for idle expiry. Its methods need the queue's lock. If the batch
// argument is nil, a method opens a batch itself.
type useTracker struct {
	consumers int32 // open Attachments
	scheduled bool  // the idleExpirer is known to have a check pending
}

// touch records that a client is using q.
func (u *useTracker) touch(q *queue, batch *commitBatch) {
	rule := q.engine.idle.rule(q.rec)
	switch {
	case q.deleted || q.evicted:
	case rule.after == 0 || u.consumers > 0:
		u.store(q, batch, 0)
	default:
		if now := q.engine.clock.Now(); now > q.rec.UsedUntil || rule.needsStart(q.rec, now) {
			u.store(q, batch, now+rule.margin())
		}
		u.schedule(q, rule)
	}
}

// published records a publish to q. Only consumers keep a queue alive if it expires together with its messages.
func (u *useTracker) published(q *queue, batch *commitBatch) {
	if !q.engine.idle.rule(q.rec).discard {
		u.touch(q, batch)
	}
}

// reschedule is called when the rule of q may have changed.
func (u *useTracker) reschedule(q *queue) {
	u.scheduled = false
	u.schedule(q, q.engine.idle.rule(q.rec))
}

// schedule makes sure that q will be checked, if it can expire.
func (u *useTracker) schedule(q *queue, rule idleRule) {
	if !u.scheduled && rule.after > 0 && u.consumers == 0 {
		u.scheduled = true
		q.engine.idle.schedule(q.name, q.engine.idle.deadline(q.rec, rule))
	}
}

func (*useTracker) store(q *queue, batch *commitBatch, until int64) {
	if q.rec.UsedUntil == until {
		return
	}
	if batch == nil {
		var err error
		if batch, err = q.engine.seq.begin(); err != nil {
			return // the engine has stopped, so it deletes nothing either
		}
		defer q.engine.seq.end()
	}
	rec := *q.rec
	rec.UsedUntil = until
	if rec.own != nil {
		rec.own = new(*rec.own)
		rec.own.UsedUntil = until
	}
	batch.put(change.Edit{Kind: change.EditPutQueue, Ref: Ref{QID: q.journal.qid}, Value: encodeQueueRecord(rec.withoutPolicies())})
	q.journal.lastBatch, q.journal.configBatch = batch.n, batch.n
	q.setRecordLocked(&rec)
}

// Touch is like Queue, but also restarts the queue's idle period. Use it to find a queue that the client is about to
// use, so that the queue does not expire in between.
func (c *Client) Touch(ctx context.Context, name string) (Queue, error) {
	err := c.authorize(0, name)
	if err == nil {
		err = c.engine.withQueue(name, func(q *queue) error {
			q.use.touch(q, nil)
			return nil
		})
	}
	if err != nil {
		return Queue{}, err
	}
	return c.Queue(ctx, name)
}

// An Attachment keeps a queue from expiring while it has a subscriber, even one that is not receiving. The zero value
// is attached to nothing.
type Attachment struct{ q *queue }

// Attach registers a subscriber of the named queue. If the queue is unavailable, it returns the zero Attachment, and
// Receive reports the reason.
func (c *Client) Attach(name string) (a Attachment) {
	if c.check(0, name) != nil {
		return a
	}
	_ = c.engine.withQueue(name, func(q *queue) error {
		a.q = q
		q.use.consumers++
		q.use.touch(q, nil)
		return nil
	})
	return a
}

// Prefetch returns the queue's current QueueConfig.Prefetch. It takes no locks.
func (a Attachment) Prefetch() int {
	if a.q == nil {
		return 0
	}
	return a.q.config().Prefetch
}

// SetPrefetch tells a memory queue how many messages its subscriber can take without acknowledging any. The default
// and the maximum are DefaultMemoryMessages.
func (a Attachment) SetPrefetch(messages int) {
	if q := a.q; q != nil && q.memory != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.memory.prefetch = min(messages, DefaultMemoryMessages)
	}
}

// Close unregisters the subscriber. Call it exactly once.
func (a Attachment) Close() {
	if q := a.q; q != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.use.consumers--
		// If a shutdown disconnected the subscriber, its idle period starts when it is able to return.
		if !q.engine.life.isDraining() {
			q.use.touch(q, nil)
		}
	}
}
