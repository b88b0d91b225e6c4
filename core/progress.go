package core

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/flow"
	"github.com/leasemq/broker/core/internal/lanes"
)

// minMeasuredBacklog is the number of messages from which an internal queue measures its traffic. A publish to many
// subscribers that keep up thus needs no time or memory for measurements.
const minMeasuredBacklog = 10

// flowLocked returns the queue's traffic window, ready for an event at the given time. It creates the window if necessary.
func (q *queue) flowLocked(now int64) *flow.Window {
	if q.flow == nil {
		q.flow = flow.NewWindow(now, q.journal.State.Messages)
	}
	q.flow.Advance(now, q.journal.State.Messages)
	return q.flow
}

func (q *queue) measuredLocked() bool {
	return q.flow != nil || !q.internal || q.journal.State.Messages >= minMeasuredBacklog
}

// countAcknowledgedLocked records that a consumer has deleted a message.
func (q *queue) countAcknowledgedLocked(now int64) {
	q.backlog.ackedAt = now
	q.meter.Acknowledged.Add(1)
	if q.measuredLocked() {
		q.flowLocked(now).Acknowledge()
	}
}

// countSettlementLocked records the outcome of a delivery. Call it before applying d.
func (q *queue) countSettlementLocked(d *decision, le *lanes.Lease, now int64) {
	switch d.action {
	case SettleDelete:
		q.countAcknowledgedLocked(now)
	case SettleReject, SettleDeadLetter, SettlePoison, SettleRolledBack:
		q.flowLocked(now).Fail(flow.Rejected, le.Receiver)
	case SettleRelease, SettleUnseen:
		// The only consumer of a schedule queue is the broker, which reports its own failures.
		if !isSchedulerQueue(q.name) && !d.injected {
			q.flowLocked(now).Fail(flow.Returned, le.Receiver)
		}
	case SettleExtend:
		if d.until <= now && le.Status == lanes.LeaseInFlight { // a polling client has no other way to reject a message
			q.flowLocked(now).Fail(flow.Rejected, le.Receiver)
		}
	}
}

// producerLocked describes q as the source of dead letters and moved messages.
func (q *queue) producerLocked() *flow.Producer {
	if q.producer == nil {
		q.producer = flow.NewProducer(q.engine.producerSeed, inspect.Producer{Queue: q.name})
	}
	return q.producer
}

// progressLocked returns the queue's progress, given its number of delayed messages.
func (q *queue) progressLocked(now, delayed int64) inspect.Progress {
	p := inspect.Progress{Name: q.name, Paused: q.rec.Config.Paused()}
	st := &q.journal.State
	if q.flow != nil {
		p.Flow = q.flowLocked(now).Flow()
	}
	// Dead letters and the messages of offline sessions are expected to wait.
	expectsConsumers := !q.internal && !q.rec.Config.ForDeadLetters
	if q.use.consumers > 0 || expectsConsumers {
		p.Waiting = max(0, st.Messages-q.leases.Held()-delayed)
		p.InFlight = int64(q.leases.InFlight)
		// An old message may have just become due, so its consumer gets time from the delivery on.
		due := st.OldestAt + q.rec.Config.Delay.Milliseconds()
		p.QuietSeconds = (now - max(due, q.backlog.startedAt, q.backlog.ackedAt, q.engine.openedAt)) / 1000
		if q.pace != nil {
			p.QuietSeconds -= int64(q.pace.interval.Seconds()) // the rate explains that much silence
		}
	}
	return p
}

// Troubled returns queues that need attention on this shard, in no particular order. It examines the named queues, and up
// to limit of those that are in memory, preferring the most urgent. Its cost does not depend on the other stored queues.
func (e *Engine) Troubled(names []string, limit int) (found []inspect.Progress) {
	type suspect struct {
		name    string
		trouble inspect.Trouble
		waiting int64 // without the messages that may be delayed, because counting those can read storage
	}
	var suspects []suspect
	now := e.Now()
	for _, q := range e.queues.all() {
		if !q.lockIfActive() {
			continue
		}
		if p := q.progressLocked(now, 0); p.Trouble() != inspect.NoTrouble {
			suspects = append(suspects, suspect{q.name, p.Trouble(), p.Waiting - q.journal.State.Delayed})
		}
		q.mu.Unlock()
	}
	slices.SortFunc(suspects, func(a, b suspect) int {
		return cmp.Or(cmp.Compare(b.trouble, a.trouble), cmp.Compare(b.waiting, a.waiting), cmp.Compare(a.name, b.name))
	})
	names = slices.Clone(names)
	for _, s := range suspects[:min(len(suspects), limit)] {
		names = append(names, s.name)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		// A queue that cannot be read is reported when it is used.
		_ = e.withQueue(name, func(q *queue) error {
			delayed, err := q.countDelayedLocked()
			if p := q.progressLocked(e.Now(), delayed); err == nil && p.Trouble() != inspect.NoTrouble {
				found = append(found, p)
			}
			return err
		})
	}
	return found
}
