package destination

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/plugins"
)

// SubscribeOptions configures a [Subscription].
type SubscribeOptions struct {
	Selector *selector.Selector
	NoLocal  bool // skip this client's own topic messages; requires a subscription that no other client shares
	// Description gives advisories and statistics the consumer's ID, the selector's text and the limits. All are optional.
	Description event.Consumer
	// Browse, Exclusive and Priority have the same meaning as in [push.ConsumeOptions]. Browse requires a queue.
	Browse, Exclusive bool
	Priority          int

	// Durable is the name of a durable subscription to a topic. It belongs to the client ID and allows one consumer.
	Durable string
	// Shared lets the durable subscription have several consumers.
	Shared bool
	// Global makes the durable subscription belong to its topic instead of a client ID, so that all connections of the
	// user share it. Global implies Shared.
	Global bool
	// Queue names an ordinary queue to bind to the topic and to consume from, as in RabbitMQ. It overrides Durable.
	Queue string

	// Private deletes an auto-delete queue with its last consumer even during a shutdown. Other auto-delete queues are
	// then kept for the clients that will reconnect.
	Private bool
	// Implicit marks a subscription that the client did not request, and that is its queue's only one. It takes no quota.
	Implicit bool
	// Unacknowledged means that the client acknowledges nothing. A non-durable subscription then drops its oldest messages
	// when it is full, instead of ending the connection.
	Unacknowledged bool

	// Check, if set, can refuse the subscription's stored queue, which may not exist yet. It is called after the client
	// has been authorized, and before anything is created or changed.
	Check func(queue string) error
	// Configure, if set, adds the client's settings to a new stored queue.
	Configure ConfigureFunc
	// ConfigureBuffer, if set, adds the client's settings to the memory queue of a non-durable topic subscription.
	ConfigureBuffer func(*settings.QueueConfig) error
}

// SubscriptionType determines the lifetime of a subscription's queue.
type SubscriptionType uint8

// The types of subscription.
const (
	QueueSubscription     SubscriptionType = iota // reads a stored queue
	TempQueueSubscription                         // reads a temporary queue, which is deleted with the connection
	// NonDurableSubscription reads topics through a memory queue, which is deleted with the subscription.
	NonDurableSubscription
	// DurableSubscription reads a topic through an internal queue, which is kept until the client deletes it.
	DurableSubscription
	BoundSubscription // reads a topic through the ordinary queue in SubscribeOptions.Queue
)

// Subscription gives a client access to the messages of one destination. Its methods are not safe for concurrent use.
type Subscription struct {
	Type   SubscriptionType
	Queue  string // the core queue to consume from
	Filter string // the first topic filter; empty if the destination is a queue
	// Options holds the options for the consumer. The frontend may change them before calling Consume.
	Options     push.ConsumeOptions
	Description event.Consumer // for plugins.Subscription

	conn       *Conn
	consumer   *push.Consumer
	late       *lateReplay // nil unless retained messages had to wait for memory
	withdraw   func()      // tells observers that the consumer has ended
	temporary  Name        // the temporary destination that the subscription consumes, if any
	standIn    *StandIn    // see Conn.SubscribeStandIn
	listed     claim.Key   // the subscription's entry in consumerSpace, if any
	charged    bool        // counted toward the user's quota
	subscriber bool        // counted by addSubscriber
	private    bool        // see SubscribeOptions.Private
	keepsRank  bool        // stays the exclusive consumer until HandOver
	unranked   sync.Once
}

// RefusedError is an error of [Conn.Subscribe] that does not concern the subscription's source. Either the user has
// reached the quota of subscriptions, or may not read SubscribeOptions.Queue.
type RefusedError struct {
	Queue string // empty if the quota is the reason
	Err   error  // the core's error
}

// Error returns the text of Err.
func (e *RefusedError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *RefusedError) Unwrap() error { return e.Err }

// Subscribe authorizes a consumer of the source, and finds or creates the queue that it will consume from. The
// subscription counts toward the user's quota until it is closed.
//
// If the source's pattern and the selector are too large together, the error wraps selector.ErrSyntax.
func (c *Conn) Subscribe(from Source, o SubscribeOptions) (_ *Subscription, err error) {
	c.mu.Lock()
	full := len(c.subscriptions) >= MaxConsumers
	c.mu.Unlock()
	if full && !o.Implicit {
		return nil, fmt.Errorf("%w: a connection can have at most %d consumers", ErrLimit, MaxConsumers)
	}

	s := &Subscription{
		Options:   push.ConsumeOptions{Reserve: true, Browse: o.Browse},
		conn:      c,
		temporary: from.named,
		private:   o.Private,
	}
	if o.Check == nil {
		o.Check = func(string) error { return nil }
	}
	if o.Selector, err = o.Selector.WithDestination(from.uri()); err != nil {
		return nil, err
	}
	if o.NoLocal && from.Queue != "" { // JMS defines the option only for topics
		c.conn.WarnIgnoredOption("noLocal")
		o.NoLocal = false
	}

	if err := s.open(from, o); err != nil {
		_ = s.end() // the first error is the one to report
		return nil, err
	}
	if s.Type != NonDurableSubscription && !o.Browse && !o.Implicit {
		s.Options.Shared = true
		s.Options.Ranked = true
		s.Options.Exclusive = o.Exclusive
		s.Options.Priority = o.Priority
		if c.server.options.Host.Protocols.StickyGroups {
			s.Options.Sticky = c.client.NewStickyConsumer()
		}
	}
	s.describe(from, o)

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.subscriptions == nil {
		c.subscriptions = map[*Subscription]struct{}{}
	}
	c.subscriptions[s] = struct{}{}
	return s, nil
}

// open checks that the options suit the source, and finds or creates the subscription's queue.
func (s *Subscription) open(from Source, o SubscribeOptions) error {
	stored := o.Durable != "" || o.Queue != ""
	shared := o.Global || o.Queue != ""
	ordinaryTopic := from.Queue == "" && !from.Temporary
	switch {
	case shared && len(from.Filters) > 1:
		return from.compositeError()
	case stored && !ordinaryTopic:
		return fmt.Errorf("%w: a durable subscription requires a topic that is not temporary", ErrInvalid)
	case shared && o.NoLocal:
		return fmt.Errorf("%w: noLocal, because a shared subscription delivers a client's own messages too",
			ErrUnsupported)
	case from.Queue != "":
		return s.openQueue(from, o)
	case o.Browse:
		return fmt.Errorf("%w: only a queue can be browsed", ErrInvalid)
	default:
		return s.openTopics(from, o)
	}
}

func (s *Subscription) takeQuota() error {
	if err := s.conn.client.TakeQuota(quota.Subscriptions); err != nil {
		return &RefusedError{Err: err}
	}
	s.charged = true
	return nil
}

func (s *Subscription) openQueue(from Source, o SubscribeOptions) error {
	c := s.conn
	s.Queue = from.Queue
	s.Options.Selector = o.Selector
	if !o.Implicit {
		if err := s.takeQuota(); err != nil {
			return err
		}
	}
	if from.Temporary {
		s.Type = TempQueueSubscription
		return nil
	}
	s.Options.Authorize = func() error { return c.client.Authorize(core.OnQueue(access.Read, s.Queue)) }
	if err := s.Options.Authorize(); err != nil {
		return err
	}
	if err := o.Check(s.Queue); err != nil {
		return err
	}
	_, err := c.client.Touch(c.conn.Context(), s.Queue)
	if isNoQueue(err) && !from.MustExist {
		err = c.CreateQueue(s.Queue, o.Configure)
	}
	if err != nil {
		return err
	}
	return c.bindVirtual(s.Queue)
}

// openTopics subscribes to topics. The selector is applied as messages enter the queue.
func (s *Subscription) openTopics(from Source, o SubscribeOptions) error {
	sel, err := o.Selector.WithTopicPattern(from.Pattern)
	if err != nil {
		return err
	}
	s.Filter = from.Filters[0]
	if !from.Temporary {
		if err := s.authorizeTopics(from.Filters); err != nil {
			return err
		}
		for _, filter := range from.Filters {
			s.conn.conn.WarnFilter(match.CheckDottedSyntax(TopicName(filter).Text))
		}
	}
	t := topicBinding{filters: from.Filters, selector: sel, noLocal: o.NoLocal, existing: from.existing}
	switch {
	case o.Queue != "":
		err = s.chooseBoundQueue(o)
	case o.Durable != "":
		err = s.chooseDurableQueue(from, o)
	default:
		return s.openNonDurable(from, t, o)
	}
	if err != nil {
		return err
	}
	return s.openStored(t, o)
}

// authorizeTopics checks that the client may subscribe to all of the filters, and has the consumer keep checking.
func (s *Subscription) authorizeTopics(filters []string) error {
	s.Options.DiscardDenied = true
	s.Options.Authorize = func() error {
		for _, filter := range filters {
			if err := s.conn.client.Authorize(core.ToSubscribe(filter)); err != nil {
				return err
			}
		}
		return nil
	}
	return s.Options.Authorize()
}

func (s *Subscription) openNonDurable(from Source, t topicBinding, o SubscribeOptions) error {
	c := s.conn
	if err := s.takeQuota(); err != nil {
		return err
	}
	s.Type = NonDurableSubscription
	s.Queue = c.newMemoryQueueName()
	configure := func(cfg *settings.QueueConfig) error {
		if o.Unacknowledged {
			cfg.Overflow = settings.OverflowDropOldest
		}
		if o.ConfigureBuffer == nil {
			return nil
		}
		return o.ConfigureBuffer(cfg)
	}
	if err := c.DeclareMemory(s.Queue, from.Label, configure); err != nil {
		return err
	}
	t.queue = s.Queue
	late, err := c.bindMemory(t, from.Temporary)
	if late != nil {
		s.late = late
		s.Options.Superseded = late.superseded
		late.start()
	}
	return err
}

// chooseBoundQueue makes the subscription use the ordinary queue that the client named. That queue has its own ACL
// rules and can get messages from elsewhere, so the consumer discards nothing and applies the selector too.
func (s *Subscription) chooseBoundQueue(o SubscribeOptions) error {
	s.Type = BoundSubscription
	s.Queue = o.Queue
	s.Options.DiscardDenied = false
	s.Options.Selector = o.Selector
	if err := CheckOrdinaryQueue(s.conn.client, s.Queue); err != nil {
		return err
	}
	if err := s.conn.client.Authorize(core.OnQueue(access.Read, s.Queue)); err != nil {
		return &RefusedError{Queue: s.Queue, Err: err}
	}
	return nil
}

func (s *Subscription) chooseDurableQueue(from Source, o SubscribeOptions) (err error) {
	s.Type = DurableSubscription
	if o.Global {
		s.Queue = globalQueue(s.conn.user, cmp.Or(from.Pattern, s.Filter), o.Durable)
	} else {
		s.Queue, err = s.conn.ownDurable(o.Durable, o.Shared)
	}
	return err
}

// openStored creates or resumes a durable or bound subscription.
func (s *Subscription) openStored(t topicBinding, o SubscribeOptions) error {
	c := s.conn
	durable := s.Type == DurableSubscription
	if err := o.Check(s.Queue); err != nil {
		return err
	}
	if !settings.ValidQueueName(s.Queue) {
		return fmt.Errorf("%w: the client ID and the subscription name must be text of at most %d bytes together",
			ErrInvalid, settings.MaxQueueNameBytes-len(DurablePrefix+userScope(c.user)+"/"))
	}
	// The core already counts a durable subscription's queue toward the quota, so its first consumer on this connection
	// is free.
	if !durable || c.subscribesTo(s.Queue) {
		if err := s.takeQuota(); err != nil {
			return err
		}
	}
	t.queue = s.Queue
	err := c.bindStored(t, o.Configure)
	if err == nil && durable {
		err = c.addSubscriber(s.Queue)
		s.subscriber = err == nil
	}
	return err
}

// newMemoryQueueName returns an unused name for the queue of a non-durable subscription.
func (c *Conn) newMemoryQueueName() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.memoryQueues++
	return TemporaryPrefix + c.session + "/" + strconv.FormatUint(c.memoryQueues, 10)
}

// QueueConfig returns the current configuration of the subscription's queue.
func (s *Subscription) QueueConfig() (settings.QueueConfig, error) {
	q, err := s.conn.server.client.Queue(s.conn.conn.Context(), s.Queue)
	return q.Config, err
}

// Consume creates the subscription's consumer; see [push.Conn.Consume]. Call it at most once. Do not call Unrank on the
// result, because Close does that.
func (s *Subscription) Consume(sink push.Sink) (_ *push.Consumer, err error) {
	s.consumer, err = s.conn.conn.Consume(s.Queue, s.Options, sink)
	if err == nil {
		s.report(activity.Subscribe)
		info := plugins.Subscription{Topic: s.Filter, Queue: s.Queue, Description: s.Description}
		s.withdraw = s.conn.conn.AnnounceSubscription(info)
	}
	return s.consumer, err
}

func (s *Subscription) report(kind activity.Kind) {
	e := activity.Event{Kind: kind, Queue: s.Queue, Topic: s.Filter, Detail: s.Description.Selector}
	s.conn.conn.Activity().Report(e)
}

// Close ends the subscription and lets other consumers take over its message groups and its exclusive access. Stop the
// consumer and requeue its messages first, so that the next consumer receives them in order.
//
// Close deletes the queue of a non-durable topic subscription, and an auto-delete queue that has no other consumer. It
// keeps a durable subscription. Further calls do nothing.
func (s *Subscription) Close() error {
	s.closeGroups()
	return s.Detach(false)
}

// Detach is like Close, but keeps the subscription's message groups. Use it if the client can still acknowledge
// messages. If the client holds some, the subscription also keeps its exclusive access, so that no other consumer
// overtakes them. The caller must call HandOver once those messages are settled or requeued.
func (s *Subscription) Detach(holdsMessages bool) error {
	c := s.conn
	s.keepsRank = holdsMessages && s.Options.Exclusive
	c.mu.Lock()
	_, open := c.subscriptions[s]
	delete(c.subscriptions, s)
	c.mu.Unlock()
	if !open {
		return nil
	}
	if s.consumer != nil {
		s.report(activity.Unsubscribe)
		s.withdraw()
	}
	return s.end()
}

// HandOver gives up what Detach keeps. It may be called concurrently with the other methods, and more than once.
func (s *Subscription) HandOver() {
	s.closeGroups()
	if s.Options.Exclusive {
		s.unrank(s.private || !s.conn.conn.Draining())
	}
}

// Delete removes what Close keeps: a durable subscription with its messages, or a bound subscription's binding. It also
// deletes a bound queue that the subscription created, unless the queue has other bindings. For other types of
// subscription, Delete does nothing. Call it after Close or Detach.
func (s *Subscription) Delete() (err error) {
	switch c := s.conn; s.Type {
	case DurableSubscription:
		err = c.client.Delete(c.conn.Context(), s.Queue)
	case BoundSubscription:
		err = c.unbind(s.Queue, s.Filter)
	}
	return ignoreNoQueue(err)
}

// ReleaseQuota stops counting the subscription toward the user's quota before Close does. Use it if the client can
// reconnect before its messages have been requeued. The caller may hold the connection's lock.
func (s *Subscription) ReleaseQuota() {
	if s.charged {
		s.charged = false
		s.conn.client.Account().Add(quota.Subscriptions, -1)
	}
}

// CloseEndedGroups releases each sticky message group whose last message is in the batch (see endsGroup). If more messages
// are later sent to such a group, they may go to another consumer.
func (s *Subscription) CloseEndedGroups(batch []core.Delivery) {
	if s.Options.Sticky == nil {
		return
	}
	for i := range batch {
		d := &batch[i]
		if len(d.Group) == 0 || !endsGroup(d) {
			continue
		}
		sameGroup := func(later core.Delivery) bool { return bytes.Equal(later.Group, d.Group) }
		reopened := slices.ContainsFunc(batch[i+1:], sameGroup)
		if !reopened {
			s.Options.Sticky.CloseGroup(d.Receipt, string(d.Group))
		}
	}
}

// endsGroup reports whether d is marked as the last message of its group. As in ActiveMQ, the mark is a negative
// JMSXGroupSeq header.
func endsGroup(d *core.Delivery) (ends bool) {
	d.AttributeViews(func(a core.Attribute) bool {
		if a.Name != message.HeaderGroupSeq {
			return true
		}
		ends = len(a.Value) > 1 && a.Value[0] == '-'
		return false
	})
	return ends
}

func (s *Subscription) closeGroups() {
	if groups := s.Options.Sticky; groups != nil && !groups.Closed() {
		groups.Close()
	}
}

// end releases a subscription while its connection stays open.
func (s *Subscription) end() error {
	s.release(true)
	if c := s.conn; s.Type == NonDurableSubscription {
		return ignoreNoQueue(c.client.Delete(c.conn.Context(), s.Queue))
	}
	return nil
}

// release gives up the subscription's quota, its claim and its place among the queue's consumers. If autoDelete is set
// and no other consumer remains, it deletes an auto-delete queue.
func (s *Subscription) release(autoDelete bool) {
	s.late.close()
	s.ReleaseQuota()
	s.unlist()
	s.standIn.Close()
	if s.subscriber {
		s.conn.removeSubscriber(s.Queue)
	}
	if !s.keepsRank {
		s.unrank(autoDelete)
	}
}

func (s *Subscription) unrank(autoDelete bool) {
	s.unranked.Do(func() {
		if s.consumer != nil && s.consumer.Unrank() && autoDelete {
			s.conn.server.deleteIfAutoDelete(s.Queue)
		}
	})
}

func (c *Conn) openSubscriptions() []*Subscription {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.subscriptions))
}
