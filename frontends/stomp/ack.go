package stomp

import (
	"cmp"
	"encoding/hex"
	"math"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// ackID is the ID that a client sends in ACK or NACK to identify a delivery. It has three parts: the start of the
// connection's session ID, the subscription's number and the delivery's sequence number.
//
// The session part ensures that an ID from an earlier connection matches no message. The ID's text form avoids colons,
// which would need escaping in a header.
type ackID struct {
	session     string // the first sessionBytes bytes of the connection's session ID
	number, seq uint64
}

// sessionBytes is how many leading bytes of the session ID an [ackID] includes.
const sessionBytes = 8

func (s *subscription) appendAckID(b []byte, seq uint64) []byte {
	b = append(b, s.conn.session[:sessionBytes]...)
	b = strconv.AppendUint(append(b, '-'), s.number, 10)
	return strconv.AppendUint(append(b, '-'), seq, 10)
}

// parseAckID parses the output of appendAckID.
func parseAckID(text string) (id ackID, ok bool) {
	session, rest, _ := strings.Cut(text, "-")
	number, seq, _ := strings.Cut(rest, "-")
	id.session = session
	var err, err2 error
	id.number, err = strconv.ParseUint(number, 10, 64)
	id.seq, err2 = strconv.ParseUint(seq, 10, 64)
	return id, len(session) == sessionBytes && err == nil && err2 == nil
}

// parseMessageID parses the UUID in a message-id header.
func parseMessageID(text string) (id core.MessageID, ok bool) {
	if len(text) != 36 {
		return id, false
	}
	var digits [32]byte
	_, err := hex.Decode(id[:], append(digits[:0], text[:8]+text[9:13]+text[14:18]+text[19:23]+text[24:36]...))
	return id, err == nil
}

// findDelivery finds the delivery that a STOMP 1.0 or 1.1 client is acknowledging. Such a client sends only the message
// ID and, optionally, a subscription ID.
//
// If several deliveries match, findDelivery chooses the oldest that still awaits an ACK or NACK. If none matches, it
// returns the zero ackID.
func (c *conn) findDelivery(id core.MessageID, subscriptionID string) (found ackID) {
	c.Lock()
	defer c.Unlock()
	if c.subCount == 1 {
		// If the connection has had only one subscription, ignore the frame's subscription header, as RabbitMQ does.
		// Some clients send a wrong value in it.
		subscriptionID = ""
	}

	// The delivery with the lowest rank wins. Open deliveries rank in the order in which they were written, all others last.
	best := int64(math.MaxInt64)
	for _, s := range c.byNumber {
		if subscriptionID != "" && s.id != "" && s.id != subscriptionID {
			continue
		}
		if s.mode == ackAuto {
			// In ack:auto mode, an ACK is unnecessary. Tolerate it if it can only be meant for this subscription, and
			// treat it as referring to the subscription's latest delivery.
			unambiguous := subscriptionID != "" || len(c.byNumber) == 1
			if s.lastSeq > 0 && unambiguous {
				found = cmp.Or(found, ackID{c.session[:sessionBytes], s.number, s.lastSeq})
			}
			continue
		}
		s.unacked.each(func(d *delivery) bool {
			if d.id != id {
				return true
			}
			rank := d.end
			if d.state != deliveryOpen {
				rank = math.MaxInt64
			}
			if rank <= best {
				best = rank
				found = ackID{c.session[:sessionBytes], s.number, d.seq}
			}
			return d.state != deliveryOpen // stop at the subscription's oldest open delivery
		})
	}
	return found
}

// deliveryOf returns the ID of the delivery that an ACK or NACK refers to.
func (c *conn) deliveryOf(f *frame.Frame) (delivery ackID, bad *fault) {
	name := "message-id"
	if c.version == frame.V12 {
		name = "id"
	}
	value, exists := f.Lookup(name)
	if !exists {
		return delivery, missingHeader(f.Command, name)
	}
	var ok bool
	if c.version == frame.V12 {
		delivery, ok = parseAckID(value)
	} else if id, valid := parseMessageID(value); valid {
		return c.findDelivery(id, f.Get("subscription")), nil
	}
	if !ok {
		wants := "the 'message-id' header of a MESSAGE"
		if c.version == frame.V12 {
			wants = "the 'ack' header of a MESSAGE"
		}
		return delivery, fail("Message not found", "'%s' of %s is '%.200s', but must be %s.",
			name, f.Command, value, wants)
	}
	return delivery, nil
}

// acknowledge handles ACK and NACK.
func (c *conn) acknowledge(f *frame.Frame) *fault {
	id, bad := c.deliveryOf(f)
	if bad != nil {
		return bad
	}
	action := core.SettleDelete
	if f.Command == frame.Nack {
		if action, bad = c.nackAction(f); bad != nil {
			return bad
		}
	}
	txName := f.Get("transaction")
	if id.session != c.session[:sessionBytes] {
		return c.acknowledgeStale(f, txName)
	}

	c.Lock()
	var tx *transaction
	if txName != "" {
		tx = c.txs[txName]
		if tx == nil {
			c.Unlock()
			return noTransaction(txName)
		}
	}
	s := c.byNumber[id.number] // nil if the subscription has ended
	unknownSubscription := id.number == 0 || id.number > c.subCount
	unknownSeq := s != nil && (id.seq == 0 || id.seq > s.lastSeq)
	if unknownSubscription || unknownSeq {
		c.Unlock()
		return fail("Message not found", "%s names a message that was never delivered on this connection.", f.Command)
	}

	if tx != nil {
		bad = tx.reserveLocked(s, id.seq, action)
		if bad == nil {
			// The acknowledgement frees prefetch capacity, so more messages may be delivered. Queue the RECEIPT before
			// unlocking, so that the client gets it before those messages.
			c.sendReceiptLocked(f)
		}
		c.Unlock()
		return bad
	}

	batch, settled := s.takeLocked(id.seq, action)
	if len(batch) == 0 {
		c.Unlock()
		c.sendReceipt(f) // nothing to settle: the message is already acknowledged, or the mode is ack:auto
		return nil
	}
	replyNumber := c.reserveReplyLocked(reply{receipt: f.Get("receipt")})
	c.pruneLocked()
	c.Unlock()

	c.Traffic().Settled(action == core.SettleDelete, len(batch))
	unconfirmed := f.Get("receipt") == "" // a RECEIPT would promise that the messages never come again
	for i := 0; unconfirmed && i < len(batch); i++ {
		batch[i].AllowDuplicate()
	}
	c.settleFor(replyNumber, s.Queue, batch, unconfirmed, settled)
	return nil
}

// acknowledgeStale handles an ACK or NACK for a message that was delivered on an earlier connection and has since been
// requeued. It also handles a repeated ACK in STOMP 1.0 and 1.1. Those versions send only the message ID, so the broker
// cannot tell the two cases apart.
//
// Outside a transaction, the frame is ignored. An ERROR would cause a loop: it would close the connection, the client
// would reconnect, and the client's next ACKs would again refer to an earlier connection.
//
// Inside a transaction, the frame is an error, because COMMIT must apply every operation or none.
func (c *conn) acknowledgeStale(f *frame.Frame, transaction string) *fault {
	if transaction != "" {
		return fail("Message not found", "%s in a transaction refers to a message delivered on another connection.",
			f.Command)
	}
	c.sendReceipt(f)
	return nil
}

// nackAction returns what a NACK asks the broker to do with the message.
func (c *conn) nackAction(f *frame.Frame) (core.SettleAction, *fault) {
	switch v, ok := f.Lookup("requeue"); {
	case !ok && c.server.config.Nack == "dead-letter":
		return core.SettlePoison, nil // the client has not asked to discard the message
	case !ok, isTrue(v):
		return core.SettleReject, nil
	case isFalse(v):
		return core.SettleDeadLetter, nil
	default:
		return 0, invalidHeader("requeue", v, "true or false")
	}
}

// coveredLocked calls visit for each unacknowledged delivery that an ACK of delivery number seq applies to:
//   - With ack:client-individual, only that delivery.
//   - With ack:client, that delivery and all earlier ones.
//
// It does nothing if s is nil.
func (s *subscription) coveredLocked(seq uint64, visit func(d *delivery)) {
	if s == nil || s.mode == ackAuto {
		return
	}
	if s.mode == ackIndividual {
		if d := s.unacked.find(seq); d != nil && d.state == deliveryOpen {
			visit(d)
		}
		return
	}
	s.unacked.each(func(d *delivery) bool {
		if d.seq > seq {
			return false
		}
		if d.state == deliveryOpen {
			visit(d)
		}
		return true
	})
}

// takeLocked removes from s.unacked the deliveries covered by an ACK or NACK.
//
// The caller must pass the returned batch of settlements to the core. Once the core has applied the batch, the caller
// must call the returned function, settled.
func (s *subscription) takeLocked(seq uint64, action core.SettleAction) (batch []core.Settlement, settled func()) {
	settled = func() {}
	if s == nil {
		return nil, settled
	}
	used := s.usedMessages
	bytes := s.usedBytes
	s.coveredLocked(seq, func(d *delivery) {
		batch = append(batch, d.settlement(action))
		s.settleLocked(d)
	})
	switch {
	case len(batch) == 0:
		return nil, settled
	case action != core.SettleDelete:
		settled = s.withholdCreditLocked(used-s.usedMessages, bytes-s.usedBytes)
	}
	s.unacked.compact()
	if action == core.SettleDelete {
		s.consumer.Acknowledged()
	}
	s.consumer.WakeLocked()
	return batch, settled
}

// withholdCreditLocked keeps newer messages from overtaking NACKed ones.
//
// Requeuing a NACKed message takes time. If the NACK freed prefetch capacity at once, a newer message would be sent
// before the redelivery. The NACKed messages therefore keep counting against the prefetch limits. Call the returned
// function once they are back in the queue.
func (s *subscription) withholdCreditLocked(messages int, bytes int64) (free func()) {
	s.usedMessages += messages
	s.usedBytes += bytes
	return func() {
		s.conn.Lock()
		defer s.conn.Unlock()
		s.usedMessages -= messages
		s.usedBytes -= bytes
		s.consumer.WakeLocked()
	}
}

// settleFor passes the messages of one ACK or NACK frame to the core, to be deleted, rejected or dead-lettered.
// Messages that were purged or have expired since their delivery are ignored. Any other refusal closes the connection,
// which requeues the message.
//
// When the core has finished, settleFor calls the settled callback and completes the frame's reply. It does both even
// if the core failed. The argument n is the reply's position in the reply queue. For lazy, see push.Conn.SettleAsync.
func (c *conn) settleFor(n uint64, queue string, batch []core.Settlement, lazy bool, settled func()) {
	done := func(errs []error, err error) {
		settled()
		c.completeReply(n, coreFault(dest.SettleError(errs, err), ""))
	}
	if err := c.SettleAsync(queue, batch, lazy, done); err != nil {
		done(nil, err)
	}
}
