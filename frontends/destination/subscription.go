package destination

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/frontends/push"
)

// SubscribeOptions configures a [Subscription].
type SubscribeOptions struct {
	Selector *selector.Selector
	Durable  string // name of a durable subscription; only for a topic
	NoLocal  bool   // skip the messages that this client publishes; ignored for a queue
	// Browse, Exclusive and Priority have the same meaning as in [push.ConsumeOptions]. Browse requires a queue.
	Browse, Exclusive bool
	Priority          int
	// MaxBuffered, if positive, lowers the number of messages that a non-durable topic subscription buffers. The
	// subscription drops its oldest messages to stay within this limit.
	MaxBuffered int
}

// Subscription gives a client access to the messages of one destination.
type Subscription struct {
	Queue  string // the core queue to consume from
	Filter string // the first topic filter; empty if the destination is a queue
	// Options holds the options for the consumer. The frontend may change them before calling Consume.
	Options push.ConsumeOptions
	// Buffer is the initial configuration of a non-durable topic subscription's queue. It is nil for other subscriptions.
	Buffer *core.QueueConfig

	conn      *Conn
	consumer  *push.Consumer
	temporary Name // the temporary destination that the subscription consumes, if any
	charged   bool // counted toward the user's quota
	durable   bool // counted by AddSubscriber
	transient bool // the queue is deleted with the subscription
}

// Subscribe authorizes a consumer of the named destination, and finds or creates the queue that it will consume from.
// The subscription counts toward the user's quota until it is closed.
//
// A composite name is allowed only for a non-durable subscription to topics. Only the connection that created a
// temporary destination may subscribe to it.
func (c *Conn) Subscribe(n Name, o SubscribeOptions) (*Subscription, error) {
	parts, err := n.Parts()
	if err != nil {
		return nil, err
	}
	s := &Subscription{conn: c, Options: push.ConsumeOptions{Reserve: true}}
	first := parts[0]
	switch isQueue := first.Kind == Queue || first.Kind == TempQueue; {
	case len(parts) > 1 && (o.Durable != "" || slices.ContainsFunc(parts, func(p Name) bool { return p.Kind != Topic })):
		err = fmt.Errorf("%w: only a non-durable topic subscription can have a composite name such as %.300q", ErrInvalid, n.Text)
	case o.Durable != "" && first.Kind != Topic:
		err = fmt.Errorf("%w: a durable subscription requires a topic that is not temporary", ErrInvalid)
	case o.Browse && !isQueue:
		err = fmt.Errorf("%w: only a queue can be browsed", ErrInvalid)
	case isQueue:
		err = s.openQueue(first, o)
	default:
		err = s.openTopics(parts, o)
	}
	if err != nil {
		_ = s.release() // the first error is the one to report
		return nil, err
	}
	if !s.transient && !o.Browse {
		s.Options.Shared, s.Options.Ranked, s.Options.Exclusive, s.Options.Priority = true, true, o.Exclusive, o.Priority
		if s.Options.Selector == nil && c.server.options.Settings.StickyGroups && first.Kind != TempQueue {
			s.Options.Sticky = c.client.NewConsumer()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.subscriptions == nil {
		c.subscriptions = map[*Subscription]struct{}{}
	}
	c.subscriptions[s] = struct{}{}
	return s, nil
}

func (s *Subscription) takeQuota() error {
	err := s.conn.client.TakeQuota(quota.Subscriptions)
	s.charged = err == nil
	return err
}

func (s *Subscription) openQueue(n Name, o SubscribeOptions) error {
	c := s.conn
	s.Options.Selector, s.Options.Browse = o.Selector, o.Browse
	if err := s.takeQuota(); err != nil {
		return err
	}
	if n.Kind == TempQueue {
		target, err := c.ownTemporary(n)
		s.Queue, s.temporary = target.Queue, n
		return err
	}
	if err := checkQueueName(c.client, n.Text); err != nil {
		return err
	}
	s.Queue, s.Options.Authorize = n.Text, func() error { return c.AuthorizeConsume(n.Text) }
	if err := s.Options.Authorize(); err != nil {
		return err
	}
	if err := c.EnsureQueue(s.Queue); err != nil {
		return err
	}
	return c.BindVirtual(s.Queue)
}

// openTopics subscribes to topics. The selector is applied as messages enter the queue, so the consumer needs none.
func (s *Subscription) openTopics(topics []Name, o SubscribeOptions) error {
	c := s.conn
	filters, err := s.authorizeTopics(topics)
	if err != nil {
		return err
	}
	s.Filter = filters[0]
	if o.Durable != "" {
		return s.openDurable(o)
	}
	if err := s.takeQuota(); err != nil {
		return err
	}
	s.Queue, s.transient = c.NewMemoryQueueName(), true
	limit := func(cfg *core.QueueConfig) error {
		if n := int64(o.MaxBuffered); n > 0 && n <= cfg.MaxMessages {
			cfg.MaxMessages, cfg.Overflow = n, core.OverflowDropOldest
		}
		return nil
	}
	if err := c.DeclareMemory(s.Queue, topics[0].Text, limit); err != nil {
		return err
	}
	q, err := c.server.client.Queue(c.conn.Context(), s.Queue)
	if err != nil {
		return err
	}
	s.Buffer = &q.Config
	for _, filter := range filters {
		t := TopicBinding{Queue: s.Queue, Filter: filter, Selector: o.Selector, NoLocal: o.NoLocal}
		if err := c.BindMemory(t, topics[0].Kind == TempTopic); err != nil {
			return err
		}
	}
	return nil
}

// authorizeTopics returns the topics' filters if the client may subscribe to all of them.
func (s *Subscription) authorizeTopics(topics []Name) (filters []string, err error) {
	if topics[0].Kind == TempTopic {
		target, err := s.conn.ownTemporary(topics[0])
		s.temporary = topics[0]
		return []string{target.Topic}, err
	}
	for _, topic := range topics {
		filter, _, err := parseTopic(topic.Text)
		if err != nil {
			return nil, err
		}
		filters = append(filters, filter)
	}
	s.Options.DiscardDenied = true
	s.Options.Authorize = func() error {
		for _, filter := range filters {
			if err := s.conn.client.AuthorizeSubscribe(filter); err != nil {
				return err
			}
		}
		return nil
	}
	return filters, s.Options.Authorize()
}

// openDurable creates or resumes a durable subscription. It takes no quota, because the core already counts the
// subscription's queue.
func (s *Subscription) openDurable(o SubscribeOptions) (err error) {
	c := s.conn
	if s.Queue, err = c.inactiveDurable(o.Durable); err != nil {
		return err
	}
	if !ValidName(s.Queue) {
		return fmt.Errorf("%w: the client ID and the subscription name must be text of at most %d bytes together",
			ErrInvalid, core.MaxQueueNameBytes-len(DurablePrefix+"/"))
	}
	t := TopicBinding{Queue: s.Queue, Filter: s.Filter, Selector: o.Selector, NoLocal: o.NoLocal}
	if err := c.BindStored(t, func() (core.QueueConfig, error) { return c.QueueConfig(s.Queue, true, nil) }); err != nil {
		return err
	}
	err = c.AddSubscriber(s.Queue)
	s.durable = err == nil
	return err
}

// NewMemoryQueueName returns an unused name for the queue of a non-durable subscription.
func (c *Conn) NewMemoryQueueName() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.memoryQueues++
	return TemporaryPrefix + c.session + "/" + strconv.FormatUint(c.memoryQueues, 10)
}

// Consume creates the subscription's consumer; see [push.Conn.Consume]. Call it at most once. Do not call Unrank on the
// result, because Close does that.
func (s *Subscription) Consume(sink push.Sink) (_ *push.Consumer, err error) {
	s.consumer, err = s.conn.conn.Consume(s.Queue, s.Options, sink)
	return s.consumer, err
}

// Close ends the subscription and lets other consumers take over its message groups and its exclusive access. Stop the
// consumer and requeue its messages first, so that the next consumer receives them in order.
//
// Close deletes the queue of a non-durable topic subscription, and keeps a durable subscription. Further calls do
// nothing.
func (s *Subscription) Close() error {
	c := s.conn
	c.mu.Lock()
	_, open := c.subscriptions[s]
	delete(c.subscriptions, s)
	c.mu.Unlock()
	if !open {
		return nil
	}
	return s.release()
}

func (s *Subscription) release() error {
	c := s.conn
	if s.charged {
		c.client.Account().Add(quota.Subscriptions, -1)
	}
	if s.durable {
		c.RemoveSubscriber(s.Queue)
	}
	if s.Options.Sticky != nil {
		s.Options.Sticky.Close()
	}
	// During a shutdown, keep an auto-delete queue for the clients that will reconnect.
	if s.consumer != nil && s.consumer.Unrank() && !c.conn.Draining() {
		return c.server.DeleteIfAutoDelete(s.Queue)
	}
	if s.transient {
		return ignoreNoQueue(c.client.Delete(context.Background(), s.Queue))
	}
	return nil
}

func (c *Conn) openSubscriptions() []*Subscription {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.subscriptions))
}
