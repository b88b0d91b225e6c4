package core

import (
	"bytes"
	"errors"
	"slices"

	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// A queue can set MaxReceives and leave its dead-letter queue to a policy. If the policies stop supplying one, the queue
// keeps the one that it had, because it would otherwise discard its failed messages.
//
// The policies can change while no engine runs, and on each shard at another time. So the home shard stores the supplied name
// in advance, as record.Queue.LastDeadLetterQueue, and every shard falls back on it. The home shard then makes it the queue's
// own setting, which lets it be shown, exported and changed like any other.

// leavesDeadLetterQueue reports whether a queue's own settings limit the receives, but say nothing of a dead-letter queue.
func leavesDeadLetterQueue(own *settings.QueueConfig) bool {
	r := &own.Redelivery
	return r.MaxReceives > 0 && r.DeadLetterQueue == "" && !slices.Contains(own.Explicit, "dead_letter.queue")
}

// withLastDeadLetterQueue returns a copy of a stored record that has LastDeadLetterQueue as its own setting.
func withLastDeadLetterQueue(rec *record.Queue) *record.Queue {
	kept := *rec
	kept.Config = new(rec.Config.Clone())
	kept.Config.Redelivery.DeadLetterQueue = rec.LastDeadLetterQueue
	kept.Config.Redelivery.ClientTarget = ""
	kept.Config.SetExplicit("dead_letter.queue")
	kept.LastDeadLetterQueue = ""
	return &kept
}

// keptDeadLetterQueue returns the record to store in place of rec under the current policies, or nil if rec is up to date.
func (r *resolver) keptDeadLetterQueue(rec *record.Queue) *record.Queue {
	rec = rec.WithoutPolicies()
	supplied := ""
	if leavesDeadLetterQueue(rec.Config) {
		supplied = r.applyPolicies(r.current(), rec).Config.Redelivery.DeadLetterQueue
		if supplied == "" && rec.LastDeadLetterQueue != "" {
			kept := withLastDeadLetterQueue(rec)
			kept.ModifiedAt = max(r.engine.clock.Now(), rec.ModifiedAt+1)
			return kept
		}
	}
	if supplied == rec.LastDeadLetterQueue {
		return nil
	}
	noted := *rec
	noted.LastDeadLetterQueue = supplied
	return &noted
}

// keepDeadLetterQueue stores the result of keptDeadLetterQueue, if rec, which may be outdated, needs it. It returns the
// commit, or nil.
func (r *resolver) keepDeadLetterQueue(rec *record.Queue) (done *commit.Result) {
	e := r.engine
	if e.shard != HomeShard || r.keptDeadLetterQueue(rec) == nil {
		return nil
	}
	err := e.withQueue(rec.Name, func(q *queue) (err error) {
		if next := r.keptDeadLetterQueue(q.rec); next != nil {
			done, err = q.storeRecordLocked(next)
		}
		return err
	})
	if err != nil && !errors.Is(err, ErrNoQueue) && e.life.CheckServing() == nil {
		e.life.LogError("failed to store the dead-letter queue from a policy", err, "queue", rec.Name)
	}
	return done
}

// keepDeadLetterQueues calls keepDeadLetterQueue for every stored queue.
func (r *resolver) keepDeadLetterQueues() {
	e := r.engine
	_ = record.WalkQueues(e.store, func(qid QID) error { // damage is reported when a queue is used
		// Few queues set a limit, so the others are not decoded.
		if b, err := e.store.QueueRecord(qid); err == nil && bytes.Contains(b, []byte(`"max_receives"`)) {
			if rec, err := record.DecodeQueue(b); err == nil {
				r.keepDeadLetterQueue(rec)
			}
		}
		return e.life.CheckServing()
	})
}
