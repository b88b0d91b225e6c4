package destination

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
)

// Target is a core queue or topic that a message is sent to. Exactly one of Queue and Topic is set.
type Target struct {
	Queue, Topic string
	// Temporary marks a temporary destination. Set core.TopicPublish.Reply to this value. If a publish to a temporary
	// queue fails, see [Conn.DropReply].
	Temporary bool

	// The remaining fields are for a frontend that has its own syntax and fills in a Target itself.
	MustExist bool            // never create Queue
	Label     string          // the destination as the client named it, for error messages
	Attribute *core.Attribute // if set, added to the copy of the message that Topic gets
}

// Targets returns the queues and topics that a message sent to n must reach. There are several only if n is a composite
// name. If a publish to an ordinary queue fails with core.ErrNoQueue, call [Conn.EnsureQueue] and try again.
//
// The core authorizes each publish, except for temporary destinations, which Targets authorizes itself. Do not cache a
// temporary target.
func (c *Conn) Targets(n Name) ([]Target, error) {
	parts, err := n.Parts()
	if err != nil {
		return nil, err
	}
	targets := make([]Target, len(parts))
	for i, part := range parts {
		if targets[i], err = c.target(part); err != nil {
			return nil, err
		}
	}
	return targets, nil
}

func (c *Conn) target(n Name) (Target, error) {
	switch token, secret := n.token(); {
	case n.Kind >= TempQueue:
		return c.temporaryTarget(n)
	case secret && n.Kind == Queue:
		return Target{Queue: TokenQueue(token), Temporary: true}, nil
	case secret:
		return Target{Topic: TemporaryTopicPrefix + token, Temporary: true}, nil
	case n.Kind == Queue:
		return Target{Queue: n.Text}, checkQueueName(c.client, n)
	}
	topic, wild, err := parseTopic(n.Text)
	if wild {
		err = fmt.Errorf("%w: %.300q contains wildcards, which are allowed only in subscriptions", ErrInvalid, n.Text)
	}
	return Target{Topic: topic}, err
}

// AuthorizeSend checks that the client may send to t. The core checks again when the message is published. Call
// AuthorizeSend before buffering a message or doing costly work on it.
func (c *Conn) AuthorizeSend(t Target) error {
	switch {
	case t.Temporary:
		return nil
	case t.Topic != "":
		return c.client.Authorize(core.OnTopic(access.Write, t.Topic))
	}
	return c.client.Authorize(core.OnQueue(access.Write, t.Queue))
}

// CheckSend returns [ErrUnsupported] if the message, or its retention, asks for something that the targets cannot do.
// The core checks what depends on a queue's settings, such as a delay in a FIFO queue.
//
// If the message has a deduplication ID, CheckSend may create missing queues. A policy can make a new queue a FIFO
// queue, so its kind is not known before.
func (c *Conn) CheckSend(o *Outgoing) error {
	m := &o.Message
	if o.Repeat != (Repeat{}) {
		if err := c.checkRepeat(o); err != nil {
			return err
		}
	}
	for _, t := range o.Targets {
		switch {
		case o.Retain && (t.Topic == "" || t.Temporary):
			return fmt.Errorf("%w: only topics that are not temporary retain messages", ErrUnsupported)
		case m.Delay > 0 && t.Temporary && t.Queue != "":
			return fmt.Errorf("%w: a message to a temporary queue cannot be delayed", ErrUnsupported)
		}
	}
	if m.DedupID == "" {
		return nil
	}
	return c.checkDeduplication(o)
}

// checkDeduplication refuses a deduplication ID unless one of the targets is a FIFO queue, or all are ordinary topics.
func (c *Conn) checkDeduplication(o *Outgoing) error {
	var refusal error // stays nil for a topic, which may be bound to a FIFO queue
	for _, t := range o.Targets {
		if strings.HasSuffix(t.Queue, ".fifo") {
			return nil
		}
		if t.Queue != "" && !t.Temporary {
			if err := c.ensureTarget(t, o.Configure); err != nil {
				return err
			}
			q, err := c.client.Queue(c.conn.Context(), t.Queue)
			if err != nil {
				return nil // the publish reports the error
			}
			if q.Config.Kind == settings.KindFIFO {
				return nil
			}
		}
		if t.Queue != "" || t.Temporary {
			refusal = fmt.Errorf("%w: _AMQ_DUPL_ID, because only FIFO queues deduplicate messages", ErrUnsupported)
		}
	}
	return refusal
}

// DedupID returns the value for core.Message.DedupID, given the ID that the client chose. It scopes the ID to the user,
// so that a FIFO queue never takes one user's message for a duplicate of another user's. An anonymous client's ID is
// unchanged, unless it looks like a scoped one.
func (c *Conn) DedupID(id string) string {
	unscoped := c.user == "" && !strings.HasPrefix(id, dedup.ScopedPrefix)
	if id == "" || unscoped {
		return id
	}
	key := dedup.MakeKey(c.user, id)
	return dedup.ScopedPrefix + hex.EncodeToString(key[:])
}

// DropReply reports whether to ignore the failure of a publish to a temporary queue. If the queue is deleted or full,
// DropReply counts the message as discarded and returns true. The caller may be a core callback.
//
// In a request-reply exchange, the reply queue belongs to the client that sent the request. An error would disturb the
// responding client, which is not at fault. It gets core.ErrReceiverBehind, because nobody else would learn of the loss.
func (c *Conn) DropReply(queue string, err error) bool {
	switch {
	case isNoQueue(err):
		c.client.Discards().AddInQueue(discard.NoQueue, queue, 1)
	case errors.Is(err, core.ErrQueueFull) && !errors.Is(err, core.ErrReceiverBehind):
		c.client.Discards().AddInQueue(discard.Overflow, queue, 1)
	default:
		return false
	}
	return true
}

// ConfigureFunc adds the settings that a client requested to the configuration of a new queue. If it sets
// Redelivery.ClientTarget, that dead-letter queue is created too, as by [Conn.EnsureQueue].
type ConfigureFunc func(queue string, cfg *settings.QueueConfig) error

// EnsureQueue calls [Conn.CreateQueue] if an ordinary queue does not exist.
func (c *Conn) EnsureQueue(name string) error { return c.ensureTarget(Target{Queue: name}, nil) }

// ensureTarget creates the queue of t, if that is an ordinary queue and is missing.
func (c *Conn) ensureTarget(t Target, configure ConfigureFunc) error {
	if t.Topic != "" || t.Temporary {
		return nil
	}
	if _, err := c.client.Touch(c.conn.Context(), t.Queue); !isNoQueue(err) || t.MustExist {
		return err
	}
	return c.CreateQueue(t.Queue, configure)
}

// CreateQueue creates an ordinary queue that was found missing. The configure function is optional. CreateQueue returns
// core.ErrNoQueue if auto_create is "never" or if the queue is internal.
func (c *Conn) CreateQueue(name string, configure ConfigureFunc) error {
	if !c.server.autoCreates() || c.client.ReservedQueue(name) {
		return core.ErrNoQueue
	}
	cfg, err := c.prepareQueue(name, false, configure)
	if err == nil {
		_, err = c.declare(name, cfg)
	}
	if errors.Is(err, core.ErrForbidden) && c.client.Check(core.OnQueue(access.Manage, name)) != nil {
		return fmt.Errorf("%w; %w", err, ErrCannotCreate)
	}
	return err
}

// Destroy deletes an ordinary queue if it exists. As in ActiveMQ, it returns [ErrInUse] for a queue that has a consumer,
// and for a topic that has a durable subscription. A topic has no state to delete, and a temporary destination is left to
// [Conn.DeleteTemporary].
func (c *Conn) Destroy(t Target) error {
	switch {
	case t.Temporary:
		return nil
	case t.Topic != "":
		return c.checkUnsubscribed(t.Topic)
	}
	switch err := c.client.DeleteIf(c.conn.Context(), t.Queue, core.IfUnused); {
	case err == nil, isNoQueue(err):
		return nil
	case !errors.Is(err, core.ErrInUse):
		return fmt.Errorf("delete queue %q: %w", t.Queue, err)
	}
	return fmt.Errorf("%w: the queue %q still has an active subscription", ErrInUse, t.Queue)
}

// checkUnsubscribed returns ErrInUse if a durable subscription or a persistent session receives the topic.
func (c *Conn) checkUnsubscribed(topic string) error {
	const pageSize = 1000
	if err := c.client.Authorize(core.OnTopic(access.Write, topic)); err != nil {
		return err
	}
	defer c.conn.Account.TakeTurn(c.conn.Context())() // the search reads all stored bindings
	for after := ""; ; {
		page, err := c.server.client.Bindings(c.conn.Context(), "", after, pageSize)
		subscribed := func(b core.Binding) bool {
			return c.client.ReservedQueue(b.Queue) && match.Matches(b.Filter, topic)
		}
		if slices.ContainsFunc(page, subscribed) {
			return fmt.Errorf("%w: the topic %.300q still has an active subscription", ErrInUse, TopicName(topic).Text)
		}
		if err != nil || len(page) < pageSize {
			return err
		}
		after = page[pageSize-1].After()
	}
}

// declare creates a queue together with its bindings, and reports whether the queue is new.
func (c *Conn) declare(name string, cfg settings.QueueConfig, bindings ...core.Binding) (created bool, err error) {
	_, created, err = c.client.Declare(c.conn.Context(), name, cfg, bindings...)
	if o := &c.server.options; created && err == nil {
		o.Host.Logger.Info("queue created", "queue", name, "frontend", o.Name)
	}
	return created, err
}

// prepareQueue returns the configuration for a queue that the client is about to create, and creates the dead-letter
// queue that the client named. Set bound if the queue will hold a topic subscription. The configure function is optional.
func (c *Conn) prepareQueue(name string, bound bool, configure ConfigureFunc) (settings.QueueConfig, error) {
	cfg := settings.ImplicitQueueConfig(name, bound)
	c.client.ApplyVirtualDefaults(name, &cfg)
	if configure == nil {
		configure = func(string, *settings.QueueConfig) error { return nil }
	}
	var err error
	if strings.HasPrefix(name, DurablePrefix) {
		err = c.configureDurable(name, configure, &cfg)
	} else {
		err = configure(name, &cfg)
	}
	if target := cfg.Redelivery.ClientTarget; err == nil && target != "" {
		err = c.EnsureQueue(settings.DeadLetterName(target, name))
	}
	return cfg, err
}

// configureDurable applies the client's settings to a new durable subscription's queue.
//
// Any user who may read a topic can create a durable subscription to it. The subscriptions' share of the store keeps
// one without limits from filling the disk.
func (c *Conn) configureDurable(name string, configure ConfigureFunc, cfg *settings.QueueConfig) error {
	cfg.Charge = settings.ChargeSubscription
	cfg.Overflow = settings.OverflowDropOldest
	cfg.SaveDefaults()
	if err := configure(name, cfg); err != nil {
		return err
	}
	if c.user != "" {
		SetAttribute(cfg, ownerAttribute, c.user)
	}
	SetAttribute(cfg, frontendAttribute, c.server.options.Name)
	return nil
}

// SetAttribute sets a queue attribute. It copies cfg.Attributes first, because other configurations may share the map.
func SetAttribute(cfg *settings.QueueConfig, name, value string) {
	cfg.Attributes = maps.Clone(cfg.Attributes)
	if cfg.Attributes == nil {
		cfg.Attributes = make(map[string]string)
	}
	cfg.Attributes[name] = value
}

// DeclareMemory creates a memory queue that is deleted when the connection ends. The optional apply function adds the
// settings that the client requested. By default, an overflow ends the connection with a [*SlowConsumerError] that has
// the given label; see core.AttachOptions.Unacknowledged for the exception.
func (c *Conn) DeclareMemory(name, label string, apply func(*settings.QueueConfig) error) error {
	cfg := settings.QueueConfig{
		Kind: settings.KindMemory, MaxMessages: core.DefaultMemoryMessages, Overflow: settings.OverflowClose,
		MaxBytes: core.ScaleLimit(core.DefaultMemoryBytes, int64(c.client.MaxBodyBytes())),
	}
	if apply != nil {
		if err := apply(&cfg); err != nil {
			return err
		}
	}
	_, err := c.client.DeclareMemory(name, cfg, c.conn.Owner, func() {
		reason := &SlowConsumerError{label}
		c.conn.WarnOverflow(reason)
		c.options.End(reason)
	})
	return err
}

// SlowConsumerError reports that a memory queue overflowed. It wraps [ErrSlowConsumer].
type SlowConsumerError struct {
	Destination string // as the client named it
}

// Error names the destination.
func (e *SlowConsumerError) Error() string {
	return fmt.Sprintf("%v (%.200s)", ErrSlowConsumer, e.Destination)
}

// Unwrap returns [ErrSlowConsumer].
func (*SlowConsumerError) Unwrap() error { return ErrSlowConsumer }

// bindVirtual implements ActiveMQ's virtual topics. For example, it binds the queue Consumer.A.VirtualTopic.Orders to
// the topic VirtualTopic.Orders. It ignores queues whose names match no rule in core.Options.VirtualTopics.
func (c *Conn) bindVirtual(queue string) error {
	for _, b := range c.client.VirtualBindings(queue) {
		if err := c.client.Bind(c.conn.Context(), b); err != nil {
			return err
		}
	}
	return nil
}
