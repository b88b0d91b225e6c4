package core

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

const (
	// delayedPublishQueue holds the delayed topic messages of the broker and of anonymous clients until they are due. Each
	// named user has a queue whose name continues with a slash and the user name. These are ordinary stored queues.
	delayedPublishQueue = settings.ScheduledPrefix + "topics"
	// delayedPublishAttribute names the system attribute that holds the options of a delayed publish.
	delayedPublishAttribute = "scheduled-publish"
	// maxDelayedPublishes is the default limit of a user's queue. It applies to anonymous clients only if there is an ACL.
	maxDelayedPublishes = 1_000_000
)

// queue returns the queue for the delayed messages of c, creating it if necessary.
func (s *scheduler) queue(l *queueOpsList, c *Client) (*queue, error) {
	name := delayedPublishQueue
	var cfg settings.QueueConfig
	if c.HasShare() {
		cfg.MaxMessages = maxDelayedPublishes
		cfg.MaxBytes = maxSchedulerQueueBytes
		name = userQueueName(name, c.principal.Name)
	}
	return s.declare(l, name, cfg)
}

// hold sets aside the delayed messages in f until they are due. It returns the parts slice, extended with the
// operations that store those messages in the publisher's queue.
func (s *scheduler) hold(l *queueOpsList, parts []queueOps, f *fanout) (_ []queueOps, err error) {
	var delayed queueOps
	for i := range f.msgs {
		if f.msgs[i].Delay <= 0 {
			continue
		}
		m := f.msgs[i]
		p := *f.publish
		d := f.base[i]
		p.Retain = p.Retain && i == len(f.msgs)-1
		m.Attributes = append(slices.Clip(m.Attributes), encodeDelayedPublish(&p))
		if len(m.Attributes) > message.MaxStoredAttributes {
			return nil, fmt.Errorf("%w: a message can have at most %d attributes", ErrTooLarge, MaxAttributes)
		}
		d.sharedBody = nil
		d.optional = p.SkipFull
		d.init(&m, &settings.QueueConfig{}, f.engine.clock, d.at)
		delayed.pending = append(delayed.pending, d)
	}
	if delayed.pending == nil {
		return parts, nil
	}
	if delayed.q, err = s.queue(l, f.publish.by); err != nil {
		return nil, err
	}
	return append(parts, delayed), nil // no client or operator can bind that queue, so it is not among the parts yet
}

// encodeDelayedPublish encodes Retain and Unreliable as bytes, the length-prefixed publisher ID, and the publisher's user
// unless that is the broker. For a forwarded message, the length-prefixed name of the queue that it was sent to follows.
func encodeDelayedPublish(p *TopicPublish) Attribute {
	value := change.AppendString(change.AppendBool(change.AppendBool(nil, p.Retain), p.Unreliable), p.From)
	if !p.by.principal.Broker && !p.by.ReservedQueue(p.sentTo) { // the ACL does not apply to an internal queue
		value = cmp.Or(p.by.User(), new(access.User)).Append(value)
		if p.sentTo != "" {
			value = change.AppendString(value, p.sentTo)
		}
	}
	return Attribute{Kind: AttributeSystem, Name: delayedPublishAttribute, Value: value}
}

// decodeDelayedPublish rebuilds the original topic publish from a message that scheduler.hold stored. It returns nil if something
// else put the message in the scheduler's queue.
func (s *scheduler) decodeDelayedPublish(stored *Stored) *TopicPublish {
	m := republished(stored)
	m.Delay = Immediately // the message's own delay replaces that of each queue
	all := m.Attributes
	last := len(all) - 1
	if last < 0 || all[last].Kind != AttributeSystem || all[last].Name != delayedPublishAttribute {
		return nil
	}
	m.Attributes = all[:last]
	r := change.Reader{Rest: all[last].Value}
	p := &TopicPublish{
		Topic:      string(stored.Topic),
		Messages:   []Message{m},
		Retain:     r.Byte() == 1,
		Unreliable: r.Byte() == 1,
		From:       string(r.Bytes()),
		by:         s.client,
	}
	if len(r.Rest) > 0 {
		p.by = s.actAs(access.ReadUser(&r))
	}
	if len(r.Rest) > 0 {
		p.sentTo = string(r.Bytes())
	}
	return p
}

// checkDue checks that the sender of a delayed message could send it again now, if not disabled.
func checkDue(p *TopicPublish) error {
	switch r := p.by.enabledRights(); {
	case p.by.principal.Broker:
	case p.sentTo == "":
		return p.by.checkTopicWith(r, access.Write, p.Topic)
	case r != nil && !r.Queue(access.Write, p.sentTo):
		return &denial{user: p.by.principal.Name, kind: "queue", verb: access.Write, resource: p.sentTo}
	}
	return nil
}

// publish atomically publishes a due message and deletes it from the named queue. It discards the message if its sender
// has lost the permission for it, and postpones it while the sender is disabled. It skips the interceptors and the
// publish rate limit, which were applied when the client sent the message.
func (s *scheduler) publish(name string, d *Delivery) error {
	if holdsSchedules(name) {
		return s.runSchedule(name, d)
	}
	tx := s.client.Begin()
	tx.alreadyStored = true
	p := s.decodeDelayedPublish(&d.Stored)
	if p == nil {
		return settleAndCommit(tx, name, Settlement{Receipt: d.Receipt, Action: SettleDeadLetter})
	}
	if p.by.Disabled() {
		s.retry(name, d)
		return nil
	}
	if p.by.auditDenial(checkDue(p)) != nil {
		s.client.Discards().Add(discard.Denied, p.Topic, 1)
	} else if err := tx.add(txOp{topic: p}, 1); err != nil {
		return err
	} else {
		tx.copies = 1
	}
	err := settleAndCommit(tx, name, Settlement{Receipt: d.Receipt, Action: SettleDelete, mustHold: true})
	if errors.Is(err, ErrNotHeld) { // the message has been removed
		err = nil
	}
	s.noteDelayedPublish(name, p.Topic, err)
	return err
}

// noteDelayedPublish records the outcome of publishing a delayed topic message that the named queue holds.
func (s *scheduler) noteDelayedPublish(holder, topic string, err error) {
	tracker := s.client.engine.failures
	if err == nil {
		tracker.Clear(failures.Schedule, holder+"\x00"+topic)
		return
	}
	tracker.Fail(failures.Schedule, holder+"\x00"+topic, func() failures.Failure {
		return failures.Failure{
			Subject: fmt.Sprintf("delayed messages for the topic %.200q", match.HideToken(topic)),
			Cause:   "are due, but cannot be published",
			Detail:  withNames(err),
			Remedy:  "make room in the subscribers' queues or on the disk; the broker keeps trying",
			Queues:  []string{holder},
		}
	})
}
