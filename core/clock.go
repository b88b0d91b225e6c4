package core

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// ClockStatus compares the broker's time with the wall clock. Times are in Unix milliseconds.
type ClockStatus struct {
	Now      int64
	Offset   time.Duration // how far Now is ahead of the wall clock; 0 within a second
	Advanced time.Duration // how far Controls.Advance has moved Now in addition
	Agreed   bool          // most nodes agree on the wall clock
	GraceEnd int64         // end of the grace period, or 0 if none is in progress; see Options.ExpiryGrace
}

// ClockStatus returns the current status of the engine's clock.
func (e *Engine) ClockStatus() ClockStatus {
	now := e.clock.Now()
	offset, agreed := e.clock.Offset()
	s := ClockStatus{Now: now, Offset: time.Duration(offset) * time.Millisecond, Agreed: agreed}
	s.Advanced = time.Duration(e.clock.Advanced()) * time.Millisecond
	if end := e.clock.State().GraceEnd; end > now {
		s.GraceEnd = end
	}
	return s
}

// Deadline returns when to discard stored data, such as an offline session, whose lifetime started at since and should end at
// the given time. The result is later during the grace period that follows a restore or a long outage, and while the broker's
// time is wrong. It can change, so call Deadline again when the time has come. All times are in Unix milliseconds.
func (c *Client) Deadline(since, at int64) int64 {
	c.engine.clock.Now() // reads the wall clock if that is due
	return c.engine.clock.GraceDeadline(since, at)
}

// SenderTime returns the time to subtract from a sender's absolute delivery time to get [Message.Delay], in Unix milliseconds.
// It is the earlier of the broker's time and the wall clock. Either may be wrong, and a message must not arrive early.
func (c *Client) SenderTime() int64 {
	now := c.engine.clock.Now()
	offset, _ := c.engine.clock.Offset()
	return now - max(offset, 0) - c.engine.clock.Advanced()
}

// ExpiryFromSender converts a sender's absolute expiry time, or 0, to [Message.ExpiresAt]. They differ only after
// [Controls.Advance], which does not move the sender's clock.
func (c *Client) ExpiryFromSender(at int64) int64 {
	if at <= 0 {
		return at
	}
	return max(at, at+c.engine.clock.Advanced()) // handles an overflow
}

// adjustExpiry corrects the expiry time of a message that leaves its queue. Frontends and clients compare it with their
// clocks, and must not discard a message that the engine considers alive.
func (e *Engine) adjustExpiry(s *Stored) {
	if s.ExpiresAt > s.EnqueuedAt {
		s.ExpiresAt = e.clock.ToClient(e.clock.Deadline(s.EnqueuedAt, s.ExpiresAt))
	}
}

// ExpiresAt returns inspect.Status.ExpiresAt for a message that was received from a queue with the given settings.
func (e *Engine) ExpiresAt(cfg *settings.QueueConfig, d *Delivery) int64 {
	var due int64
	if p := d.Receipt.Ref.Place; p.Kind == PlaceDelayed {
		due = int64(p.N)
	}
	t := lanes.Times{EnqueuedAt: d.EnqueuedAt, DueAt: due}
	return clock.Earliest(d.ExpiresAt, e.clock.ToClient(lanes.Expiry{Config: cfg, Clock: e.clock}.At(t)))
}

// warnOfGrace logs how many messages will expire by the end of the grace period, if one is in progress.
func (e *Engine) warnOfGrace() {
	end := e.ClockStatus().GraceEnd
	if end == 0 {
		return
	}
	var messages, idleQueues int64
	var examples []string
	err := walkQueueRecords(e.store, func(qid QID, rec *record.Queue, st record.QueueState) (err error) {
		if e.histories.isHistory(rec.Name) {
			return nil
		}
		rec = e.resolver.resolve(rec)
		n := st.Messages
		rule := e.idle.rule(rec)
		if rule.after > 0 && (rule.discard || n == 0) && rec.UsedUntil != 0 && rec.UsedUntil+ceilMS(rule.after) <= end {
			idleQueues++
		} else {
			n, err = countPastRetention(e.store, qid, rec.Config, st, end, e.life.Closing)
		}
		messages += n
		if n > 0 && len(examples) < inspect.MaxExamples {
			examples = append(examples, rec.Name)
		}
		if e.life.Stopped() {
			return ErrStopped
		}
		return err
	})
	level := slog.LevelWarn
	if err != nil {
		e.life.LogError("failed to count the messages that will expire", err)
	} else if messages+idleQueues == 0 {
		level = slog.LevelInfo
	}
	e.life.Log.Log(context.Background(), level, "expiry suspended after a restore or a gap in time",
		"until", time.UnixMilli(end).UTC().Format(time.RFC3339),
		"messages", messages, "idle_queues", idleQueues, "examples", examples,
		"remedy", "check the system clock; to keep the messages, consume them "+
			"or run 'broker queue set NAME --retention 0s --idle-expiry 0s'")
}

// walkQueueRecords calls visit for each stored queue. It skips a queue that is being deleted, or that is damaged and therefore
// reported when it is used.
func walkQueueRecords(store Store, visit func(QID, *record.Queue, record.QueueState) error) error {
	return record.WalkQueues(store, func(qid QID) error {
		b, readErr := store.QueueRecord(qid)
		rec, decodeErr := record.DecodeQueue(b)
		st, err := record.ReadQueueState(store, qid)
		if cmp.Or(readErr, decodeErr, err) != nil {
			return nil
		}
		return visit(qid, rec, st)
	})
}

// countPastRetention counts the messages at the front of a queue's lanes whose retention period ends by the given time.
func countPastRetention(
	store Store, qid QID, cfg *settings.QueueConfig, st record.QueueState, by int64, cancel <-chan struct{},
) (n int64, err error) {
	if !cfg.PastRetention(st.OldestAt, by) {
		return 0, nil
	}
	err = record.WalkMessages(store, qid, func(r Ref, rec []byte) bool {
		if lanes.TimesOf(rec, r.Place).RetentionEnd(cfg) > by {
			return false
		}
		n++
		return !isClosed(cancel)
	})
	return n, err
}

// MarkRestored makes the next engine on o.Store start with a grace period. It returns the number of messages whose retention
// has ended or ends within the default grace period, not counting the retention that policies set. No engine may be open.
func MarkRestored(ctx context.Context, o Options) (expiring int64, err error) {
	state, err := clock.ReadState(o.Store)
	if err != nil {
		return 0, err
	}
	state.Restored = true
	update := &change.Change{Time: o.Boot.LastTime, Edits: []change.Edit{state.Edit()}}
	if err := commitNow(o.Committer, update); err != nil {
		return 0, err
	}
	end := time.Now().Add(clock.DefaultGracePeriod).UnixMilli()
	err = walkQueueRecords(o.Store, func(qid QID, rec *record.Queue, st record.QueueState) error {
		if strings.HasPrefix(rec.Name, settings.HistoryPrefix) {
			return nil
		}
		n, err := countPastRetention(o.Store, qid, rec.Config, st, end, ctx.Done())
		expiring += n
		return cmp.Or(err, ctx.Err())
	})
	return expiring, err
}

// commitNow commits a change while no engine is running.
func commitNow(committer Committer, c *change.Change) error {
	done := make(chan error, 1)
	committer.Submit(c, func(_ change.Pos, err error) { done <- err })
	return <-done
}
