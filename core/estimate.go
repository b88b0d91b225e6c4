package core

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"slices"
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

// partitionConfig returns the settings of rec with the limits of one partition.
func partitionConfig(rec *record.Queue) *settings.QueueConfig {
	if rec.Placement == nil {
		return rec.Config
	}
	cfg := *rec.Config
	cfg.MaxMessages = rec.PartitionLimit(cfg.MaxMessages)
	cfg.MaxBytes = rec.PartitionLimit(cfg.MaxBytes)
	return &cfg
}

// tightenedRules returns the rules by which a change could discard more from a partition, now or later.
func tightenedRules(before, after *record.Queue) []settings.DiscardRule {
	old := partitionConfig(before)
	next := partitionConfig(after)
	return slices.DeleteFunc(settings.DiscardRules(), func(r settings.DiscardRule) bool {
		return !r.Tightened(old, next)
	})
}

// estimate compares two records to which policies have been applied. The limits mostly take the same messages, the
// oldest, so the result is the largest loss and not the sum.
func (x lossEstimator) estimate(before, after *record.Queue) inspect.Loss {
	loss := inspect.Loss{Queue: after.Name}
	for _, rule := range tightenedRules(before, after) {
		setting, n, err := x.count(rule, before, after)
		if err != nil {
			n = x.state.Messages // assume the worst; the error is reported when the messages are received
		}
		if loss.Setting == "" || n > loss.Messages {
			loss.Setting = setting
			loss.Messages = n
		}
	}
	return loss
}

// count estimates the messages that a tightened rule discards, and names the setting that causes it. It names none if
// the loss depends on what consumers do, or on another queue's settings.
func (x lossEstimator) count(rule settings.DiscardRule, before, after *record.Queue) (string, int64, error) {
	cfg := partitionConfig(after)
	switch rule.Key {
	case settings.DiscardByRetention:
		if cfg.Retention > 0 {
			n, err := x.pastRetention(cfg)
			return rule.Key, n, err
		}
	case settings.DiscardByOverflow:
		limit, n := cfg.Excess(x.state.Messages, x.inFlight, x.state.Bytes)
		return limit, n, nil
	case settings.DiscardByMaxReceives:
		if r := &cfg.Redelivery; r.DeadLetterQueue == "" && r.MaxReceives > 0 {
			n, err := record.EstimateReceived(x.engine.store, x.qid, x.state, r.MaxReceives)
			return rule.Key, n, err
		}
	case settings.DiscardByIdleExpiry:
		if x.expiresSoon(before, after) {
			return rule.Key, x.state.Messages, nil
		}
	case settings.DiscardByHistory:
		history := lossEstimator{engine: x.engine}
		history.qid, history.state = x.engine.histories.read(after.Name)
		if n, err := history.pastRetention(&settings.QueueConfig{Retention: cfg.History}); n > 0 || err != nil {
			return rule.Key, n, err
		}
	}
	return "", 0, nil
}

// expiresSoon reports whether a change makes idle expiry delete the queue and its messages within idleHorizon.
func (x lossEstimator) expiresSoon(before, after *record.Queue) bool {
	old := x.engine.idle.rule(before)
	next := x.engine.idle.rule(after)
	if x.consumed || !next.discard || !settings.Lowered(old.after, next.after) {
		return false
	}
	now := x.engine.clock.Now()
	return clock.Earliest(after.UsedUntil, now)+ceilMS(next.after) <= now+idleHorizon.Milliseconds()
}

// pastRetention estimates the messages that have exceeded cfg.Retention and would not be dead-lettered.
func (x lossEstimator) pastRetention(cfg *settings.QueueConfig) (int64, error) {
	e := x.engine
	now := e.clock.Now()
	if !cfg.PastRetention(x.state.OldestAt, now) {
		return 0, nil
	}
	deadLetters := cfg.DeadLettersExpired() && cfg.Redelivery.DeadLetterQueue != ""
	return record.EstimateMessages(e.store, x.qid, x.state, e.seq.LastSeq()+1, func(p Place, rec []byte) bool {
		if lanes.TimesOf(rec, p).RetentionEnd(cfg) > now {
			return false
		}
		var s Stored
		if !deadLetters || message.Decode(rec, &s) != nil {
			return true
		}
		excluded := cfg.Redelivery.PersistentOnly && s.QoS() == 0
		return s.DeadLetter.Reason == DeadLetterExpired || excluded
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
		x = newLossEstimatorLocked(q)
		before = q.rec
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
		x = newLossEstimatorLocked(q)
		before = q.rec
		rec.ID = q.id
		return nil
	})
	if err != nil || x.state.Messages == 0 {
		return inspect.Loss{}
	}
	return x.estimate(before, e.resolver.resolve(&rec))
}

// PreviewPolicies estimates what this shard would discard if p replaced the policies, and the edits were applied to the
// queues that they name. It loads no queue, and omits those that lose nothing.
func (e *Engine) PreviewPolicies(
	ctx context.Context, p settings.Policies, edits map[string]func(*settings.QueueConfig) error,
) ([]inspect.Loss, error) {
	return e.resolver.losses(ctx, e.resolver.current(), p, edits)
}

func (r *resolver) losses(
	ctx context.Context, from, to settings.Policies, edits map[string]func(*settings.QueueConfig) error,
) (all []inspect.Loss, err error) {
	if len(edits) == 0 && reflect.DeepEqual(from, to) {
		return nil, nil
	}
	e := r.engine
	err = walkQueueRecords(e.store, func(qid QID, rec *record.Queue, st record.QueueState) (err error) {
		empty := st.Messages == 0 && !e.histories.has(rec.Name)
		if err := cmp.Or(ctx.Err(), e.life.CheckServing()); err != nil || empty {
			return err
		}
		next := rec
		if edit := edits[rec.Name]; edit != nil {
			next, err = editedRecord(rec, edit)
		}
		x := lossEstimator{e, qid, st, e.InFlight(rec.Name), e.hasAttachedConsumers(rec.Name)}
		if loss := x.estimate(r.resolveWith(from, rec), r.resolveWith(to, next)); loss.Messages > 0 {
			all = append(all, loss)
		}
		return err
	})
	return all, err
}

// logLosses logs and returns what a change of policies discards.
func (r *resolver) logLosses(from, to settings.Policies) []inspect.Loss {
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
	return all
}

func logLoss(log *slog.Logger, loss inspect.Loss) {
	if loss.Messages > 0 {
		log.Warn("settings will discard messages", "queue", loss.Queue, "setting", loss.Setting, "count", loss.Messages)
	}
}
