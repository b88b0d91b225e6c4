package core

import (
	"errors"
	"strings"
	"time"

	"github.com/leasemq/broker/core/settings"
)

// These delays apply while a dead-letter queue is unusable.
const (
	deadLetterRetry = 10 * time.Second // delay before the next attempt to dead-letter a message
	keptRejectDelay = time.Second      // minimum delay before a rejected message is redelivered
)

// deadLetterTarget finds or creates the dead-letter queue of one queue. Call its methods without a queue lock.
type deadLetterTarget struct{ source *queue }

// expected reports whether the source's dead-letter queue exists or would be created on demand. Unlike resolve, it
// never creates the queue.
func (t deadLetterTarget) expected() bool {
	return t.source.config().Redelivery.OnDemand() || t.resolve() != nil
}

// takesExpired reports whether expired messages are dead-lettered instead of dropped.
func (t deadLetterTarget) takesExpired() bool { return t.source.config().ExpiredToDLQ && t.expected() }

// resolveFor returns the dead-letter queue if settlement s may dead-letter its message. It returns nil for any other
// settlement.
func (t deadLetterTarget) resolveFor(s *Settlement) *queue {
	q := t.source
	switch cfg := q.config(); {
	case !s.Action.mayDeadLetter(), !s.valid(), s.Action == SettleExpired && !cfg.ExpiredToDLQ:
		return nil
	case s.Action == SettlePoison && cfg.Redelivery.DeadLetterQueue == "":
		name := s.Fallback
		if cfg.Kind == settings.KindFIFO {
			name += ".fifo"
		}
		if name == q.name {
			return nil
		}
		return t.ensure(name, false)
	}
	if policy := &q.config().Redelivery; s.Action == SettleReject && policy.OnDemand() {
		r, err := q.receiptOf(s)
		// Avoid creating the dead-letter queue before it is needed. A rejected message is dead-lettered only after
		// MaxReceives failures, and each receive can fail at most once. A message that has been received fewer than
		// MaxReceives times therefore cannot be dead-lettered yet.
		if err != nil || !policy.Exhausted(r.Receives) {
			return nil
		}
	}
	return t.resolve()
}

// resolve returns the dead-letter queue, or nil if it is unset or unusable.
func (t deadLetterTarget) resolve() *queue {
	q, e := t.source, t.source.engine
	policy := &q.config().Redelivery
	if policy.DeadLetterQueue == "" {
		return nil
	}
	name := settings.DeadLetterName(policy.DeadLetterQueue, q.name)
	if policy.OnDemand() {
		return t.ensure(name, name != policy.DeadLetterQueue)
	}
	dlq, err := e.queue(name)
	if err != nil || dlq.isDeleted() || dlq.memory != nil {
		return nil
	}
	return dlq
}

// ensure returns the named dead-letter queue, creating it if necessary. If the queue is unusable, ensure logs the
// reason and returns nil. See create for the meaning of dedicated.
func (t deadLetterTarget) ensure(name string, dedicated bool) *queue {
	q, e := t.source, t.source.engine
	dlq, err := e.queue(name)
	if errors.Is(err, ErrNoQueue) || err == nil && dlq.isDeleted() {
		dlq, err = t.create(name, dedicated)
	}
	if err == nil {
		err = t.check(name, dlq.config().Kind)
	}
	if err == nil {
		q.deadLetterRetryAt.Store(0)
		return dlq
	}
	if now := e.clock.Now(); now >= q.deadLetterRetryAt.Load() {
		q.deadLetterRetryAt.Store(now + deadLetterRetry.Milliseconds())
		e.life.logError("dead-letter queue is unusable; keeping messages", err, "queue", q.name, "dead_letter_queue", name)
	}
	return nil
}

// check returns an error if a queue of the given name and kind cannot hold the source's dead letters.
func (t deadLetterTarget) check(name string, kind settings.QueueKind) error {
	switch q := t.source; {
	case name == q.name:
		return errors.New("a queue cannot be its own dead-letter queue")
	case kind == settings.KindMemory || q.engine.reservedQueue(name):
		return errors.New("the name is reserved for internal queues")
	case (kind == settings.KindFIFO) != (q.config().Kind == settings.KindFIFO):
		return errors.New("wrong kind: a queue and its dead-letter queue must both be FIFO queues, or neither")
	}
	return nil
}

// create creates the dead-letter queue, and returns without waiting for the new queue to be committed. That is safe
// because commits are ordered: a message that is added to the new queue cannot become durable before the queue does.
//
// If dedicated is true, the dead-letter queue serves only this source queue. A dedicated queue counts toward the quota
// of the user who created the source queue. If it did not count, that user could bypass the quota by repeatedly
// creating and deleting source queues, leaving a dead-letter queue behind each time.
func (t deadLetterTarget) create(name string, dedicated bool) (*queue, error) {
	e := t.source.engine
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	// The name normally decides the kind of queue. However, a policy can make the source a FIFO queue even though its
	// name lacks ".fifo". Its dedicated dead-letter queue must then be a FIFO queue too.
	if strings.HasSuffix(name, ".fifo") || dedicated && t.source.config().Kind == settings.KindFIFO {
		cfg = settings.DefaultQueueConfig(settings.KindFIFO)
	}
	cfg.ForDeadLetters, cfg.Retention, cfg.RetentionFrom = true, 0, settings.RetentionFromArrival
	cfg.SaveDefaults()
	if err := t.check(name, cfg.Kind); err != nil {
		return nil, err
	}
	by := Principal{Broker: true}
	if creator := t.source.shared.Load().Creator; dedicated && creator != nil {
		by = Principal{Name: *creator}
	}
	c := e.Client(by)
	if err := e.queueUsage.loadFor(c, chargedResource(&cfg)); err != nil {
		return nil, err
	}
	e.queueUsage.changing.RLock()
	defer e.queueUsage.changing.RUnlock()
	e.loadMu.Lock()
	defer e.loadMu.Unlock()
	if dlq, err := e.loadQueue(name); err != ErrNoQueue && (err != nil || !dlq.isDeleted()) {
		return dlq, err
	}
	if _, _, err := e.create(&by, name, cfg, nil); err != nil {
		return nil, err
	}
	c.auditChange("queue.create", name)
	e.life.log.Info("dead-letter queue created", "queue", name, "source", t.source.name)
	return e.loadQueue(name)
}
