package core

import (
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/settings"
)

// Consumer identifies a receiver for sticky message groups on a standard queue. Once a Consumer receives a message of a
// group, no other Consumer gets that group's messages. This rule does not apply to:
//   - receives with a selector
//   - receives without a Consumer
//   - delayed messages
//   - queues that have an exclusive or priority subscriber; see AttachOptions
//
// A Consumer may be used with only one queue at a time, and by only one receive at a time. However, its Close method
// is safe to call concurrently.
type Consumer struct {
	mu     sync.Mutex // must be taken after all other engine locks
	q      *queue     // queue that the consumer last joined
	closed bool

	router atomic.Pointer[Router] // set once the consumer has received through a router

	groups lanes.GroupHolder // guarded by q.mu
}

// NewConsumer returns a consumer with no message groups assigned to it.
func (c *Client) NewConsumer() *Consumer { return &Consumer{} }

// Close makes the consumer's message groups available to other consumers. To keep each group in order, settle the
// consumer's in-flight messages, or release the Owner that holds them, before calling Close.
func (c *Consumer) Close() {
	c.mu.Lock()
	q := c.q
	c.q, c.closed = nil, true
	c.mu.Unlock()
	if r := c.router.Load(); r != nil {
		(*r).CloseConsumer(c)
	}
	if q != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.dispatch.LeaveGroups(&c.groups)
	}
}

// Closed reports whether Close has been called.
func (c *Consumer) Closed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closed
}

// CloseGroup unassigns a message group from the consumer, so that the group's next message may go to another consumer.
// The receipt r identifies a delivery from that group.
func (c *Consumer) CloseGroup(r Receipt) {
	if router := c.router.Load(); router != nil {
		(*router).CloseGroup(c, r)
	}
	c.mu.Lock()
	q := c.q
	c.mu.Unlock()
	if q == nil || int(r.Shard) != q.engine.shard {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if g := q.dispatch.Sticky; g != nil && q.journal.qid == r.Ref.QID && g.Unassign(&c.groups, r.Ref.Place) {
		q.dispatch.Schedule(q.lanes.Get(r.Ref.Place))
	}
}

// stickyConsumerLocked makes o.Consumer eligible for the queue's message groups, and returns the state of its
// groups. It returns nil if this receive does not use sticky groups.
func (q *queue) stickyConsumerLocked(o *ReceiveOptions) *lanes.GroupHolder {
	c := o.Consumer
	if c == nil || o.Selector != nil || q.rec.Config.Kind != settings.KindStandard || q.ranking.suspendsStickyGroups() {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil
	}
	if c.q != q || !c.groups.Joined() {
		c.q = q
		q.dispatch.JoinGroups(&c.groups)
	}
	return &c.groups
}
