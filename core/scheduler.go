package core

import (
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
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/wait"
)

const (
	schedulerTimeSlice = 10 * time.Millisecond // limits the work on one queue; one message can have thousands of copies

	maxSchedulerQueueBytes = 1 << 30 // the default limit of a user's queue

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

func (s *scheduler) start() { s.started.Do(func() { s.life.Background("run the scheduler", s.run) }) }

// wake makes the scheduler look for due messages in the named queue.
func (s *scheduler) wake(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready[name] = true
	wait.Signal(s.wakeup)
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

// schedulerTurns is what the scheduler's goroutine keeps from one pass to the next.
type schedulerTurns struct {
	options ReceiveOptions
	watches map[string]*Watch
	held    map[string][]Delivery // by queue, the received messages for which its last time slice did not suffice
	warned  time.Time
}

func (s *scheduler) run() {
	turns := &schedulerTurns{
		options: ReceiveOptions{Max: schedulerBatch, MaxBytes: schedulerBatchBytes, Owner: s.client.NewOwner()},
		watches: make(map[string]*Watch),
		held:    make(map[string][]Delivery),
	}
	for !s.life.Stopped() && !s.life.IsDraining() {
		s.life.Sleep(time.Hour, s.wakeup)
		s.runOnce(turns)
	}
}

// runOnce gives one turn to each queue that may have a due message.
func (s *scheduler) runOnce(turns *schedulerTurns) {
	s.mu.Lock()
	names := s.ready
	s.ready = make(map[string]bool)
	s.working = true
	s.mu.Unlock()
	for name := range names {
		s.takeTurn(turns, name)
	}
	s.mu.Lock()
	s.working = false
	s.mu.Unlock()
}

// takeTurn publishes the due messages of a queue for one time slice, unless the queue is paused.
func (s *scheduler) takeTurn(turns *schedulerTurns, name string) {
	if turns.watches[name] == nil {
		turns.watches[name] = NewWatch(func() { s.wake(name) })
	}
	o := turns.options
	o.Watch = turns.watches[name]
	lock := s.lockOf(name)
	if !lock.tryAcquire() {
		return
	}
	rest, err := s.publishDue(name, o, turns.held[name])
	lock.release()
	turns.held[name] = rest
	if len(rest) == 0 {
		delete(turns.held, name)
	}
	if errors.Is(err, ErrNoQueue) {
		delete(turns.watches, name)
	} else if err != nil && !s.life.Stopped() && time.Since(turns.warned) > time.Minute {
		turns.warned = time.Now()
		s.life.Log.Warn("cannot publish delayed topic messages or run schedules; retrying", "queue", name, "error", err)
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
