package sns

import (
	"cmp"
	"context"
	"errors"
	"math"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/internal/wait"
)

// holdingQueues starts the names of the queues in which copies wait for a dead-letter queue that their subscription's user
// cannot create or write to; see core.Subscription.HoldingQueue.
const holdingQueues = prefix + "held/"

var (
	errTopicDenied       = errors.New("the user who chose the dead-letter queue may not read the topic")
	errNoDeadLetterQueue = errors.New("the subscription has no RedrivePolicy")
)

// holdingQueue returns the name of the subscription's holding queue, which rarely exists.
func (r *subscriptionRecord) holdingQueue() string {
	return holdingQueues + strings.TrimPrefix(r.outboxQueue(), outboxQueues)
}

// mayHold reports whether the subscription's holding queue exists, or cannot be read.
func (s *service) mayHold(ctx context.Context, sub *subscription) bool {
	_, err := s.broker.Queue(ctx, sub.holdingQueue())
	return !errors.Is(err, core.ErrNoQueue)
}

// prepareDeadLetterQueue checks that c may pass the topic's messages to the subscription's dead-letter queue, and creates
// that queue if it is missing.
func prepareDeadLetterQueue(c *core.Client, sub *subscription) error {
	if c.Check(core.OnTopic(access.Read, prefix+sub.Topic)) != nil {
		return errTopicDenied
	}
	return core.Subscription{Topic: prefix + sub.Topic, DeadLetterQueue: sub.deadLetterQueue}.EnsureDeadLetterQueue(c)
}

// moveToDeadLetterQueue moves a message that has been received from the subscription's outbox or holding queue.
func moveToDeadLetterQueue(
	ctx context.Context, c *core.Client, sub *subscription, from string, d *core.Stored, receipt core.Receipt,
) error {
	if err := prepareDeadLetterQueue(c, sub); err != nil {
		return err
	}
	m := core.Message{
		Body:        d.Body,
		Group:       string(d.Group),
		ContentType: string(d.ContentType),
		Topic:       string(d.Topic),
		Origin:      d.Origin,
		Internal:    true,
	}
	if isFIFO(sub.deadLetterQueue) {
		m.Group = cmp.Or(m.Group, sub.Topic)
		m.DedupID = d.ID.String()
	}
	for a := range d.Attributes {
		if a.Kind != core.AttributeSystem || !strings.HasPrefix(a.Name, headerAttribute) {
			m.Attributes = append(m.Attributes, a)
		}
	}
	tx := c.Begin()
	err := errors.Join(tx.Publish(sub.deadLetterQueue, m), tx.SettleHeld(from, core.Settlement{Receipt: receipt}))
	if err == nil {
		_, err = tx.Commit(ctx)
	}
	return err
}

func (r *outboxRunner) runHeld() {
	for wait.For(r.ctx.Done(), deadLetterRetry) {
		r.moveAllHeld(r.ctx)
	}
}

// moveAllHeld moves the messages of the holding queues to their dead-letter queues, and deletes those that are then empty.
// If the subscription no longer has a dead-letter queue, the messages stay for an operator.
func (r *outboxRunner) moveAllHeld(ctx context.Context) {
	queues, err := r.broker.Queues(ctx, holdingQueues, "", math.MaxInt32)
	if err != nil || len(queues) == 0 {
		return
	}
	owners := r.byHoldingQueue()
	for _, name := range queues {
		if sub := owners[name]; sub != nil {
			err := r.moveHeld(ctx, sub, name)
			r.noteHeld(sub, err)
			if err != nil && r.deliveryWarning.Allow() {
				r.host.Logger.Warn("dead-letter queue is unusable; keeping messages",
					"topic", sub.Topic, "queue", name, "dead_letter_queue", sub.deadLetterQueue, "error", err)
			}
		}
		_ = r.broker.DeleteIf(ctx, name, core.IfEmpty) // the next pass tries again
	}
}

// byHoldingQueue returns the subscriptions by the name of their holding queue.
func (s *service) byHoldingQueue() map[string]*subscription {
	s.mu.Lock()
	defer s.mu.Unlock()
	owners := make(map[string]*subscription)
	for _, sub := range s.subscriptions {
		owners[sub.holdingQueue()] = sub
	}
	return owners
}

// moveHeld empties one holding queue. It stops at the first error, so that the messages stay in order.
func (r *outboxRunner) moveHeld(ctx context.Context, sub *subscription, queue string) error {
	if sub.deadLetterQueue == "" {
		return errNoDeadLetterQueue
	}
	c := r.clientOf(cmp.Or(sub.DeadLetterUser, sub.User))
	if err := prepareDeadLetterQueue(c, sub); err != nil {
		return err
	}
	owner := r.broker.NewOwner()
	defer func() { _ = owner.Release(nil) }() // after an error, the engine has stopped and the lease has ended
	for {
		got, err := r.broker.Receive(ctx, queue, core.ReceiveOptions{Owner: owner}, nil)
		if len(got) == 0 || err != nil {
			return err
		}
		if err := moveToDeadLetterQueue(ctx, c, sub, queue, &got[0].Stored, got[0].Receipt); err != nil {
			return err
		}
	}
}
