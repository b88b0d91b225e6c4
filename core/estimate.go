package core

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"time"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// idleHorizon is how soon idle expiry must delete a queue for its messages to count as discarded by a change of settings.
const idleHorizon = time.Hour

// maxLoggedLosses limits the queues that the log names after a change of policies.
const maxLoggedLosses = 100

// lossEstimator estimates what a change of settings discards from this shard's partition of a queue.
type lossEstimator struct {
	engine   *Engine
	qid      QID
	state    record.QueueState
	inFlight int64
	consumed bool // the queue has a subscriber
}

func newLossEstimatorLocked(q *queue) lossEstimator {
	return lossEstimator{q.engine, q.journal.QID(), q.journal.State, q.leases.Held(), q.use.consumers > 0}
}

// stricter reports whether a limit is lowered. Zero means no limit.
func stricter[T ~int | ~int64](before, after T) bool {
	return after > 0 && (before == 0 || after < before)
}

// estimate compares two records to which policies have been applied. The limits mostly take the same messages, the
// oldest, so the result is the largest loss and not the sum.
func (x lossEstimator) estimate(before, after *record.Queue) inspect.Loss {
	e, old, cfg := x.engine, before.Config, after.Config
	loss := inspect.Loss{Queue: after.Name}
	add := func(setting string, n int64, err error) {
		if err != nil {
			n = x.state.Messages // assume the worst; the error is reported when the messages are received
		}
		if loss.Setting == "" || n > loss.Messages {
			loss.Setting, loss.Messages = setting, n
		}
	}
	if stricter(old.Retention, cfg.Retention) || cfg.Retention > 0 && old.ExpiredToDLQ && !cfg.ExpiredToDLQ {
		n, err := x.pastRetention(cfg)
		add("retention", n, err)
	}
	limits := settings.QueueConfig{Overflow: cfg.Overflow, MaxMessages: after.PartitionLimit(cfg.MaxMessages), MaxBytes: after.PartitionLimit(cfg.MaxBytes)}
	if cfg.DropsOldest() && (!old.DropsOldest() ||
		stricter(before.PartitionLimit(old.MaxMessages), limits.MaxMessages) || stricter(before.PartitionLimit(old.MaxBytes), limits.MaxBytes)) {
		setting, n := limits.Excess(x.state.Messages, x.inFlight, x.state.Bytes)
		add(setting, n, nil)
	}
	if was, r := old.Redelivery, cfg.Redelivery; r.DeadLetterQueue == "" && r.MaxReceives > 0 && (was.DeadLetterQueue != "" || stricter(was.MaxReceives, r.MaxReceives)) {
		n, err := record.EstimateReceived(e.store, x.qid, x.state, r.MaxReceives)
		add("dead_letter.max_receives", n, err)
	}
	now := e.clock.Now()
	if was, rule := e.idle.rule(before), e.idle.rule(after); rule.discard && stricter(was.after, rule.after) && !x.consumed &&
		clock.Earliest(after.UsedUntil, now)+ceilMS(rule.after) <= now+idleHorizon.Milliseconds() {
		add("idle_expiry", x.state.Messages, nil)
	}
	return loss
}

// pastRetention estimates the messages that have exceeded cfg.Retention and would not be dead-lettered.
func (x lossEstimator) pastRetention(cfg *settings.QueueConfig) (int64, error) {
	e, now := x.engine, x.engine.clock.Now()
	if !cfg.PastRetention(x.state.OldestAt, now) {
		return 0, nil
	}
	deadLetters := cfg.DeadLettersExpired() && cfg.Redelivery.DeadLetterQueue != ""
	return record.EstimateMessages(e.store, x.qid, x.state, e.seq.LastSeq()+1, func(p Place, rec []byte) bool {
		var s Stored
		return lanes.TimesOf(rec, p).RetentionEnd(cfg) <= now && (!deadLetters || message.Decode(rec, &s) != nil ||
			s.DeadLetter.Reason == DeadLetterExpired || cfg.Redelivery.PersistentOnly && s.QoS() == 0)
	})
}

// editedRecord returns a copy of rec without policies, after edit has changed its settings.
func editedRecord(rec *record.Queue, edit func(*settings.QueueConfig) error) (*record.Queue, error) {
	next := *rec.WithoutPolicies()
	next.Config = new(next.Config.Clone())
	return &next, edit(next.Config)
}

// PreviewConfigure estimates what [Client.Configure] would discard from this shard's partition of a queue.
func (e *Engine) PreviewConfigure(name string, edit func(*settings.QueueConfig) error) (inspect.Loss, error) {
	var x lossEstimator
	var before *record.Queue
	if err := e.withQueue(name, func(q *queue) error {
		x, before = newLossEstimatorLocked(q), q.rec
		return nil
	}); err != nil {
		return inspect.Loss{}, err
	}
	after, err := editedRecord(before, edit)
	if err == nil && e.shard == HomeShard && !after.Config.Shards.Equal(before.WithoutPolicies().Config.Shards) {
		err = e.place(after, before) // the partitions share the limits
	}
	if err != nil {
		return inspect.Loss{}, err
	}
	return x.estimate(before, e.resolver.resolve(after)), nil
}

// estimateCopy estimates what replacing a queue's record with rec would discard. It reads storage with no lock held.
func (e *Engine) estimateCopy(rec record.Queue) inspect.Loss {
	var x lossEstimator
	var before *record.Queue
	err := e.withQueue(rec.Name, func(q *queue) error {
		x, before, rec.ID = newLossEstimatorLocked(q), q.rec, q.id
		return nil
	})
	if err != nil || x.state.Messages == 0 {
		return inspect.Loss{}
	}
	return x.estimate(before, e.resolver.resolve(&rec))
}

// PreviewPolicies estimates what this shard would discard if p replaced the policies, and the edits were applied to the
// queues that they name. It loads no queue, and omits those that lose nothing.
func (e *Engine) PreviewPolicies(ctx context.Context, p settings.Policies, edits map[string]func(*settings.QueueConfig) error) ([]inspect.Loss, error) {
	return e.resolver.losses(ctx, e.resolver.current(), p, edits)
}

func (r *resolver) losses(ctx context.Context, from, to settings.Policies, edits map[string]func(*settings.QueueConfig) error) (all []inspect.Loss, err error) {
	if len(edits) == 0 && reflect.DeepEqual(from, to) {
		return nil, nil
	}
	e := r.engine
	err = walkQueueRecords(e.store, func(qid QID, rec *record.Queue, st record.QueueState) (err error) {
		if err := cmp.Or(ctx.Err(), e.life.CheckServing()); err != nil || st.Messages == 0 {
			return err
		}
		next := rec
		if edit := edits[rec.Name]; edit != nil {
			next, err = editedRecord(rec, edit)
		}
		x := lossEstimator{e, qid, st, e.InFlight(rec.Name), e.Consumers(rec.Name) > 0}
		if loss := x.estimate(r.resolveWith(from, rec), r.resolveWith(to, next)); loss.Messages > 0 {
			all = append(all, loss)
		}
		return err
	})
	return all, err
}

// logLosses logs what a change of policies discards.
func (r *resolver) logLosses(from, to settings.Policies) {
	life := r.engine.life
	all, err := r.losses(context.Background(), from, to, nil)
	if err != nil && life.CheckServing() == nil {
		life.LogError("failed to count the messages that policies discard", err)
	}
	var total int64
	for i, loss := range all {
		total += loss.Messages
		if i < maxLoggedLosses {
			logLoss(life.Log, loss)
		}
	}
	if len(all) > 1 {
		life.Log.Warn("policies will discard messages", "queues", len(all), "count", total)
	}
}

func logLoss(log *slog.Logger, loss inspect.Loss) {
	if loss.Messages > 0 {
		log.Warn("settings will discard messages", "queue", loss.Queue, "setting", loss.Setting, "count", loss.Messages)
	}
}
