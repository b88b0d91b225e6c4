package stomp

import (
	"cmp"
	"errors"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	dest "github.com/leasemq/broker/frontends/destination"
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

// escapeTopic escapes a topic filter for use as one segment of a queue name. Different filters give different results.
func escapeTopic(filter string) string { return dest.EscapeName(dest.TopicName(filter).Text) }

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
		return s.openTransient(d)
	case given != "":
		if s.private {
			s.makePrivate()
		} else if name == "" && !wantsDurable(f) && !isFalse(f.Get("auto-delete")) {
			// As in RabbitMQ, the x-queue-name header alone does not make the subscription durable. Have the queue
			// deleted when its last consumer leaves.
			s.args = s.args.with("auto-delete", "true")
			s.args.orphanExpiry = reconnectGrace
		}
		if !dest.ValidName(given) || c.Client.ReservedQueue(given) {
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
		s.kind, s.queue = kindDurable, c.dest.DurableQueue(name)
	case wantsDurable(f) && !isTrue(f.Get("auto-delete")):
		if s.id == "" {
			return missingHeader(frame.Subscribe, "id")
		}
		s.kind, s.queue = kindDurable, dest.SharedPrefix+escapeTopic(cmp.Or(d.pattern, d.topic))+"/"+dest.EscapeName(s.id)
	default:
		return s.openTransient(d)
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
	err := c.dest.BindStored(s.binding(), func() (core.QueueConfig, error) { return c.prepareQueue(s.queue, s.args, true) })
	if errors.Is(err, dest.ErrPatternConflict) {
		return fail("Invalid destination", "The queue '%.200s' already has a pattern that differs only after the first #. Use another queue.", s.queue)
	}
	if err == nil && s.kind == kindDurable {
		err = c.dest.AddSubscriber(s.queue)
	}
	return coreFault(err, d.text)
}

// openTransient opens a non-durable topic subscription.
func (s *subscription) openTransient(d destination) *fault {
	c := s.conn
	if bad := s.takeQuota(); bad != nil {
		return bad
	}
	s.kind, s.filter = kindTransient, d.topic
	s.options.Selector = nil
	s.queue = c.dest.NewMemoryQueueName()
	err := c.dest.DeclareMemory(s.queue, d.text, s.args.applyToMemory)
	if err == nil {
		err = c.dest.BindMemory(s.binding(), d.owned)
	}
	return coreFault(err, d.text)
}

func (s *subscription) binding() dest.TopicBinding {
	return dest.TopicBinding{Queue: s.queue, Filter: s.filter, Selector: s.topicSelector, NoLocal: s.noLocal}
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
		err = c.dest.Unbind(s.binding())
	}
	if err != nil && !isNoQueue(err) {
		return coreFault(err, "")
	}
	return nil
}

// deleteDurable deletes a durable subscription that is not active on this connection.
func (c *conn) deleteDurable(f *frame.Frame, name string) *fault {
	if c.clientID == "" {
		return fail("Missing header", "A durable subscription needs 'client-id' on CONNECT.")
	}
	switch err := c.dest.DeleteDurable(name); {
	case errors.Is(err, dest.ErrNotFound):
		return fail("Subscription not found", "There is no durable subscription '%.200s'.", name)
	case err != nil:
		return coreFault(err, "")
	}
	c.sendReceipt(f)
	return nil
}
