package stomp

import (
	"errors"

	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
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

// parseTopicOptions parses the headers that choose the queue behind a topic subscription. Without such headers, the
// subscription is not durable.
func (s *subscription) parseTopicOptions(f *frame.Frame) *fault {
	o := &s.request
	name := subscriptionName(f)
	o.Queue = f.Get("x-queue-name")
	switch {
	case o.Private && name != "":
		return fail("Unsupported header", "'exclusive' cannot be combined with a durable subscription name.")
	case o.Private:
		if o.Queue != "" { // a non-durable subscription is private already
			s.makePrivate()
		}
	case name != "":
		o.Durable = name
		o.Shared = true
	case o.Queue != "":
		if !wantsDurable(f) && !isFalse(f.Get("auto-delete")) {
			// As in RabbitMQ, the x-queue-name header alone does not make the subscription durable. Have the queue
			// deleted when its last consumer leaves.
			s.args = s.args.with("auto-delete", "true")
			s.args.orphanExpiry = reconnectGrace
		}
	case wantsDurable(f) && !isTrue(f.Get("auto-delete")):
		if s.id == "" {
			return missingHeader(frame.Subscribe, "id")
		}
		o.Durable = s.id
		o.Global = true
	}
	return nil
}

func missingClientID() *fault {
	return fail("Missing header", "A durable subscription needs 'client-id' on CONNECT.")
}

// durableLocked returns the connection's durable subscription on the given queue, or nil.
func (c *conn) durableLocked(queue string) *subscription {
	for _, s := range c.subs {
		if s.Type == dest.DurableSubscription && s.Queue == queue {
			return s
		}
	}
	return nil
}

// deleteDurable deletes a durable subscription that is not active on this connection.
func (c *conn) deleteDurable(f *frame.Frame, name string) *fault {
	switch err := c.dest.DeleteDurable(name); {
	case errors.Is(err, dest.ErrClientID):
		return missingClientID()
	case errors.Is(err, dest.ErrNotFound):
		return fail("Subscription not found", "There is no durable subscription '%.200s'.", name)
	case err != nil:
		return coreFault(err, "")
	}
	c.sendReceipt(f)
	return nil
}
