package core

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// delayedPublishQueue holds the delayed topic messages of the broker and of anonymous clients until they are due. Each
	// named user has a queue whose name continues with a slash and the user name. These are ordinary stored queues.
	delayedPublishQueue = settings.ScheduledPrefix + "topics"
	// delayedPublishAttribute names the system attribute that holds the options of a delayed publish.
	delayedPublishAttribute = "scheduled-publish"

	schedulerTimeSlice = 10 * time.Millisecond // limits the work on one queue; one message can have thousands of copies

	// Default limits of a user's queue. They apply to anonymous clients only if there is an ACL.
	maxDelayedPublishes    = 1_000_000
	maxSchedulerQueueBytes = 1 << 30

	schedulerBatch      = 256
	schedulerBatchBytes = 4 << 20
	maxSchedulerBackoff = 30 * time.Second
)

// isSchedulerQueue reports whether a queue holds schedules, or topic messages whose copies will be made later.
func isSchedulerQueue(name string) bool { return strings.HasPrefix(name, settings.ScheduledPrefix) }

// userQueueName returns the name of a user's internal queue. It is the base name for the anonymous user.
func userQueueName(base, user string) string {
	if name := strings.TrimSuffix(base+"/"+url.PathEscape(user), "/"); settings.ValidQueueName(name) {
		return name
	}
	return fmt.Sprintf("%s/%%%x", base, sha256.Sum256([]byte(user)))
}

// internalQueue is like l.queue, but creates a missing queue as the broker.
func (l *queueOpsList) internalQueue(name string, cfg settings.QueueConfig) (_ *queue, created bool, _ error) {
	q, err := l.queue(name)
	if err != ErrNoQueue && (err != nil || !q.isDeleted()) {
		return q, false, err
	}
	e := l.publisher.engine
	if _, _, err := e.broker.Declare(e.life.Hooks, name, cfg); err != nil {
		return nil, false, err
	}
	q, err = l.queue(name)
	return q, true, err
}

// republished returns the message with which a stored one is published again.
func republished(s *Stored) Message {
	return Message{
		ID: s.ID, Body: s.Body, Group: string(s.Group), DedupID: string(s.DedupID), ContentType: string(s.ContentType),
		Priority: message.PriorityOf(s.Priority), Origin: s.Origin, ExpiresAt: s.ExpiresAt,
		Attributes: slices.Collect(s.Attributes),
	}
}

// scheduler publishes delayed topic messages and runs schedules when they are due. A message goes to the subscriptions that
// exist when its delay ends. The users' queues take turns, so one user's messages cannot hold up those of another.
type scheduler struct {
	client *Client // acts as the broker
	life   *lifecycle.State
	actAs  func(access.User) *Client // returns a client for the sender of a message

	started sync.Once
	wakeup  chan struct{} // signaled when a queue is added to ready

	mu      sync.Mutex                // no other lock is taken while mu is held
	ready   map[string]bool           // queues that may have a due message
	locks   map[string]*schedulerLock // by queue
	working bool                      // run has taken names from ready, and is not done with them
}

func newScheduler(broker *Client, life *lifecycle.State, actAs func(access.User) *Client) *scheduler {
	return &scheduler{
		client: broker,
		life:   life,
		actAs:  actAs,
		wakeup: make(chan struct{}, 1),
		ready:  make(map[string]bool),
		locks:  make(map[string]*schedulerLock),
	}
}

// resume starts the scheduler at startup if an earlier run of the engine stored a delayed message or a schedule.
func (s *scheduler) resume(store change.Index) error {
	for _, prefix := range []string{delayedPublishQueue, scheduleQueue} {
		err := store.Names(prefix, "", func(name string, _ QID) bool {
			s.wake(name)
			return true
		})
		if err != nil {
			return err
		}
	}
	if len(s.ready) > 0 {
		s.start()
	}
	return nil
}

func (s *scheduler) start() { s.started.Do(func() { s.life.Background(s.run) }) }

// wake makes the scheduler look for due messages in the named queue.
func (s *scheduler) wake(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready[name] = true
	wait.Signal(s.wakeup)
}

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

// declare returns one of the scheduler's queues, creating it if necessary.
func (s *scheduler) declare(l *queueOpsList, name string, cfg settings.QueueConfig) (*queue, error) {
	q, created, err := l.internalQueue(name, cfg)
	if created {
		s.wake(name)
		s.start()
	}
	return q, err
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

func (s *scheduler) run() {
	o := ReceiveOptions{Max: schedulerBatch, MaxBytes: schedulerBatchBytes, Owner: s.client.NewOwner()}
	watches := make(map[string]*Watch)
	held := make(map[string][]Delivery) // by queue, the received messages for which its last time slice did not suffice
	var warned time.Time
	for !s.life.Stopped() && !s.life.IsDraining() {
		s.life.Sleep(time.Hour, s.wakeup)
		s.mu.Lock()
		names := s.ready
		s.ready = make(map[string]bool)
		s.working = true
		s.mu.Unlock()
		for name := range names {
			if watches[name] == nil {
				watches[name] = NewWatch(func() { s.wake(name) })
			}
			o.Watch = watches[name]
			lock := s.lockOf(name)
			if !lock.tryAcquire() {
				continue
			}
			rest, err := s.publishDue(name, o, held[name])
			lock.release()
			held[name] = rest
			if len(rest) == 0 {
				delete(held, name)
			}
			if errors.Is(err, ErrNoQueue) {
				delete(watches, name)
			} else if err != nil && !s.life.Stopped() && time.Since(warned) > time.Minute {
				warned = time.Now()
				s.life.Log.Warn("cannot publish delayed topic messages or run schedules; retrying", "queue", name, "error", err)
			}
		}
		s.mu.Lock()
		s.working = false
		s.mu.Unlock()
	}
}

// isBusy reports whether the scheduler is publishing, or is about to.
func (s *scheduler) isBusy() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.working || len(s.ready) > 0
}

// publishDue publishes a queue's due messages for one turn, and makes sure that the queue gets another turn when it may
// have more. It receives a new batch unless due holds the rest of the previous one. It returns the rest of the batch
// and the last error.
func (s *scheduler) publishDue(name string, o ReceiveOptions, due []Delivery) (_ []Delivery, err error) {
	if len(due) == 0 {
		due, err = s.client.Receive(s.life.Hooks, name, o, nil)
	}
	switch {
	case errors.Is(err, ErrNoQueue), err == nil && len(due) == 0:
		return nil, err
	case err != nil:
		s.life.Sleep(time.Second, nil)
	}
	for began := time.Now(); len(due) > 0 && time.Since(began) < schedulerTimeSlice; due = due[1:] {
		if failed := s.publish(name, &due[0]); failed != nil {
			err = failed
			s.retry(name, &due[0])
		}
	}
	s.wake(name)
	return due, err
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
	s.client.engine.noteDelayedPublish(name, p.Topic, err)
	return err
}

// retry postpones a delayed message that could not be published, for example because a bound queue is full. The
// scheduler can then go on with the messages of other topics.
func (s *scheduler) retry(name string, d *Delivery) {
	delay := min(time.Duration(d.State.Receives)*time.Second, maxSchedulerBackoff)
	settleEventually(s.client, name, Settlement{Receipt: d.Receipt, Action: SettleRelease, Delay: delay})
}

// settleEventually keeps trying to settle messages while the error is ErrNotPrimary, because the node may still renew its
// primary lease. Any other error means that the messages are gone or that the engine has stopped.
func settleEventually(c *Client, name string, settlements ...Settlement) {
	life := c.engine.life
	for errors.Is(settleAndCommit(c.Begin(), name, settlements...), ErrNotPrimary) && !life.Stopped() {
		life.Sleep(time.Second, nil)
	}
}

// settleAndCommit adds settlements to tx and commits tx without waiting for the commit to become durable. There is no
// need to wait, because a commit that fails later stops the engine.
func settleAndCommit(tx *Tx, name string, settlements ...Settlement) error {
	for _, s := range settlements {
		if err := tx.Settle(name, s); err != nil {
			return err
		}
	}
	_, _, err := tx.commit(nil)
	return err
}
