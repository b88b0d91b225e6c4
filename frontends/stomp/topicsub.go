package stomp

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// subscriptionKind determines the lifetime of a subscription's queue.
type subscriptionKind uint8

const (
	kindQueue     subscriptionKind = iota
	kindTransient                  // memory queue, deleted with the subscription
	kindTemporary                  // memory queue, deleted with the connection
	kindDurable                    // stored queue, kept until the client removes the subscription
	kindNamed                      // stored queue that the client names in the x-queue-name header
)

// subscriptionName returns the name of a durable subscription, as given in ActiveMQ's or Artemis's headers. The name
// needs to be unique only within one client-id.
func subscriptionName(f *frame.Frame) string {
	for _, name := range []string{"activemq.subscriptionName", "durable-subscription-name", "durable-subscriber-name"} {
		if v := f.Get(name); v != "" {
			return v
		}
	}
	return ""
}

// wantsDurable reports whether f has RabbitMQ's headers for a durable subscription.
func wantsDurable(f *frame.Frame) bool {
	return isTrue(f.Get("durable")) || isTrue(f.Get("persistent"))
}

// durableQueue returns the name of the queue behind a durable subscription of this client.
func (c *conn) durableQueue(name string) string {
	return durablePrefix + escapeName(c.clientID) + "/" + escapeName(name)
}

// sharedPrefix starts the queue name of a durable subscription that was created with RabbitMQ's headers. Such a
// subscription does not belong to one client-id, so all connections share it.
const sharedPrefix = durablePrefix + "~/"

// escapeName escapes s for use as one segment of a queue name.
func escapeName(s string) string {
	if s == "~" {
		return "%7E"
	}
	return strings.NewReplacer("%", "%25", "/", "%2F").Replace(s)
}

// escapeTopic escapes a topic filter for use as one segment of a queue name.
//
// Older versions of the broker wrote a literal "+" or "#" in a topic as %2B or %23, and existing queues still have
// those escapes in their names. escapeTopic writes the same escapes, so that clients still find those queues.
func escapeTopic(filter string) string {
	return escapeName(strings.NewReplacer("+", "%252B", "#", "%2523", "%23", "%2523").Replace(string(appendTopic(nil, filter))))
}

// openTopic subscribes to a topic.
func (s *subscription) openTopic(f *frame.Frame, d destination) *fault {
	c, name, given := s.conn, subscriptionName(f), f.Get("x-queue-name")
	topic := d.topic
	s.options.Authorize = func() error { return c.Client.AuthorizeSubscribe(topic) }
	// Discard any message whose topic the client may not read. Do not discard messages from a queue named in
	// x-queue-name, because that queue has its own ACL rules.
	s.options.DiscardDenied = given == ""
	if err := s.options.Authorize(); err != nil {
		return coreFault(err, d.text) // fail before modifying an existing durable subscription
	}
	switch {
	case s.private && name != "":
		return fail("Unsupported header", "'exclusive' cannot be combined with a durable subscription name.")
	case s.private && given == "":
		return s.openTransient(c.Client, d)
	case given != "":
		if s.private {
			s.makePrivate()
		} else if name == "" && !wantsDurable(f) && !isFalse(f.Get("auto-delete")) {
			// As in RabbitMQ, the x-queue-name header alone does not make the subscription durable. Have the queue
			// deleted when its last consumer leaves.
			s.args = s.args.with("auto-delete", "true")
			s.args.orphanExpiry = reconnectGrace
		}
		if !validName(given) || c.Client.ReservedQueue(given) {
			return invalidHeader("x-queue-name", given, "a valid queue name")
		}
		if err := c.Client.AuthorizeQueue(access.Read, given); err != nil {
			return coreFault(err, given)
		}
		s.kind, s.queue = kindNamed, given
	case name != "":
		if c.clientID == "" {
			return fail("Missing header", "A durable subscription needs 'client-id' on CONNECT.")
		}
		s.kind, s.queue = kindDurable, c.durableQueue(name)
	case wantsDurable(f) && !isTrue(f.Get("auto-delete")):
		if s.id == "" {
			return missingHeader(frame.Subscribe, "id")
		}
		s.kind, s.queue = kindDurable, sharedPrefix+escapeTopic(cmp.Or(d.pattern, d.topic))+"/"+escapeName(s.id)
	default:
		return s.openTransient(c.Client, d)
	}
	if s.kind == kindDurable {
		s.options.Selector = nil // the selector is applied as messages enter the queue, so the consumer needs none
	}
	s.filter = d.topic
	if len(s.queue) > core.MaxQueueNameBytes {
		return fail("Invalid destination", "The durable subscription's queue name exceeds %d bytes.", core.MaxQueueNameBytes)
	}
	if bad := c.checkArguments(s.queue, s.args); bad != nil {
		return bad
	}
	if bad := s.takeTopicQuota(); bad != nil {
		return bad
	}
	if err := s.bindDurable(s.kind == kindDurable || c.server.config.AutoCreate); err != nil {
		return coreFault(err, d.text)
	}
	return nil
}

// openTransient opens a non-durable topic subscription. It binds the subscription's queue to the topic through the
// client argument, so that client's permissions apply.
func (s *subscription) openTransient(client *core.Client, d destination) *fault {
	c := s.conn
	if bad := s.takeQuota(); bad != nil {
		return bad
	}
	s.kind, s.filter = kindTransient, d.topic
	s.options.Selector = nil
	s.queue = temporaryPrefix + c.session + "/" + strconv.FormatUint(c.subCount+1, 10)
	err := c.declareMemory(s.args, s.queue, d.text)
	if err == nil {
		err = client.Bind(c.Context(), s.binding(nil))
	}
	if err == nil {
		err = s.replay(client)
	}
	if err != nil {
		return coreFault(err, d.text)
	}
	return nil
}

func (s *subscription) binding(data []byte) core.Binding {
	b := core.Binding{Filter: s.filter, Queue: s.queue, Origin: core.OriginSTOMP}
	b.Options.Data, b.Options.Selector = data, s.topicSelector.Text()
	if s.noLocal {
		b.Options.NoLocal = s.conn.publisher()
	}
	return b
}

// declareMemory creates a memory queue that is deleted when the connection ends.
func (c *conn) declareMemory(args *queueArguments, name, text string) error {
	o := c.server.config
	cfg := core.QueueConfig{
		Kind: core.KindMemory, MaxMessages: int64(o.TopicMessages), MaxBytes: o.TopicSize, Overflow: core.OverflowDropOldest,
	}
	if o.SlowSubscriber == "close" {
		cfg.Overflow = core.OverflowClose
	}
	if err := args.applyToMemory(&cfg); err != nil {
		return err
	}
	_, err := c.Client.DeclareMemory(name, cfg, c.Owner, func() {
		c.server.counters.slow.Add(1)
		c.end(fail("Slow consumer", "Messages for '%.200s' arrived faster than the client consumed them.", text))
	})
	return err
}

// bindDurable creates and binds a durable subscription's queue, if necessary. If a client reuses a subscription name
// with a different topic or selector, the queue is deleted and created again, as JMS requires.
func (s *subscription) bindDurable(create bool) error {
	c := s.conn
	if create {
		created, err := c.declareNamed(s.queue, s.args, s.binding([]byte(freshMark)))
		if err != nil {
			return err
		}
		if created {
			return s.initDurable()
		}
	}
	if s.kind == kindDurable {
		if err := c.authorizeResume(s.queue); err != nil {
			return err
		}
		if err := c.Client.ResumeBindings(c.Context(), s.queue); err != nil {
			return err
		}
	}
	bindings, err := c.Client.Bindings(c.Context(), s.queue, "", core.MaxQueueBindings)
	if err != nil {
		return err
	}
	own := s.kind == kindDurable && !strings.HasPrefix(s.queue, sharedPrefix)
	i := slices.IndexFunc(bindings, func(b core.Binding) bool { return b.Filter == s.filter })
	changed := i >= 0 && own && bindings[i].Options.Selector != s.topicSelector.Text()
	switch {
	case i >= 0 && s.kind == kindNamed && !selector.SameTopicPattern(bindings[i].Options.Selector, s.topicSelector.Text()):
		return fail("Invalid destination", "The queue '%.200s' already has a pattern that differs only after the first #. Use another queue.", s.queue)
	case i >= 0 && !changed && string(bindings[i].Options.Data) == freshMark:
		return s.initDurable() // a crash interrupted the creation of this subscription, so finish it
	case i >= 0 && !changed:
		return c.Client.Bind(c.Context(), s.binding(bindings[i].Options.Data))
	case len(bindings) > 0 && s.kind == kindDurable:
		if err := c.Client.Delete(c.Context(), s.queue); err != nil && !isNoQueue(err) {
			return err
		}
		if _, err := c.declareNamed(s.queue, s.args, s.binding([]byte(freshMark))); err != nil {
			return err
		}
		return s.initDurable()
	}
	return c.Client.Bind(c.Context(), s.binding(nil))
}

// ownerAttribute is the queue attribute that names the user who created a durable subscription.
const ownerAttribute = "stomp.user"

// authorizeResume checks that the client may resume or delete an existing durable subscription.
//
// A matching client-id is not enough, because a client can send any ID. If another user created the subscription, the
// client needs read and manage permission on the subscription's queue.
func (c *conn) authorizeResume(queue string) error {
	refused := c.Client.CheckQueue(access.Read|access.Manage, queue)
	if refused == nil {
		return nil
	}
	q, err := c.Client.Queue(c.Context(), queue)
	if owner, known := q.Config.Attributes[ownerAttribute]; known && owner != c.user {
		c.Client.Audit(audit.Denied, "subscription.resume", queue)
		return refused
	}
	return err
}

// initDurable copies retained messages into a new durable subscription's queue. It then marks the binding, so that the
// next SUBSCRIBE does not copy the messages again.
func (s *subscription) initDurable() error {
	if err := s.replay(s.conn.Client); err != nil {
		return err
	}
	return s.conn.Client.Bind(s.conn.Context(), s.binding([]byte(createdMark)))
}

// Removing a subscription deletes its queue only if a SUBSCRIBE frame created the queue. To record that fact, the
// broker stores one of these markers in the Data field of the queue's binding.
const (
	freshMark   = "fresh"   // retained messages have not been copied into the queue yet
	createdMark = "created" // retained messages have been copied
)

// A new subscription receives at most maxReplay retained messages. They are copied into its queue in batches of
// replayBatch.
const (
	maxReplay   = 1000
	replayBatch = 64
)

// replay copies the matching retained messages into the subscription's queue.
func (s *subscription) replay(client *core.Client) error {
	c := s.conn
	var msgs []core.Message
	err := client.Retained(c.Context(), s.filter, func(topic string, m *core.Stored) bool {
		if m.Selected(s.topicSelector) {
			msgs = append(msgs, copyRetained(s.queue, topic, m))
		}
		return len(msgs) < maxReplay
	})
	for chunk := range slices.Chunk(msgs, replayBatch) {
		if err != nil {
			return err
		}
		_, err = c.Client.Publish(c.Context(), s.queue, chunk, nil)
	}
	return err
}

// copyRetained returns a copy of a retained message that can be published to a queue. For a FIFO queue, it fills in the
// required message group and deduplication ID if they are missing.
func copyRetained(queue, topic string, m *core.Stored) core.Message {
	out := core.Message{
		Body: slices.Clone(m.Body), Topic: topic, Delay: -1, Priority: m.Priority, Origin: m.Origin, Internal: true,
		Group: string(m.Group), ContentType: string(m.ContentType), TraceParent: string(m.TraceParent),
		ExpiresAt: m.ExpiresAt,
	}
	if out.Group == "" && strings.HasSuffix(queue, ".fifo") {
		out.Group, out.DedupID = topic[:min(len(topic), 128)], core.NewMessageID().String()
	}
	m.Attributes(func(a core.Attribute) bool {
		a.Value = slices.Clone(a.Value)
		out.Attributes = append(out.Attributes, a)
		return true
	})
	return out
}

// durableLocked returns the connection's durable subscription on the given queue, or nil.
func (c *conn) durableLocked(queue string) *subscription {
	for _, s := range c.subs {
		if s.kind == kindDurable && s.queue == queue {
			return s
		}
	}
	return nil
}

// cleanUp deletes the subscription's queue or binding after an UNSUBSCRIBE frame, f. A durable subscription is deleted
// only if f asks for that, either by naming the subscription or with RabbitMQ's durable headers.
func (s *subscription) cleanUp(f *frame.Frame, name string) *fault {
	c := s.conn
	var err error
	switch {
	case s.kind == kindTransient:
		err = c.Client.Delete(c.Context(), s.queue)
	case s.kind == kindDurable && (name != "" || wantsDurable(f)):
		err = c.Client.Delete(c.Context(), s.queue)
	case s.kind == kindNamed && wantsDurable(f):
		err = s.unbind()
	}
	if err != nil && !isNoQueue(err) {
		return coreFault(err, "")
	}
	return nil
}

// unbind removes the binding of a topic subscription that uses the x-queue-name header. It also deletes the queue if
// the queue was created by a SUBSCRIBE and has no other bindings.
func (s *subscription) unbind() error {
	c := s.conn
	bindings, err := c.Client.Bindings(c.Context(), s.queue, "", core.MaxQueueBindings)
	if err != nil {
		return err
	}
	mark := ""
	if len(bindings) == 1 && bindings[0].Filter == s.filter {
		mark = string(bindings[0].Options.Data)
	}
	if mark == createdMark || mark == freshMark {
		return c.Client.Delete(c.Context(), s.queue)
	}
	if err = c.Client.Unbind(c.Context(), s.filter, s.queue); errors.Is(err, core.ErrNoBinding) {
		return nil
	}
	return err
}

// deleteDurable deletes a durable subscription that is not active on this connection.
func (c *conn) deleteDurable(f *frame.Frame, name string) *fault {
	if c.clientID == "" {
		return fail("Missing header", "A durable subscription needs 'client-id' on CONNECT.")
	}
	queue := c.durableQueue(name)
	err := c.authorizeResume(queue)
	if err == nil {
		err = c.Client.Delete(c.Context(), queue)
	}
	switch {
	case isNoQueue(err):
		return fail("Subscription not found", "There is no durable subscription '%.200s'.", name)
	case err != nil:
		return coreFault(err, "")
	}
	c.sendReceipt(f)
	return nil
}
