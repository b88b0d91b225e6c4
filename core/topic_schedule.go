package core

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

const (
	// scheduleQueue holds delayed topic messages until they are due. It is an ordinary stored queue.
	scheduleQueue = settings.ScheduledPrefix + "topics"
	// scheduleAttribute names the system attribute that holds the options of a delayed publish.
	scheduleAttribute = "scheduled-publish"

	scheduleBatch      = 256
	scheduleBatchBytes = 4 << 20
	maxScheduleBackoff = 30 * time.Second
)

// scheduler publishes delayed topic messages when they are due. A message goes to the subscriptions that exist when its
// delay ends.
type scheduler struct {
	client  *Client // acts as the broker
	started sync.Once
	created chan struct{} // signaled each time the scheduler's queue is created or recreated
}

// resume starts the scheduler at startup if a delayed message was published in an earlier run of the engine.
func (s *scheduler) resume(e *Engine) error {
	s.client, s.created = e.broker, make(chan struct{}, 1)
	qid, err := e.store.QueueID(scheduleQueue)
	if qid != 0 {
		s.wake()
	}
	return err
}

func (s *scheduler) wake() {
	s.started.Do(func() { s.client.engine.life.background(s.run) })
	signal(s.created)
}

// queue returns the scheduler's queue, creating it if necessary.
func (s *scheduler) queue() (*queue, error) {
	e := s.client.engine
	q, err := e.queue(scheduleQueue)
	if err != ErrNoQueue && (err != nil || !q.isDeleted()) {
		return q, err
	}
	if _, _, err := s.client.Declare(e.life.hooks, scheduleQueue, settings.QueueConfig{}); err != nil {
		return nil, err
	}
	s.wake()
	return e.queue(scheduleQueue)
}

// hold sets aside the delayed messages in f until they are due. It returns the parts slice, extended with the
// operations that store those messages in the scheduler's queue.
func (s *scheduler) hold(parts []queueOps, f *fanout) (_ []queueOps, err error) {
	var delayed queueOps
	for i := range f.msgs {
		if f.msgs[i].Delay <= 0 {
			continue
		}
		m, p, d := f.msgs[i], *f.publish, f.base[i]
		p.Retain = p.Retain && i == len(f.msgs)-1
		m.Attributes = append(slices.Clip(m.Attributes), encodeScheduled(&p))
		if len(m.Attributes) > MaxAttributes {
			return nil, ErrTooLarge
		}
		d.share = nil
		d.init(&m, &settings.QueueConfig{}, d.at, nil)
		delayed.pending = append(delayed.pending, d)
	}
	if delayed.pending == nil {
		return parts, nil
	}
	if delayed.q, err = s.queue(); err != nil {
		return nil, err
	}
	// Remove any existing entry for the scheduler's queue, because a queue may appear only once in the parts slice.
	// Such an entry exists if an operator has bound the scheduler's queue to this topic.
	return append(slices.DeleteFunc(parts, func(p queueOps) bool { return p.q == delayed.q }), delayed), nil
}

// scheduledFlags returns pointers to the boolean options of a scheduled publish. Option i is stored as bit i, so the
// order must not change.
func scheduledFlags(p *TopicPublish, by *Principal) []*bool {
	return []*bool{&p.Retain, &p.Unreliable, &p.ownerOnly, &by.Broker}
}

// encodeScheduled encodes a byte of flags, followed by the length-prefixed publisher ID and user name.
func encodeScheduled(p *TopicPublish) Attribute {
	var flags byte
	for i, set := range scheduledFlags(p, &p.by.principal) {
		if *set {
			flags |= 1 << i
		}
	}
	value := change.AppendString(change.AppendString([]byte{flags}, p.From), p.by.principal.Name)
	return Attribute{Kind: AttributeSystem, Name: scheduleAttribute, Value: value}
}

// decode rebuilds the original topic publish from a message that scheduler.hold stored. It returns nil if something
// else put the message in the scheduler's queue.
func (s *scheduler) decode(d *Delivery) *TopicPublish {
	e := s.client.engine
	m := Message{
		ID: d.ID, Body: d.Body, Group: string(d.Group), DedupID: string(d.DedupID), ContentType: string(d.ContentType),
		Priority: message.PriorityOf(d.Priority), Origin: d.Origin, ExpiresAt: d.ExpiresAt,
		Delay: Immediately, // the message's own delay replaces that of each queue
	}
	all := slices.Collect(d.Attributes)
	last := len(all) - 1
	if last < 0 || all[last].Kind != AttributeSystem || all[last].Name != scheduleAttribute {
		return nil
	}
	m.Attributes = all[:last]
	r := change.Reader{Rest: all[last].Value}
	flags := r.Byte()
	p := &TopicPublish{Topic: string(d.Topic), Messages: []Message{m}, From: string(r.Bytes())}
	p.by = e.Client(Principal{Name: string(r.Bytes())})
	for i, set := range scheduledFlags(p, &p.by.principal) {
		*set = flags&(1<<i) != 0
	}
	return p
}

func (s *scheduler) run() {
	life := s.client.engine.life
	o := ReceiveOptions{Max: scheduleBatch, MaxBytes: scheduleBatchBytes, Wait: settings.MaxReceiveWait, Owner: s.client.NewOwner()}
	var warned time.Time
	for !life.stopped() && !life.isDraining() {
		due, err := s.client.Receive(life.hooks, scheduleQueue, o, nil)
		if errors.Is(err, ErrNoQueue) {
			select {
			case <-s.created:
			case <-life.closing:
			}
			continue
		}
		if err != nil {
			life.sleep(time.Second, nil)
		}
		for i := range due {
			if failed := s.publish(&due[i]); failed != nil {
				err = failed
				s.retry(&due[i])
			}
		}
		if err != nil && !life.stopped() && time.Since(warned) > time.Minute {
			warned = time.Now()
			life.log.Warn("cannot publish delayed topic messages; retrying", "error", err)
		}
	}
}

// publish atomically publishes a due message and deletes it from the scheduler's queue. It skips the ACL, the
// interceptors and the publish rate limit, which were all applied when the client sent the message.
func (s *scheduler) publish(d *Delivery) error {
	tx := s.client.Begin()
	tx.alreadyStored = true
	action := SettleDeadLetter
	if p := s.decode(d); p != nil {
		action, tx.copies = SettleDelete, 1
		if err := tx.add(txOp{topic: p}, 1); err != nil {
			return err
		}
	}
	return s.settle(tx, Settlement{Receipt: d.Receipt, Action: action})
}

// retry postpones a delayed message that could not be published, for example because a bound queue is full. The
// scheduler can then go on with the messages of other topics.
func (s *scheduler) retry(d *Delivery) {
	life := s.client.engine.life
	delay := min(time.Duration(d.State.Receives)*time.Second, maxScheduleBackoff)
	release := Settlement{Receipt: d.Receipt, Action: SettleRelease, Delay: delay}
	// Keep trying to release the message while the error is ErrNotPrimary, because the node may still renew its primary
	// lease. Any other error means that the message is gone or that the engine has stopped.
	for errors.Is(s.settle(s.client.Begin(), release), ErrNotPrimary) && !life.stopped() {
		life.sleep(time.Second, nil)
	}
}

// settle adds a settlement to tx and commits tx without waiting for the commit to become durable. There is no need to
// wait, because a commit that fails later stops the engine.
func (s *scheduler) settle(tx *Tx, settlement Settlement) error {
	if err := tx.Settle(scheduleQueue, settlement); err != nil {
		return err
	}
	_, _, err := tx.commit(nil)
	return err
}
