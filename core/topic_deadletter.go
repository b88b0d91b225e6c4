package core

import (
	"errors"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
)

// EnsureDeadLetterQueue checks that c may write to s.DeadLetterQueue, and creates that queue if it is missing. Creating it
// takes the Manage permission, and counts toward c's quota. It must be called on the home shard.
func (s Subscription) EnsureDeadLetterQueue(c *Client) error {
	name := s.DeadLetterQueue
	if err := c.checkQueue(access.Write, name); err != nil {
		return err
	}
	dlq, err := c.engine.acquire(name)
	deleted := err == nil && dlq.isDeleted()
	dlq.unref()
	if !errors.Is(err, ErrNoQueue) && !deleted {
		return err
	}
	if err := c.check(access.Manage, name); err != nil {
		return err
	}
	dlq, err = c.engine.createDeadLetterQueue(c, name, deadLetterQueueConfig(s.hasFIFODeadLetters()), s.Topic)
	dlq.unref()
	return err
}

func (s Subscription) hasFIFODeadLetters() bool { return strings.HasSuffix(s.DeadLetterQueue, ".fifo") }

// deadLetterDestination returns the queue for a copy that the subscription's own queue cannot take: the dead-letter
// queue, or else the holding queue. The error wraps ErrForbidden if the user's permissions leave no place for the copy.
//
// Failing the publish instead of holding the copy would let one subscriber stop the topic for all others.
func (s *Subscribed) deadLetterDestination(l *queueOpsList) (*queue, error) {
	c := s.engine.broker
	if user := s.deadLetterUser(); user != nil {
		c = s.engine.actAs(*user)
		if err := c.checkSubscribe(s.Topic); err != nil {
			return nil, err
		}
	}
	if s.hasFIFODeadLetters() { // a new copy must not overtake the held ones
		if held, err := subscriberQueue(l.queue, s.HoldingQueue); held != nil || err != nil {
			return held, err
		}
	}
	refusal := s.EnsureDeadLetterQueue(c)
	if refusal == nil {
		return createdQueue(l, s.DeadLetterQueue)
	}
	if s.HoldingQueue == "" {
		return nil, refusal
	}
	cfg := deadLetterQueueConfig(s.hasFIFODeadLetters())
	cfg.Charge = settings.ChargeNone // the subscription has been counted
	held, err := s.engine.createDeadLetterQueue(c, s.HoldingQueue, cfg, s.Topic)
	held.unref()
	if err != nil {
		return nil, err
	}
	return createdQueue(l, s.HoldingQueue)
}

// isHoldingQueue reports whether cfg is that of a [Subscription.HoldingQueue]. Its memory is charged to its user, but never
// refused. That is bounded, because a subscription has at most one.
func isHoldingQueue(cfg *settings.QueueConfig) bool {
	return cfg.ForDeadLetters && cfg.Charge == settings.ChargeNone
}

// createdQueue is like subscriberQueue for a queue that has just been found or created. If it has been deleted since, the
// operation starts again.
func createdQueue(l *queueOpsList, name string) (*queue, error) {
	q, err := l.queue(name)
	deleted := err == nil && q.isDeleted()
	if err == ErrNoQueue || deleted {
		return nil, errRetry
	}
	return subscriberQueue(func(string) (*queue, error) { return q, err }, name)
}
