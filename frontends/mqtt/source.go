package mqtt

import (
	"cmp"
	"math"
	"sync/atomic"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/wait"
)

// moveRetryDelay slows down retries after moveToSession fails.
const moveRetryDelay = 10 * time.Millisecond

// maxOversizedDelay limits how long a message waits after it was too large for a subscriber. Each attempt adds a second.
const maxOversizedDelay = time.Minute

type sourceKind uint8

const (
	sourceReliable sourceKind = iota // the session's queue for QoS 1 and 2
	sourceQoS0                       // the session's queue for QoS 0
	sourceShared                     // the queue of a $share or $queue subscription, which others may also consume
)

// source is the [push.Sink] that turns the messages of one queue into PUBLISH packets.
type source struct {
	conn     *conn
	consumer *push.Consumer
	queue    string
	kind     sourceKind
	unacked  int32             // unfinished deliveries; guarded by the connection's lock
	shared   *sharedSub        // nil unless kind is sourceShared
	acked    []core.Settlement // acknowledgements not yet passed to the core; only the reader goroutine uses it
	matches  matchCache
	// other consumes the session's other queue. It is nil if there is none, or if kind is sourceShared.
	other atomic.Pointer[push.Consumer]

	// Work that DeliverLocked leaves for AfterDeliver.
	finished []core.Settlement // messages that were sent with QoS 0, discarded or left to other consumers
	// abandoned lists QoS 2 messages that were sent before but have now been discarded instead of resent, for example
	// because they expired. The client may still consider their packet IDs to be in use, so the broker must send a
	// PUBREL for each ID.
	abandoned []qos2Transition
	moves     []core.Delivery // QoS 2 messages for moveToSession
}

// sharedSub is a client's $share or $queue subscription.
type sharedSub struct {
	sharedQueue
	// Guarded by the connection's lock.
	sub   state.Sub
	topic []byte // scratch buffer
}

// isNamedQueue reports whether the source is a $queue subscription.
func (s *source) isNamedQueue() bool { return s.kind == sourceShared && !s.shared.isGroup() }

// isPersistent reports whether the source is the stored queue of a persistent session.
func (s *source) isPersistent() bool { return s.kind == sourceReliable && s.conn.session.persistent }

// consume starts delivering the source's messages to the client.
func (c *conn) consume(s *source) {
	options := push.ConsumeOptions{Shared: s.kind == sourceShared, AtMostOnce: s.kind == sourceQoS0}
	if options.Shared {
		options.GroupFilter = s.shared.filter
		options.DeletesOnWrite = s.shared.sub.QoS == 0
	} else {
		options.Serialize = &c.replayer.delivering
	}
	s.conn = c
	s.consumer, _ = c.Consume(s.queue, options, s) // only a ranked consumer can fail
	if s.kind == sourceReliable {
		c.Lock()
		limit := c.outbound.limit
		c.Unlock()
		s.consumer.SetPrefetch(min(limit, cmp.Or(s.consumer.Prefetch(), limit)))
	}
	c.Lock()
	defer c.Unlock()
	switch s.kind {
	case sourceReliable:
		c.reliableQueue = s.queue
		c.order.addLocked(s)
	case sourceQoS0:
		c.qos0Queue = s.queue
		c.order.addLocked(s)
	case sourceShared:
		if c.shared == nil {
			c.shared = make(map[string]*source)
		}
		c.shared[s.shared.sub.Filter] = s
		s.chooseGroupDeliveryLocked()
	}
	s.consumer.StartLocked()
}

// chooseGroupDeliveryLocked decides how much of a FIFO group a shared subscription gets.
func (s *source) chooseGroupDeliveryLocked() {
	switch {
	case s.shared.sub.QoS == 0:
		s.consumer.DeliverGroupsLocked(core.GroupsInBatches)
	case s.conn.outbound.statedByClient:
		s.consumer.DeliverGroupsLocked(core.GroupsPrefetched)
	default:
		s.consumer.DeliverGroupsLocked(core.GroupsSingly)
	}
}

// stop ends a shared subscription. Its in-flight deliveries can still be acknowledged.
func (s *source) stop() {
	s.conn.Lock()
	defer s.conn.Unlock()
	delete(s.conn.shared, s.shared.sub.Filter)
	s.consumer.StopLocked()
}

// CreditLocked returns how many messages and how many bytes may be sent now. The client's Receive Maximum limits only
// QoS 1 and 2 messages. A shared subscription gets nothing while retained messages must go first.
func (s *source) CreditLocked() (int, int64) {
	if s.kind == sourceQoS0 {
		return push.MaxBatch, push.HighWater
	}
	if s.kind == sourceShared && s.conn.order.holdingLocked() {
		return 0, 0
	}
	prefetch := s.consumer.Prefetch() // a policy can change it at any time
	s.conn.outbound.allow(prefetch)
	credit := s.conn.outbound.credit(s.kind == sourceShared) - s.conn.inbound.postponed
	if prefetch > 0 {
		credit = min(credit, prefetch-int(s.unacked))
	}
	return credit, push.HighWater
}

// BeforeDeliver keeps a queued retained message from being sent if a publisher has since replaced or removed it. It
// also makes sure that the consumer of the session's other queue knows of the messages that precede the batch.
func (s *source) BeforeDeliver(batch []core.Delivery) {
	if s.kind != sourceShared {
		s.conn.replayer.expireStale(batch)
	}
	if other := s.other.Load(); other != nil {
		other.AwaitEarlier()
	}
}

// sentCounts counts the messages of one batch, so that the shared traffic counters are updated only once.
type sentCounts struct{ all, qos0 int }

// DeliverLocked writes messages from the batch to the client and returns how many it handled. It stops early if the
// client's Receive Maximum is reached, if the next message needs a packet ID that is still in use, or if sendOrder
// makes it wait.
func (s *source) DeliverLocked(batch []core.Delivery) (taken int) {
	c := s.conn
	b := c.BufferLocked()
	now := c.server.broker.Now()
	if c.outbound.len() == 0 {
		c.outbound.adaptive.restartIfIdle(now)
	}
	var sent sentCounts
	if s.kind == sourceShared {
		for taken < len(batch) && s.appendLocked(&b, &sent, &batch[taken], now) {
			taken++
		}
		c.order.wakeLocked(sourceQoS0) // it need not wait if these messages have reached the Receive Maximum
	} else {
		taken = c.order.takeLocked(s, batch, now, func(d *core.Delivery) bool {
			return s.appendLocked(&b, &sent, d, now)
		})
	}
	c.Traffic().Add(traffic.Delivered, sent.all)
	c.Traffic().Add(traffic.Acknowledged, sent.qos0)
	c.WriteLocked(b)
	return taken
}

// AfterDeliver deletes or moves the messages that DeliverLocked has finished with. DeliverLocked cannot do this itself,
// because the core must not be called under the connection's lock.
func (s *source) AfterDeliver([]core.Delivery) {
	if len(s.finished) > 0 {
		s.conn.Settle(s.queue, s.finished)
	}
	s.conn.storeTransitions(s.abandoned)
	if len(s.moves) > 0 {
		s.moveToSession()
	}
	clear(s.moves)
	s.finished = s.finished[:0]
	s.abandoned = nil
	s.moves = s.moves[:0]
}

// IdleLocked is called when the source's queue is empty. For the session's QoS 1 and 2 queue, it frees any slots of the
// client's Receive Maximum that are still reserved for messages from $share groups.
//
// moveToSession reserves a slot of the client's Receive Maximum for each message that it moves. Sending the message
// ends the reservation. An expired or purged message is never sent, so its slot must be freed here.
func (s *source) IdleLocked() {
	if s.kind != sourceShared {
		s.conn.order.idleLocked(s.kind)
	}
	if s.kind == sourceReliable {
		s.conn.outbound.unreserve(math.MaxInt)
		s.conn.WakeLocked()
	}
}

// Done closes the connection if the consumer failed.
func (s *source) Done(err error) {
	if err != nil {
		s.conn.Close(coreError("receive from the subscription's queue", err))
	}
}

// appendLocked does one of four things with a message:
//   - It appends the message to b as a PUBLISH packet, and counts it in sent.
//   - It discards the message.
//   - It rejects a message that only another consumer can receive.
//   - It saves the message in s.moves, for moveToSession to append to the session's own queue.
//
// It returns false if the message must wait because no packet ID is available.
func (s *source) appendLocked(b *[]byte, sent *sentCounts, d *core.Delivery, now int64) bool {
	c := s.conn
	var p outgoing
	c.encoder.convert(&p, d, s, now)
	if c.Trust != message.Foreign {
		p.labelForBridge(d, c.Trust, now)
	}
	s.applySubscriptionsLocked(&p, d)
	send := s.admit(d)
	if send && s.needsOtherConsumer(&p) {
		s.rejectOversizedLocked(d)
		return true
	}

	if s.kind == sourceReliable && c.outbound.isInherited(d.Seq) {
		p.QoS = 2
	}
	if p.QoS == 2 && s.kind == sourceShared && c.session.persistent {
		c.outbound.reserve()
		s.moves = append(s.moves, *d)
		return true
	}
	if p.QoS == 2 && s.kind == sourceReliable && p.filter != "" && c.order.postponeLocked(d) {
		s.moves = append(s.moves, *d)
		return true
	}

	if p.QoS == 2 && c.bridge {
		c.outbound.shrink(bridgeWindow)
	}
	flow := inFlight{source: s, receipt: d.Receipt, sentAt: now, qos: p.QoS, persistent: s.isPersistent()}
	// If this QoS 2 message was sent before, the client may still consider the packet ID to be in use. Only a PUBREL
	// frees the ID, so a PUBREL is needed even if the message is discarded below.
	needsPubrel := p.QoS == 2 && d.Redelivered && flow.persistent
	needsAck := send && p.QoS > 0
	if needsAck || needsPubrel {
		p.ID = c.outbound.assignID(d.Seq, s.kind == sourceShared)
		p.Dup = d.Redelivered
		if p.ID == 0 {
			return false
		}
	}
	if s.kind == sourceReliable {
		c.outbound.dequeued(d.Seq, p.moved)
	}

	reason := discard.Denied // why the message is not sent, if it is not
	if send {
		reason, send = s.encodeLocked(b, sent, &p, d, now)
	}
	switch {
	case send && p.QoS > 0:
		c.outbound.add(p.ID, flow)
	case needsPubrel:
		flow.state = stateReceived
		c.outbound.add(p.ID, flow)
		s.abandoned = append(s.abandoned, qos2Transition{kind: packets.Pubrec, id: p.ID, delivery: flow})
	case d.Deleted():
	case send:
		s.finished = append(s.finished, deletion(d.Receipt))
	default:
		s.finished = append(s.finished, core.Settlement{Receipt: d.Receipt, Cause: reason.String()})
	}
	return true
}

// rejectOversizedLocked rejects a message that exceeds the client's maximum packet size, so that another consumer can
// receive it after a delay.
func (s *source) rejectOversizedLocked(d *core.Delivery) {
	c := s.conn
	c.server.oversized.Warn(c.Socket.RemoteAddr(),
		"client", c.session.id, "queue", s.queue, "maximum_packet_size", c.encoder.maxPacket)
	delay := min(time.Duration(max(d.Receipt.Receives, 1))*time.Second, maxOversizedDelay)
	s.finished = append(s.finished, core.Settlement{
		Receipt: d.Receipt,
		Action:  core.SettleReject,
		Delay:   delay,
		Cause:   "the message exceeds an MQTT subscriber's maximum packet size",
	})
}

// encodeLocked appends p, the packet for d, to b and counts it in sent. If the message has expired or is too large, it
// counts a discard instead, and returns its reason and false.
func (s *source) encodeLocked(
	b *[]byte, sent *sentCounts, p *outgoing, d *core.Delivery, now int64,
) (reason discard.Reason, ok bool) {
	c := s.conn
	expired := d.ExpiresAt > 0 && d.ExpiresAt <= now
	exempt := d.Immediate() && !d.Redelivered // a time to live of zero allows one delivery
	if expired && !exempt {
		c.Client.Discards().Add(discard.Expired, s.queue, 1)
		return discard.Expired, false
	}
	var fits bool
	*b, fits = c.encoder.appendPublish(*b, &p.Outgoing)
	if !fits {
		c.server.dropped.Add(1)
		c.Client.Discards().Add(discard.TooLarge, s.queue, 1)
		return discard.TooLarge, false
	}
	*b = c.AppendBodyLocked(*b, p.Payload)
	sent.all++
	if p.QoS == 0 {
		sent.qos0++
	}
	return 0, true
}

// needsOtherConsumer reports whether p exceeds the client's maximum packet size, but another consumer of the queue may
// accept it. The client's limit must then not discard the message.
func (s *source) needsOtherConsumer(p *outgoing) bool {
	c := s.conn
	if s.kind != sourceShared || c.encoder.maxPacket == 0 {
		return false
	}
	size := uint32(p.Len(c.version))
	return size > c.encoder.maxPacket &&
		(s.isNamedQueue() || c.server.sessions.groups.accepts(s.queue, c.session.key, size))
}

// applySubscriptionsLocked sets the QoS, RETAIN flag and subscription identifiers of packet p. The values come from the
// client's subscriptions that match the message.
func (s *source) applySubscriptionsLocked(p *outgoing, d *core.Delivery) {
	if s.kind == sourceShared {
		p.Retain = false
		p.QoS = min(p.QoS, p.apply(&s.shared.sub))
		return
	}
	p.QoS = min(p.QoS, s.applyMatchingLocked(p, d))
	if s.kind == sourceQoS0 {
		p.QoS = 0
	}
}

// applyMatchingLocked applies the subscriptions that match a message from the session's own queues to p, and returns
// the highest QoS that they allow.
func (s *source) applyMatchingLocked(p *outgoing, d *core.Delivery) (maxQoS byte) {
	c := s.conn
	// Retained messages, and messages moved from a $share group, are queued for one particular subscription, named by
	// p.filter. Apply only that subscription's options.
	if p.filter != "" {
		if group := c.shared[p.filter]; group != nil {
			return p.apply(&group.shared.sub)
		}
		if sub := c.subs.find(p.filter); sub != nil {
			return p.apply(sub)
		}
		if p.moved {
			return p.QoS
		}
		return c.subs.leftoverQoS()
	}

	subs := c.subs.match(p.Topic, &s.matches)
	if len(subs) == 0 {
		return c.subs.leftoverQoS()
	}
	// Deliver a QoS 1 or 2 message with at least QoS 1, even if the client changed its subscription to QoS 0 after
	// the message was queued.
	granted := byte(1)
	for _, sub := range subs {
		if !c.session.skipsOwn(sub, &d.Stored) {
			granted = max(granted, p.apply(sub))
		}
	}
	return granted
}

// admit reports whether the ACL and mqtt.deny_subscribe allow a delivery.
//
// The frontend makes this check itself, because it needs to see the denied messages. If a denied QoS 2 message was sent
// earlier, the frontend may still have to send a PUBREL so that the client frees the packet ID. The option
// push.ConsumeOptions.DiscardDenied would delete such a message without telling the frontend.
func (s *source) admit(d *core.Delivery) bool {
	if s.isNamedQueue() {
		return true // a $queue subscription is governed by the ACL's queue rules, not its topic rules
	}
	if config := s.conn.server.config; len(config.DenySubscribe) > 0 && config.denies(string(d.Topic)) {
		s.conn.server.dropped.Add(1)
		s.conn.Client.Discards().Add(discard.Denied, s.queue, 1)
		return false
	}
	// A $share subscription needs no ACL check here. Its consumer has the option push.ConsumeOptions.GroupFilter, which
	// already leaves out messages whose topic the client may not read.
	return s.kind == sourceShared || s.conn.Client.AdmitDelivery(d)
}

// moveToSession transfers QoS 2 messages from a $share group's queue to this client's persistent queue.
//
// QoS 2 promises exactly one delivery. A message left in the group's queue would go to another member if this client
// disconnected before acknowledging it.
//
// A retained message that is in the session's queue already moves to the end of it; see sendOrder.postponeLocked.
func (s *source) moveToSession() {
	c := s.conn
	var marker []core.Attribute
	reserved := 0
	if s.kind == sourceShared {
		c.Lock()
		marker = append(marker, property(propShared, []byte(s.shared.sub.Filter)))
		reserved = len(s.moves)
		c.Unlock()
	}
	err := transact(c.Context(), c.Client, func(tx *core.Tx) error {
		for i := range s.moves {
			d := &s.moves[i]
			m := copyMessage(&d.Stored, string(d.Topic), marker...)
			if err := tx.Settle(s.queue, deletion(d.Receipt)); err != nil {
				return err
			}
			if err := tx.Publish(state.Queue(c.session.key), m); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		c.Lock()
		c.outbound.unreserve(reserved)
		c.Unlock()
		logError(c.server.log, "moving messages to a session failed", err)
		wait.For(c.Context().Done(), moveRetryDelay)
		s.consumer.Release(s.moves)
	}
}
