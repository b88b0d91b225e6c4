package core

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
)

// Idle expiry needs to know when a queue was last used. Storing every use would cost too many writes, so the queue
// stores a time slightly in the future: the current time plus a margin. Uses before that stored time need no write.
//
// The margin is a tenth of the idle period, within the bounds below. A queue expires late by at most the margin.
const (
	minUseMargin = 250 * time.Millisecond
	maxUseMargin = 10 * time.Minute
)

func (r idleRule) margin() int64 { return ceilMS(min(max(r.after/10, minUseMargin), maxUseMargin)) }

// needsStart reports whether the queue's idle period must be counted from now, because the stored time of last use
// (rec.UsedUntil) is unusable. There are two cases:
//   - No time is stored.
//   - The time is more than r.margin() in the future. It was stored when the idle period and the margin were longer.
func (r idleRule) needsStart(rec *record.Queue, now int64) bool {
	return rec.UsedUntil == 0 || rec.UsedUntil > now+r.margin()
}

// useTracker records when a queue was last used (record.Queue.UsedUntil), for idle expiry. Callers must hold the queue
// lock. Its methods that take a commit batch also accept nil, in which case they get the open batch from the sequencer.
type useTracker struct {
	consumers int32        // number of attached subscribers; see Attachment
	forwarded atomic.Int32 // how many of those are connected to other shards; may be read without the lock
	scheduled bool         // the idleExpirer is already due to check this queue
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

// published restarts q's idle period after a publish.
//
// If idle expiry may delete the queue while it holds messages (idleRule.discard), a publish does not count as use. Only
// consumers keep such a queue from expiring.
func (u *useTracker) published(q *queue, batch *commitBatch) {
	if !q.engine.idle.rule(q.rec).discard {
		u.touch(q, batch)
	}
}

// reschedule schedules a new idle check for q. Call it when the queue's idle expiry settings may have changed.
func (u *useTracker) reschedule(q *queue) {
	u.scheduled = false
	u.schedule(q, q.engine.idle.rule(q.rec))
}

// schedule makes sure that the idleExpirer has a check pending for q, unless q has subscribers or never expires.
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
			// The engine has stopped. The time of last use need not be stored, because a stopped engine deletes no idle
			// queues.
			return
		}
		defer q.engine.seq.end()
	}
	rec := *q.rec
	rec.UsedUntil = until
	if rec.Own != nil {
		rec.Own = new(*rec.Own)
		rec.Own.UsedUntil = until
	}
	batch.put(change.Edit{Kind: change.EditPutQueue, Ref: Ref{QID: q.journal.qid}, Value: record.EncodeQueue(rec.WithoutPolicies())})
	q.journal.lastBatch, q.journal.configBatch = batch.n, batch.n
	q.setRecordLocked(&rec)
}

// Touch looks up a queue by name and restarts its idle period. Use it to find a queue that the client is about to use,
// so that the queue does not expire in between.
func (c *Client) Touch(ctx context.Context, name string) (Queue, error) {
	if r := c.homeRouter(); r != nil {
		return r.Touch(ctx, c, name)
	}
	if err := c.authorize(0, name); err != nil {
		return Queue{}, err
	}
	return c.engine.touch(ctx, name)
}

// touch restarts the idle period of a queue and returns its description.
func (e *Engine) touch(ctx context.Context, name string) (Queue, error) {
	err := e.withQueue(name, func(q *queue) error {
		q.use.touch(q, nil)
		return nil
	})
	if err != nil {
		return Queue{}, err
	}
	return e.lookUp(ctx, name)
}
