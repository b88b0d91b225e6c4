package stomp

import (
	"errors"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// token returns the random ID of one of this connection's temporary destinations, and generates the ID on first use.
// The destination's name is private to this connection, so other connections must use the ID to send to the
// destination.
func (c *conn) token(text string) (token string, created bool, bad *fault) {
	if t, ok := c.temps[text]; ok {
		return t, false, nil
	}
	if len(c.temps) >= dest.MaxTemporaries {
		return "", false, fail("Too many destinations", "A connection can have at most %d temporary destinations.",
			dest.MaxTemporaries)
	}
	if err := c.dest.CountTemporary(); err != nil {
		return "", false, coreFault(err, text)
	}
	if c.temps == nil {
		c.temps = make(map[string]string)
	}
	token = dest.NewToken()
	c.temps[strings.Clone(text)] = token
	c.Account.Add(len(text) + 3*len(token)) // including the map entry
	return token, true, nil
}

// temporaryQueue returns the queue behind a temporary destination, creating it on first use.
func (c *conn) temporaryQueue(text string) (string, *fault) {
	token, created, bad := c.token(text)
	queue := dest.TokenQueue(token)
	if created {
		bad = coreFault(c.dest.DeclareMemory(queue, strings.Clone(text), nil), text)
	}
	return queue, bad
}

// sendTarget checks that the destination accepts messages, and resolves a temporary destination to its queue
// or topic.
func (c *conn) sendTarget(d destination) (destination, *fault) {
	switch d.kind {
	case toTopic:
		if d.wild { // as in ActiveMQ and RabbitMQ, # is an ordinary character for a sender
			d.topic, d.wild, _ = match.ParseDotted(d.dotted)
		}
		if d.wild {
			return d, fail("Invalid destination",
				"'%.300s' contains wildcards, which are allowed only in subscriptions.", d.text)
		}
	case toTemp:
		queue, bad := c.temporaryQueue(d.text)
		d.kind = toReply
		d.queue = queue
		return d, bad
	case toTempTopic:
		token, created, bad := c.token(d.text)
		if created {
			bad = coreFault(c.dest.RegisterTopic(token), d.text)
		}
		d.kind = toTopic
		d.topic = dest.TemporaryTopicPrefix + token
		return d, bad
	case toNamed:
		return c.namedTarget(d)
	case toMany:
		parts := make([]destination, len(d.parts))
		for i := range d.parts {
			var bad *fault
			if parts[i], bad = c.sendTarget(d.parts[i]); bad != nil {
				return d, bad
			}
		}
		d.parts = parts
	}
	return d, nil
}

// namedTarget resolves the temporary destination of an OpenWire client to its queue or topic.
func (c *conn) namedTarget(d destination) (destination, *fault) {
	targets, err := c.dest.Targets(d.named)
	if errors.Is(err, dest.ErrNotFound) {
		// The requester has gone. Address an unused token, so that the reply is dropped like any other late reply.
		token := dest.NewToken()
		targets = []dest.Target{{Queue: dest.TokenQueue(token), Topic: dest.TemporaryTopicPrefix + token}}
	} else if err != nil {
		return d, coreFault(err, d.text)
	}
	if d.named.Kind == dest.TempQueue {
		d.kind = toReply
		d.queue = targets[0].Queue
	} else {
		d.kind = toTopic
		d.topic = targets[0].Topic
	}
	return d, nil
}

// replyTo rewrites a reply-to header that names a temporary destination. The client's name for the destination is
// private to this connection, so it is replaced with a name that other connections can send to.
//
// RabbitMQ clients expect replies without sending SUBSCRIBE. For a temporary queue, replyTo therefore subscribes the
// client if necessary, using the destination as the subscription ID.
func (c *conn) replyTo(h *frame.Header) *fault {
	isQueue := strings.HasPrefix(h.Value, tempPrefix)
	if !isQueue && !strings.HasPrefix(h.Value, "/temp-topic/") {
		return nil
	}
	d, bad := c.resolve(h.Value)
	if d.kind == toMany {
		return fail("Invalid destination", "'reply-to' must be a single destination, but is '%.200s'.", h.Value)
	}
	if bad == nil {
		d, bad = c.sendTarget(d)
	}
	if bad != nil {
		return bad
	}
	if !isQueue {
		h.Bytes = []byte(replyTopicPrefix + strings.TrimPrefix(d.topic, dest.TemporaryTopicPrefix))
		return nil
	}
	h.Bytes = []byte(replyPrefix + c.temps[d.text])
	return c.subscribeImplicitly(d)
}

// subscribeImplicitly subscribes to a temporary queue unless a subscription already exists.
func (c *conn) subscribeImplicitly(d destination) *fault {
	c.Lock()
	for _, s := range c.subs {
		if s.Queue == d.queue {
			c.Unlock()
			return nil
		}
	}
	c.Unlock()
	s := &subscription{
		conn: c, id: d.text, key: d.text, destination: d.text, request: dest.SubscribeOptions{Implicit: true},
		maxMessages: core.MaxInFlight, maxBytes: 1 << 62,
	}
	if bad := c.checkNewSubscription(s); bad != nil {
		return bad
	}
	return c.addSubscription(s, dest.Source{Label: d.text, Queue: d.queue, Temporary: true}, "")
}

// dropImplicit ends the automatic subscription to a temporary queue, if there is one. The broker subscribes a client
// automatically when the client names a temporary queue in a reply-to header. If the client later sends its own
// SUBSCRIBE for that queue, the new subscription replaces the automatic one.
func (c *conn) dropImplicit(queue string) {
	c.Lock()
	for _, s := range c.subs {
		if s.Queue == queue && s.request.Implicit {
			s.stopLocked()
			c.Unlock()
			_ = s.Detach(false) // can fail only for a topic subscription
			return
		}
	}
	c.Unlock()
}
