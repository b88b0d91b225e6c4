package stomp

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// send handles SEND: it publishes the message or adds it to a transaction.
func (c *conn) send(f *frame.Frame) *fault {
	text, ok := f.Lookup("destination")
	if !ok {
		return fail("Missing destination", "SEND must have the header 'destination'.")
	}
	if strings.Contains(text, dest.StatisticsPrefix) {
		if n, _ := dest.ParseReplyTo(text); n.IsStatistics() {
			return c.replyStatistics(f, n)
		}
	}
	d, bad := c.resolve(text)
	if bad == nil {
		d, bad = c.sendTarget(d)
	}
	if bad != nil {
		return bad
	}
	if err := c.authorizeDurable(access.Write, d); err != nil {
		return coreFault(err, d.text)
	}
	o, bad := c.outgoing(f, d)
	defer clear(c.attrs) // drop references to the read buffer before it is reused
	if bad != nil {
		return bad
	}
	if tx := f.Get("transaction"); tx != "" {
		return c.sendInTx(f, tx, o)
	}
	n := c.reserveReply(reply{receipt: f.Get("receipt"), size: len(f.Body) * max(1, len(d.parts))})
	done := func(err error) {
		if err == nil || d.kind == toReply && c.dest.DropReply(d.queue, err) {
			c.completeReply(n, nil)
			return
		}
		c.completeReply(n, coreFault(err, d.text))
	}
	if err := c.publish(&o, done); err != nil {
		done(err)
	}
	return nil
}

// topicPublish builds the request that asks the core to publish the message to its topic.
func (c *conn) topicPublish(o *outgoing) core.TopicPublish {
	return core.TopicPublish{
		Topic: o.to.topic, Messages: []core.Message{o.msg}, Retain: o.retain, From: c.dest.Publisher(), Unreliable: o.transient,
		Reply: o.to.isReplyTopic(),
	}
}

func (d *destination) isReplyTopic() bool {
	token, temporary := strings.CutPrefix(d.topic, dest.TemporaryTopicPrefix)
	return temporary && dest.IsToken(token)
}

// target converts a single destination that sendTarget has returned.
func (d *destination) target() dest.Target {
	return dest.Target{Queue: d.queue, Topic: d.topic, Temporary: d.kind == toReply || d.isReplyTopic()}
}

// authorizeSend checks that the client may send to d, or to all of its parts.
func (c *conn) authorizeSend(d *destination) (err error) {
	if d.kind != toMany {
		return c.dest.AuthorizeSend(d.target())
	}
	for i := 0; i < len(d.parts) && err == nil; i++ {
		err = c.authorizeSend(&d.parts[i])
	}
	return err
}

// outgoing is a message from a SEND frame, with its destination.
type outgoing struct {
	to        destination
	msg       core.Message
	retain    bool // store as the topic's retained message
	transient bool // the sender marked the message as non-persistent, so MQTT subscribers may get it at QoS 0
}

// publish starts publishing the message, creating its queue if necessary. If it returns nil, the done callback is
// called later with the result.
func (c *conn) publish(o *outgoing, done func(error)) error {
	switch o.to.kind {
	case toTopic:
		err := c.Client.PublishTopicAsync(c.topicPublish(o), func(results []core.TopicResult, err error) {
			c.server.counters.published(results, err)
			done(err)
		})
		c.server.counters.published(nil, err)
		return err
	case toMany:
		return c.publishMany(o, done)
	}
	msgs := []core.Message{o.msg}
	published := func(_ []core.Published, err error) { done(err) }
	err := c.Client.PublishAsync(o.to.queue, msgs, published)
	if errors.Is(err, core.ErrNoQueue) {
		if err = c.declare(o.to); err == nil {
			err = c.Client.PublishAsync(o.to.queue, msgs, published)
		}
	}
	return err
}

// publishMany handles a SEND that lists several destinations. It publishes to all of them in one transaction.
func (c *conn) publishMany(o *outgoing, done func(error)) error {
	tx := c.Client.Begin()
	for _, part := range o.parts() {
		if err := c.ensureQueue(part.to); err != nil {
			return err
		}
		if err := c.stage(tx, &part); err != nil {
			return err
		}
	}
	return c.commitAsync(tx, done)
}

// commitAsync starts committing tx. If it returns nil, the done callback is called later with the result.
func (c *conn) commitAsync(tx *core.Tx, done func(error)) error {
	err := tx.CommitAsync(func(_ []core.Published, err error) {
		c.server.counters.published(tx.Topics(), err)
		done(err)
	})
	c.server.counters.published(nil, err)
	return err
}

// parts returns one copy of the message per destination.
func (o *outgoing) parts() []outgoing {
	if o.to.kind != toMany {
		return []outgoing{*o}
	}
	all := make([]outgoing, len(o.to.parts))
	for i, d := range o.to.parts {
		d.args = o.to.args
		one := outgoing{to: d, msg: o.msg, retain: o.retain, transient: o.transient}
		one.msg.Attributes = append(appendSentDestination(nil, d), o.msg.Attributes...)
		all[i] = one
	}
	return all
}

// ensureQueue creates the destination's queue if it does not exist.
func (c *conn) ensureQueue(d destination) error {
	if d.kind != toQueue {
		return nil
	}
	_, err := c.Client.Touch(c.Context(), d.queue)
	if errors.Is(err, core.ErrNoQueue) {
		err = c.declare(d)
	}
	return err
}

// stage adds the message to a core transaction.
func (c *conn) stage(tx *core.Tx, o *outgoing) error {
	if o.to.kind == toTopic {
		return tx.PublishTopic(c.topicPublish(o))
	}
	if o.to.kind == toReply {
		if _, err := c.Client.Queue(c.Context(), o.to.queue); c.dest.DropReply(o.to.queue, err) {
			return nil
		}
	}
	return tx.Publish(o.to.queue, o.msg)
}

// outgoing converts a SEND frame to a message. The message points into the frame's buffer.
func (c *conn) outgoing(f *frame.Frame, d destination) (outgoing, *fault) {
	o := outgoing{to: d, msg: core.Message{Body: f.Body, Origin: core.OriginSTOMP, StickyGroup: true}}
	c.attrs = appendSentDestination(c.attrs[:0], d)
	for i := range f.Headers {
		h := &f.Headers[i]
		if f.Repeats(i) {
			continue // if a header is repeated, only its first value is used
		}
		if bad := c.checkSendHeader(h, &d); bad != nil {
			return o, bad
		}
		kind, bad := c.applyHeader(&o, h)
		if bad != nil {
			return o, bad
		}
		if kind == headerUser && isArgument(h.Name) {
			o.to.args = o.to.args.with(h.Name, h.Value)
		}
		if kind != headerConsumed {
			a := core.Attribute{Kind: core.AttributeUser, Name: h.Name, Value: h.Bytes}
			if kind == headerProperty {
				a.Kind = core.AttributeProperty
			}
			c.attrs = append(c.attrs, a)
		}
	}
	if c.server.config.PopulateUserID && c.user != "" {
		c.attrs = append(c.attrs, core.Attribute{Name: message.HeaderJMSUserID, Value: []byte(c.user)})
	}
	o.msg.Attributes = c.attrs
	if bad := c.checkTarget(&o, &d); bad != nil || !o.retain && o.msg.Delay <= 0 && o.msg.DedupID == "" {
		return o, bad
	}
	return o, c.checkFeatures(&o)
}

// appendSentDestination records how the sender named a topic that has no dotted name, such as /exchange/amq.fanout, by
// appending an attribute to attrs. Subscribers then see that name.
func appendSentDestination(attrs []core.Attribute, d destination) []core.Attribute {
	if d.dotted != "" || d.kind != toTopic {
		return attrs
	}
	return append(attrs, core.Attribute{Kind: core.AttributeProperty, Name: destinationName, Value: []byte(d.text)})
}

// headerKind determines how a SEND header is stored.
type headerKind uint8

const (
	headerUser     headerKind = iota // user attribute, visible on every protocol
	headerProperty                   // interpreted by the broker, and also passed on to STOMP consumers
	headerConsumed                   // not stored as an attribute
)

// destinationName names the message property that stores the destination header exactly as the sender wrote it.
const destinationName = "destination"

// applyHeader applies a SEND header to the message and returns how the header should be stored.
func (c *conn) applyHeader(o *outgoing, h *frame.Header) (headerKind, *fault) {
	m := &o.msg
	switch h.Name {
	case "destination", frame.ContentLength, "receipt", "transaction", "message-id", "ack", "subscription", "redelivered",
		deliveryCountName, jmsCountName, originalName, deathQueueName, deathReasonName, groupFirstName, message.HeaderJMSUserID:
		return headerConsumed, nil
	case "content-type":
		return headerConsumed, setShort(&m.ContentType, h)
	case groupName, "message_group", "_AMQ_GROUP_ID":
		return headerProperty, setShort(&m.Group, h)
	case "_AMQ_DUPL_ID":
		bad := setShort(&m.DedupID, h)
		m.DedupID = c.dest.DedupID(m.DedupID)
		return headerProperty, bad
	case "persistent":
		if o.transient = isFalse(h.Value); o.transient {
			copy(h.Bytes, "false") // normalize "False" from Python clients; the core recognizes only "false"
		}
		return headerProperty, nil
	case "reply-to":
		return headerUser, c.replyTo(h)
	case "retain", "ActiveMQ.Retain":
		return headerProperty, o.setRetain(h)
	case "priority":
		return headerProperty, setPriority(m, h)
	case "expires", "expiration", "ttl":
		return headerProperty, setExpiry(m, h)
	case "AMQ_SCHEDULED_DELAY", "x-delay", "AMQ_SCHEDULED_TIME", "_AMQ_SCHED_DELIVERY":
		return headerProperty, c.setDelay(m, h)
	case "AMQ_SCHEDULED_PERIOD", "AMQ_SCHEDULED_REPEAT", "AMQ_SCHEDULED_CRON":
		return headerProperty, nil
	}
	return headerUser, nil
}

// setShort stores the header's value in *to. It rejects values longer than core.MaxGroupBytes.
func setShort(to *string, h *frame.Header) *fault {
	if len(h.Value) > core.MaxGroupBytes {
		return invalidHeader(h.Name, h.Value, fmt.Sprintf("at most %d bytes long", core.MaxGroupBytes))
	}
	*to = h.Value
	return nil
}

// setRetain parses the retain header. As in ActiveMQ Apollo, "set" means true and "remove" clears the retained message.
func (o *outgoing) setRetain(h *frame.Header) *fault {
	switch strings.ToLower(h.Value) {
	case "true", "set":
		o.retain = true
	case "remove":
		o.retain, o.msg.Body = true, nil
	case "false":
	default:
		return invalidHeader(h.Name, h.Value, "true, false, set or remove")
	}
	return nil
}

func setPriority(m *core.Message, h *frame.Header) *fault {
	n, err := strconv.Atoi(h.Value)
	if err != nil || n < 0 {
		return invalidHeader(h.Name, h.Value, "a number from 0 to 9")
	}
	m.Priority = message.PriorityOf(uint8(min(n, core.MaxPriority))) // cap instead of failing: RabbitMQ clients may send up to 255
	return nil
}

// setExpiry applies one of these headers, all in milliseconds. If a message has several, the earliest expiry wins.
//   - "expiration" (RabbitMQ) is a duration. With 0, the message expires unless a consumer can take it immediately.
//   - "ttl" (Apollo) is a duration. With 0, the message never expires.
//   - "expires" (ActiveMQ) is a Unix time. With 0, the message never expires.
func setExpiry(m *core.Message, h *frame.Header) *fault {
	ms, err := strconv.ParseInt(h.Value, 10, 64)
	if err != nil || ms < 0 {
		return invalidHeader(h.Name, h.Value, "a number of milliseconds")
	}
	if ttl := max(milliseconds(ms), core.TTLImmediate); h.Name == "expires" {
		m.ExpiresAt = ms
	} else if (ms > 0 || h.Name == "expiration") && (m.TTL == 0 || ttl < m.TTL) {
		m.TTL = ttl
	}
	return nil
}

// setDelay parses a header that gives a delivery delay or a scheduled delivery time. If a message has several such
// headers, the longest delay applies.
func (c *conn) setDelay(m *core.Message, h *frame.Header) *fault {
	ms, err := strconv.ParseInt(h.Value, 10, 64)
	if err == nil && (h.Name == "AMQ_SCHEDULED_TIME" || h.Name == "_AMQ_SCHED_DELIVERY") {
		ms = max(ms-c.server.broker.Now(), 0)
	}
	if err != nil || ms < 0 || milliseconds(ms) > settings.MaxDelay {
		return invalidHeader(h.Name, h.Value, "milliseconds, at most a year from now")
	}
	m.Delay = core.Exactly(max(m.Delay, milliseconds(ms)))
	return nil
}

// milliseconds converts ms to a duration. A value that would overflow is capped.
func milliseconds(ms int64) time.Duration {
	const limit = int64(1<<63-1) / int64(time.Millisecond)
	return time.Duration(min(ms, limit)) * time.Millisecond
}
