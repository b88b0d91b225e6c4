package mqtt

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// maxQoS0Batch is the maximum number of QoS 0 messages that are published in one pass.
const maxQoS0Batch = 64

var errReservedTopic = fmt.Errorf("%w: the name is reserved", core.ErrInvalidTopic)

// reservedTopic reports whether clients are forbidden to publish to a topic. The reserved topics are those whose first
// level is $share, $queue or $SYS. The one exception is $SYS/broker/connection/+/state, on which Mosquitto bridges
// report their connection state. A PUBLISH to $queue/NAME does not reach a topic; see conn.targetQueue.
func reservedTopic(topic string) bool {
	first, _, _ := strings.Cut(topic, "/")
	if first == "$SYS" {
		return !match.Matches("$SYS/broker/connection/+/state", topic)
	}
	return first == "$share" || first == "$queue"
}

// publish handles a PUBLISH without waiting for its commit.
func (c *conn) publish(pk *wire.Packet) error {
	var p wire.Publish
	if err := wire.ParsePublish(pk, c.version, &p); err != nil {
		return err
	}
	before := c.decoder.memory
	topic, err := c.decoder.topic(&p)
	c.Account.Add(c.decoder.memory - before)
	if err != nil {
		return err
	}
	c.Traffic().Add(traffic.Received, 1)
	c.server.sessions.recovered.beforePublish(c.session, topic)
	if batchable(topic, &p) {
		return c.batchQoS0(topic, &p)
	}
	if err := c.flushQoS0(); err != nil {
		return err
	}
	queue := c.targetQueue(topic)
	p.Retain = p.Retain && queue == "" // a queue has no retained message
	label := ""
	if c.Trust != message.Foreign {
		label = p.CutLabel()
	}
	m := c.decoder.message(topic, &p)
	if queue != "" {
		c.addressToQueue(queue, &m.Messages[0])
	}
	var invalid error // why the message is refused
	if label != "" {
		invalid = c.applyLabel(label, queue, &m)
	}
	request := publishRequest{queue: queue, qos: p.QoS, id: p.ID}
	switch {
	case invalid != nil && !errors.Is(invalid, core.ErrRejected):
		c.Traffic().Add(traffic.Refused, 1)
		return invalid
	case invalid != nil && p.QoS == 0:
		c.dropQoS0(topic, invalid)
		return nil
	case p.QoS == 0 && p.Retain && c.version != wire.V5:
		return c.retainQoS0(&m)
	case p.QoS == 0:
		return c.publishQoS0(queue, &m)
	case p.QoS == 2:
		c.flushPubrel(p.ID)
	}
	c.Lock()
	c.outbound.adaptive.published()
	if deferred, err := c.retrier.deferLocked(request, &m, p.Dup); deferred {
		c.Unlock()
		return err
	}
	ticket, fresh, err := c.beginPublishLocked(request)
	c.Unlock()
	if !fresh {
		return err
	}
	if err = invalid; err == nil {
		err = c.publishReliable(ticket, request, &m)
	}
	if err == nil {
		return nil
	}
	c.addCallbacks(-1)
	if c.version != wire.V5 && lacksRoom(err) {
		return c.startRetrying(ticket, request, &m, err)
	}
	return c.refusePublish(ticket, request, topic, queueError(err))
}

// publishRequest holds what a PUBLISH has besides its message.
type publishRequest struct {
	queue   string // empty if the message goes to its topic
	qos     byte
	id      uint16
	counted bool // an earlier attempt has counted toward the user's publish rate
}

// target returns the destination of the request's message m.
func (r *publishRequest) target(m *core.TopicPublish) core.Target {
	if r.queue != "" {
		return core.Target{Queue: r.queue}
	}
	return core.Target{Topic: m.Topic}
}

// noteRefusal records that an attempt has failed with err.
func (r *publishRequest) noteRefusal(err error) {
	r.counted = r.counted || !errors.Is(err, quota.ErrRate)
}

// beginPublishLocked reserves the position of the response to a QoS 1 or 2 publish, and counts its callback. If fresh
// is false, it has done neither, and the message must not be published.
func (c *conn) beginPublishLocked(r publishRequest) (ticket uint64, fresh bool, err error) {
	ticket, duplicate, err := c.inbound.begin(r.qos, r.id)
	switch {
	case duplicate:
		c.Client.CountDuplicates(1)
	case err != nil:
		c.Traffic().Add(traffic.Refused, 1)
	default:
		c.addCallbacksLocked(1)
		return ticket, true, nil
	}
	c.flushRepliesLocked()
	return 0, false, err
}

// flushPubrel prepares for a QoS 2 publish. If the client is reusing a packet ID that it has just released with PUBREL,
// the deletion of the ID's old record must be submitted before the new record.
func (c *conn) flushPubrel(id uint16) {
	releasesID := func(t qos2Transition) bool { return t.kind == packets.Pubrel && t.id == id }
	if slices.ContainsFunc(c.transitions, releasesID) {
		c.flushAcks()
	}
}

// retainQoS0 publishes an MQTT 3 client's retained QoS 0 message. If an older retained message for the topic is waiting
// for room, this one follows it. The older value would otherwise replace the newer one.
func (c *conn) retainQoS0(m *core.TopicPublish) error {
	c.Lock()
	deferred, err := c.retrier.deferLocked(publishRequest{}, m, false)
	c.Unlock()
	if deferred {
		return err
	}
	return c.publishQoS0("", m)
}

// publishQoS0 publishes a message without acknowledging it. Most failures drop the message but keep the connection.
func (c *conn) publishQoS0(queue string, m *core.TopicPublish) error {
	if queue != "" {
		return c.sendQoS0(queue, m)
	}
	if reservedTopic(m.Topic) {
		if c.version != wire.V5 {
			c.Traffic().Add(traffic.Refused, 1)
			return wire.Errorf(packets.ErrTopicNameInvalid, "%v", errReservedTopic)
		}
		c.dropQoS0(m.Topic, errReservedTopic)
		return nil
	}
	return c.Client.PublishTopicEach(*m, func(err error) error {
		c.dropQoS0(m.Topic, err)
		if r := reasonOf(err); unavailable(r) || r == packets.ErrTopicNameInvalid {
			return coreError("publish", err)
		}
		return nil
	})
}

// dropQoS0 counts a refused QoS 0 message, and logs the reason, which the client cannot be told.
func (c *conn) dropQoS0(topic string, reason error) {
	if c.Activity().Observed() {
		e := activity.Event{Kind: activity.Refused, Topic: topic, Detail: "QoS 0", Reason: reason.Error()}
		c.Activity().Report(e)
	}
	if r := reasonOf(reason); !unavailable(r) && r != packets.ErrNotAuthorized { // denials are in the audit log
		c.server.drops.Warn(c.Socket.RemoteAddr(), "client", c.decoder.clientID, "reason", reason)
	}
	c.server.dropped.Add(1)
	c.Traffic().Add(traffic.Refused, 1)
	c.Client.Discards().Add(discard.Refused, topic, 1)
}

// batchable reports whether p is a QoS 0 message that differs from others only in its topic and payload.
func batchable(topic string, p *wire.Publish) bool {
	hasProperties := p.Format || p.HasExpiry || p.Zeros != 0 || p.Users != 0 || p.Correlation != nil ||
		len(p.ResponseTopic)+len(p.ContentType) > 0
	return p.QoS == 0 && !p.Retain && !hasProperties && !strings.HasPrefix(topic, "$")
}

// qos0Batch holds consecutive batchable messages.
type qos0Batch struct {
	messages  []core.Message      // has the capacity maxQoS0Batch, and so never moves
	publishes []core.TopicPublish // divides messages into runs with the same topic
}

// batchQoS0 collects consecutive batchable messages, which flushQoS0 publishes in one pass.
func (c *conn) batchQoS0(topic string, p *wire.Publish) error {
	if c.qos0 != nil && len(c.qos0.messages) == maxQoS0Batch {
		if err := c.flushQoS0(); err != nil {
			return err
		}
	}
	b := c.qos0
	if b == nil {
		b, _ = c.server.qos0Batches.Get().(*qos0Batch)
		if b == nil {
			b = &qos0Batch{messages: make([]core.Message, 0, maxQoS0Batch)}
		}
		first := c.decoder.message(topic, p)
		b.messages = append(b.messages, first.Messages[0])
		first.Messages = b.messages
		b.publishes = append(b.publishes, first)
		c.qos0 = b
		return nil
	}
	run := &b.publishes[len(b.publishes)-1]
	if run.Topic != topic {
		b.publishes = append(b.publishes, *run)
		run = &b.publishes[len(b.publishes)-1]
		run.Topic = topic
		run.Messages = nil
	}
	m := b.messages[0]
	m.Body = p.Payload
	b.messages = append(b.messages, m)
	run.Messages = b.messages[len(b.messages)-len(run.Messages)-1:]
	return nil
}

// flushQoS0 publishes the messages that batchQoS0 has collected. Call it before handling any other packet, and before
// the read buffer is reused.
func (c *conn) flushQoS0() (err error) {
	b := c.qos0
	if b == nil {
		return nil
	}
	for i := c.Client.TryPublishTopics(b.publishes); i < len(b.publishes) && err == nil; i++ {
		err = c.publishQoS0("", &b.publishes[i])
	}
	clear(b.messages)
	clear(b.publishes)
	b.messages = b.messages[:0]
	b.publishes = b.publishes[:0]
	c.qos0 = nil
	c.server.qos0Batches.Put(b)
	return err
}

// publishReliable starts a QoS 1 or 2 publish. After a nil return, conn.finishPublish is called later with the result.
//
// The ticket is the position reserved for the PUBACK or PUBREC in the connection's reply queue.
func (c *conn) publishReliable(ticket uint64, r publishRequest, m *core.TopicPublish) error {
	qos := r.qos
	id := r.id
	if r.queue == "" && reservedTopic(m.Topic) {
		return errReservedTopic
	}
	faults := c.Client.SendFaults(r.target(m))
	if c.version == wire.V5 { // MQTT 3 cannot report a refusal
		if err := faults.Refuse(); err != nil {
			return err
		}
	}
	switch {
	case r.counted || c.storesID(qos):
		return c.commitPublish(ticket, r, m, faults)
	case r.queue == "":
		return c.Client.PublishTopicAsync(*m, func(results []core.TopicResult, err error) {
			c.published(ticket, qos, id, results, faults.LoseResponse(err))
		})
	case c.version != wire.V5 && !c.Client.RefusesAtOnce(r.queue):
		// A publish can only wait for room if its refusal is known before the next one starts. Unlike PublishAsync, a
		// transaction waits until the other shard has accepted it.
		return c.commitPublish(ticket, r, m, faults)
	}
	return c.Client.PublishAsync(r.queue, m.Messages, func(out []core.Published, err error) {
		c.published(ticket, qos, id, nil, faults.LoseResponse(err, out...))
	})
}

// storesID reports whether the packet ID of a publish is stored with its message. If the client resends the PUBLISH, the
// broker can then recognize the duplicate, even after a crash.
func (c *conn) storesID(qos byte) bool { return qos == 2 && c.session.persistent }

// commitPublish is like publishReliable, but uses a transaction.
func (c *conn) commitPublish(ticket uint64, r publishRequest, m *core.TopicPublish, faults *core.SendFaults) (err error) {
	qos := r.qos
	id := r.id
	tx := c.Client.Begin()
	if r.counted {
		tx.SkipRateLimit()
	}
	if r.queue != "" {
		err = tx.Publish(r.queue, m.Messages[0])
	} else {
		err = tx.PublishTopic(*m)
	}
	if err == nil && c.storesID(qos) {
		err = tx.PutRecord(state.WithID(state.In(c.session.key), id), nil)
	}
	if err != nil {
		return err
	}
	return tx.CommitAsync(func(out []core.Published, err error) {
		c.published(ticket, qos, id, tx.Topics(), faults.LoseResponse(err, out...))
	})
}

// published is called with the result of committing a client's QoS 1 or 2 message.
func (c *conn) published(ticket uint64, qos byte, id uint16, results []core.TopicResult, err error) {
	err = queueError(err)
	switch r := reasonOf(err); {
	case c.version == wire.V5 && r != packets.ErrUnspecifiedError && !unavailable(r):
		// Another shard refuses a message through this callback. An MQTT 5 client gets the same response as from this
		// shard, and stays connected.
		c.finishPublish(ticket, r, c.refusal(qos, id, err), nil)
	case err == nil && len(results) > 0 && results[0].TooLarge > 0 && c.version == wire.V5:
		// The message was too large for some of its queues. Report this to an MQTT 5 publisher. MQTT 3 cannot report a
		// partial failure, so an MQTT 3 publisher gets a normal acknowledgement. Without an acknowledgement, that
		// publisher would resend the message forever.
		tooLarge := fmt.Errorf("%w: it exceeds the max_message_size of a subscribed queue", core.ErrTooLarge)
		raw := c.refusal(qos, id, tooLarge)
		if !c.storesID(qos) {
			c.finishPublish(ticket, packets.ErrQuotaExceeded, raw, nil)
			return
		}
		// Delete the stored packet ID before reporting the failure, because the client may reuse the ID as soon as it
		// gets the PUBREC. The deletion needs its own goroutine, because a commit callback like this one must not
		// block.
		name := state.WithID(state.In(c.session.key), id)
		go func() {
			c.finishPublish(ticket, packets.ErrQuotaExceeded, raw, dropRecords(c.Context(), c.Client, name))
		}()
	case len(results) > 0 && results[0].Matched == 0:
		c.finishPublish(ticket, packets.CodeNoMatchingSubscribers, nil, err)
	default:
		c.finishPublish(ticket, packets.CodeSuccess, nil, err)
	}
}

// finishPublish sends the PUBACK or PUBREC, which is raw unless that is nil. If the commit failed, it closes the
// connection instead.
func (c *conn) finishPublish(ticket uint64, reason packets.Code, raw []byte, err error) {
	c.Lock()
	defer c.Unlock()
	c.addCallbacksLocked(-1)
	if err != nil {
		c.Traffic().Add(traffic.Refused, 1)
		c.closeLocked(coreError("store the message", err))
		return
	}
	if wire.Failed(reason.Code) {
		c.Traffic().Add(traffic.Refused, 1)
		c.ReportError(reason)
	}
	c.inbound.complete(ticket, reason, raw)
	c.flushRepliesLocked()
}

// refusal returns the MQTT 5 response to a refused PUBLISH, or nil if the reason code says all that the client may know.
func (c *conn) refusal(qos byte, id uint16, err error) []byte {
	if errors.Is(err, core.ErrTooLarge) {
		c.LogTooLarge(err)
	} else if !explained(err) {
		return nil
	}
	return c.encoder.failure(responseType(qos), id, wire.Errorf(reasonOf(err), "%v", err))
}

// refusePublish tells the client that its PUBLISH was refused and had no effect.
//
// MQTT 3 has no negative acknowledgement, so the broker closes an MQTT 3 connection instead. However, if the reason for
// the refusal is an ACL denial, the broker drops the message and keeps the connection open. For an MQTT 3 publish
// that lacks room, see retrier.
func (c *conn) refusePublish(ticket uint64, r publishRequest, topic string, err error) error {
	c.Traffic().Add(traffic.Refused, 1)
	fault := wire.Errorf(reasonOf(err), "%v", err)
	var raw []byte
	switch {
	case unavailable(fault.Reason):
		return coreError("publish", err)
	case fault.Reason == packets.ErrNotAuthorized:
		// The ACL denied the message. Acknowledge it to an MQTT 3 client anyway, as Mosquitto does. Otherwise, the
		// client would resend the message forever.
		if c.version != wire.V5 {
			c.Client.Discards().Add(discard.Refused, topic, 1)
		}
	case c.version != wire.V5:
		return fault // MQTT 3 cannot send the error to the client, so it is only logged
	default:
		if raw = c.refusal(r.qos, r.id, err); raw == nil && fault.Reason == packets.ErrUnspecifiedError {
			c.server.push.LogError("publish failed", err)
		}
	}
	c.Activity().Refuse(err)
	c.Lock()
	defer c.Unlock()
	if c.version == wire.V5 {
		c.Traffic().Add(traffic.Errors, 1)
	}
	c.inbound.complete(ticket, fault.Reason, raw)
	c.flushRepliesLocked()
	return nil
}
