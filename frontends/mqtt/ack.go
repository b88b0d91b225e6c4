package mqtt

import (
	"slices"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// maxAckBatch is the maximum number of client acknowledgements that are collected for one commit.
const maxAckBatch = 64

// qos2Transition is a state change caused by a packet of the QoS 2 handshake. The broker must store the change before
// it continues the handshake.
type qos2Transition struct {
	kind byte // type of the packet received: PUBREC, PUBREL or PUBCOMP
	id   uint16
	// ticket is set only for a PUBREL. It is the position in the reply queue that is reserved for the broker's PUBCOMP.
	ticket   uint64
	delivery inFlight // PUBREC only: the delivery being acknowledged
}

// acknowledge handles PUBACK, PUBREC, PUBREL and PUBCOMP.
func (c *conn) acknowledge(pk *wire.Packet) error {
	a, err := wire.ParseAck(pk, c.version)
	if err != nil {
		return err
	}
	t := qos2Transition{kind: pk.Type, id: a.ID}
	action := ackNone
	c.Lock()
	if pk.Type == packets.Pubrel {
		t.ticket, action = c.pubrelLocked(a.ID)
	} else {
		t.delivery, action, err = c.outbound.acknowledge(pk.Type, a, c.server.broker.Now())
	}
	switch action {
	case ackResend:
		c.writePubrelLocked(a.ID, packets.CodeSuccess)
	case ackUnknownID:
		c.writePubrelLocked(a.ID, packets.ErrPacketIdentifierNotFound)
	case ackSettle, ackDone:
		c.inbound.postponeDelivery(c.outbound.size())
		c.WakeLocked()
	}
	c.Unlock()
	if s := t.delivery.source; s != nil && !wire.Failed(a.Reason) {
		s.consumer.Acknowledged()
	}
	receivedQoS2 := action == ackCommit && t.kind == packets.Pubrec
	if action == ackSettle || receivedQoS2 {
		c.Traffic().Settled(!wire.Failed(a.Reason), 1)
	}
	switch {
	case action == ackSettle:
		c.settleLater(t.delivery, a.Reason)
	case action == ackCommit && t.kind == packets.Pubrec && !t.delivery.persistent:
		c.settleQoS2([]qos2Transition{t})
	case action == ackCommit:
		if c.transitions = append(c.transitions, t); len(c.transitions) >= maxAckBatch {
			c.flushAcks()
		}
	}
	return err
}

// pubrelLocked handles a client's PUBREL, which frees the packet ID of a QoS 2 publish.
//
// The client may reuse the ID as soon as it gets PUBCOMP. For a persistent session, PUBCOMP therefore waits until the
// ID has been deleted from storage.
func (c *conn) pubrelLocked(id uint16) (uint64, ackAction) {
	if c.retrier.deferPubrelLocked(id) {
		return 0, ackNone
	}
	ticket, held := c.inbound.release(id)
	switch {
	case !held:
		c.inbound.complete(ticket, packets.ErrPacketIdentifierNotFound, nil)
	case c.session.persistent:
		return ticket, ackCommit
	default:
		c.inbound.complete(ticket, packets.CodeSuccess, nil)
	}
	c.flushRepliesLocked()
	return ticket, ackNone
}

func (c *conn) writePubrelLocked(id uint16, r packets.Code) {
	c.writeResponseLocked(wire.AppendAck(c.BufferLocked(), c.version, packets.Pubrel, id, r.Code))
}

func deletion(r core.Receipt) core.Settlement {
	return core.Settlement{Receipt: r, Action: core.SettleDelete}
}

// settleLater records that the client has acknowledged a message. The next flushAcks deletes the message.
//
// An MQTT 5 acknowledgement can carry a reason code that reports a failure. If the message came from a $queue/NAME
// subscription, such an acknowledgement acts as a NACK: the message is rejected instead of deleted.
func (c *conn) settleLater(d inFlight, reason byte) {
	s := d.source
	settlement := deletion(d.receipt)
	if wire.Failed(reason) && s.isNamedQueue() {
		settlement.Action = core.SettleReject
	} else if wire.Failed(reason) {
		c.Client.Discards().Add(discard.Rejected, s.queue, 1)
		settlement.Cause = discard.Rejected.String()
	} else {
		settlement.AllowDuplicate() // only QoS 1 ends here without a failure
	}
	if len(s.acked) == 0 {
		c.unsettled = append(c.unsettled, s)
	}
	s.acked = append(s.acked, settlement)
	// A rejection must return the rest of a FIFO group before a later acknowledgement can delete it.
	if len(s.acked) >= maxAckBatch || settlement.Action == core.SettleReject {
		c.flushAcks()
	}
}

// settleQoS2 handles a PUBREC for a delivery whose QoS 2 state is kept only in memory. With no state to store, the only
// work is to delete the message from its queue.
func (c *conn) settleQoS2(one []qos2Transition) {
	d := &one[0].delivery
	c.addCallbacks(1)
	const lazy = false // the client waits for PUBREL
	err := c.SettleAsync(d.source.queue, []core.Settlement{deletion(d.receipt)}, lazy, func(_ []error, err error) {
		c.transitionsCommitted(one, err)
	})
	if err != nil {
		c.transitionsCommitted(one, nil) // the queue was deleted, so the message is already gone
	}
}

// flushAcks passes the acknowledgements collected so far to the core. Collecting them lets packets that arrive together
// share a commit.
func (c *conn) flushAcks() {
	for i, s := range c.unsettled {
		c.Settle(s.queue, s.acked)
		s.acked = s.acked[:0]
		c.unsettled[i] = nil
	}
	c.storeTransitions(c.transitions)
	c.unsettled = c.unsettled[:0]
	c.transitions = nil
}

// storeTransitions stores QoS 2 state changes asynchronously. The caller must not reuse the batch.
func (c *conn) storeTransitions(batch []qos2Transition) {
	if len(batch) == 0 || c.commitTransitions(batch, true) == nil {
		return
	}
	// One of the messages to delete no longer exists, so the core refused the whole transaction. The client still
	// expects every QoS 2 handshake to finish.
	//
	// Retry with one transaction per acknowledgement. A transaction that is refused again is the one whose message is
	// gone. For that acknowledgement, store only the QoS 2 state and skip the deletion.
	for one := range slices.Chunk(batch, 1) {
		if c.commitTransitions(one, true) == nil {
			continue
		}
		if err := c.commitTransitions(one, false); err != nil {
			c.Close(coreError("store an acknowledgement", err))
			return
		}
	}
}

// commitTransitions submits QoS 2 state changes as one transaction. If the settle argument is true, the transaction
// also deletes the messages that the client acknowledged with PUBREC.
func (c *conn) commitTransitions(batch []qos2Transition, settle bool) error {
	tx := c.Client.Begin()
	for i := range batch { // ignore errors: a batch is far too small to exceed the transaction's limits
		switch t := &batch[i]; t.kind {
		case packets.Pubrec:
			_ = c.session.putReleased(tx, t.id, t.delivery.receipt.Ref.Seq)
			if settle {
				_ = tx.Settle(t.delivery.source.queue, deletion(t.delivery.receipt))
			}
		case packets.Pubrel:
			_ = tx.DropRecord(state.WithID(state.In(c.session.key), t.id))
		default:
			_ = tx.DropRecord(state.WithID(state.Out(c.session.key), t.id))
		}
	}
	c.addCallbacks(1)
	err := tx.CommitAsync(func(_ []core.Published, err error) { c.transitionsCommitted(batch, err) })
	if err != nil {
		c.addCallbacks(-1)
	}
	return err
}

// transitionsCommitted handles the result of committing a batch of QoS 2 state changes. It sends the PUBREL and PUBCOMP
// packets that were waiting for the commit.
func (c *conn) transitionsCommitted(batch []qos2Transition, err error) {
	c.Lock()
	defer c.Unlock()
	c.addCallbacksLocked(-1)
	if err != nil {
		c.closeLocked(coreError("store an acknowledgement", err))
		return
	}
	for i := range batch {
		switch t := &batch[i]; t.kind {
		case packets.Pubrec:
			c.outbound.committed(t.id)
			c.writePubrelLocked(t.id, packets.CodeSuccess)
		case packets.Pubrel:
			c.inbound.complete(t.ticket, packets.CodeSuccess, nil)
		default:
			c.outbound.committed(t.id)
		}
	}
	c.WakeLocked()
	c.flushRepliesLocked()
}
