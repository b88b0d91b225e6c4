package stomp

import (
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// CreditLocked returns how many more messages and bytes the subscription can accept before it reaches its prefetch
// limits.
func (s *subscription) CreditLocked() (messages int, bytes int64) {
	return s.maxMessages - s.usedMessages, s.maxBytes - s.usedBytes
}

// BeforeDeliver records the delivery time.
func (s *subscription) BeforeDeliver([]core.Delivery) { s.batchTime = s.conn.server.broker.Now() }

// typicalHeaderBytes estimates the size of a MESSAGE frame without its body.
const typicalHeaderBytes = 512

// DeliverLocked writes a MESSAGE frame for every delivery.
func (s *subscription) DeliverLocked(batch []core.Delivery) int {
	c := s.conn
	size := 0
	for i := range batch {
		size += push.CopiedBytes(batch[i].Body) + typicalHeaderBytes
	}
	b := c.GrowLocked(size)
	for i := range batch {
		d := &batch[i]
		s.lastSeq++
		b = s.appendMessageLocked(b, d, s.lastSeq)
		if s.Options.Browse {
			continue
		}
		size := int64(len(d.Body))
		s.usedMessages++
		s.usedBytes += size
		s.hasGroups = s.hasGroups || d.FirstOfGroup
		grouped := s.hasGroups && len(d.Group) > 0
		s.unacked.add(delivery{
			seq:     s.lastSeq,
			id:      d.ID,
			receipt: d.Receipt,
			size:    size,
			at:      s.batchTime,
			failed:  d.State.Failures,
			end:     c.OffsetLocked(b),
			ordered: s.Options.Exclusive || grouped,
		})
		if s.mode == ackAuto {
			c.autoPending++
		}
	}
	if !s.Options.Browse {
		c.Traffic().Add(traffic.Delivered, len(batch))
	}
	c.WriteLocked(b)
	return len(batch)
}

// AfterDeliver releases the message groups that the batch has closed.
func (s *subscription) AfterDeliver(batch []core.Delivery) { s.CloseEndedGroups(batch) }

// IdleLocked is called when the queue has no more messages to deliver. If the client subscribed with browser:true,
// IdleLocked signals the end of the queue by sending an empty MESSAGE with the header browser:end.
func (s *subscription) IdleLocked() {
	if !s.Options.Browse || s.noEndMarker {
		return
	}
	c := s.conn
	b := frame.AppendCommand(c.BufferLocked(), frame.Message)
	if s.id != "" {
		b = frame.AppendHeader(b, c.version, "subscription", s.id)
	}
	b = appendQueue(append(b, "destination:"...), c.version, s.Queue)
	b = appendMessageID(b, core.NewMessageID())
	c.WriteLocked(frame.AppendBody(append(b, "browser:end\n"...), nil))
}

// Done is called when the subscription stops delivering messages. If an error stopped it, Done closes the connection.
func (s *subscription) Done(err error) {
	c := s.conn
	c.Lock()
	defer c.Unlock()
	if isNoQueue(err) {
		c.endLocked(fail("Queue was deleted", "The queue of subscription '%.200s' no longer exists.", s.id), "")
	} else if err != nil {
		c.endLocked(c.sessionFaultLocked(err), "")
	}
	s.done = true
	c.pruneLocked()
}

// queueSettlements is a batch of requests to settle messages of one queue, for example by deleting them.
type queueSettlements struct {
	queue string
	batch []core.Settlement
}

// takeAutoAckedLocked stops tracking the ack:auto messages that have been written to the socket. The caller must delete
// those messages by passing the returned settlements to the core.
func (c *conn) takeAutoAckedLocked() (written []queueSettlements) {
	if c.autoPending == 0 {
		return nil
	}
	for _, s := range c.byNumber {
		if s.mode != ackAuto || s.unacked.len() == 0 {
			continue
		}
		var batch []core.Settlement
		s.unacked.each(func(d *delivery) bool {
			if d.end > c.FlushedLocked() {
				return false
			}
			batch = append(batch, d.settlement(core.SettleDelete))
			s.settleLocked(d)
			return true
		})
		s.unacked.compact()
		if len(batch) > 0 {
			c.Traffic().Add(traffic.Acknowledged, len(batch))
			c.autoPending -= len(batch)
			written = append(written, queueSettlements{s.Queue, batch})
		}
	}
	c.pruneLocked()
	return written
}

// settleLocked stops tracking a delivery, so that it no longer counts toward the prefetch limits. It does not tell the
// core. Call s.unacked.compact afterward.
func (s *subscription) settleLocked(d *delivery) {
	// Subtract the delivery from the prefetch counts, unless it is in the state deliveryReserved. A delivery in that
	// state, for example after an ACK inside a transaction, has already been subtracted.
	if d.state != deliveryReserved {
		s.usedMessages--
		s.usedBytes -= d.size
	}
	s.unacked.settle(d)
}

// pruneLocked removes each subscription that has ended and has no unacknowledged messages left. The subscription's
// sticky message groups and its exclusive access become available to other consumers.
//
// On a closing connection, pruneLocked does nothing, because conn.release cleans up the subscriptions.
func (c *conn) pruneLocked() {
	if len(c.byNumber) == len(c.subs) || c.Context().Err() != nil {
		return
	}
	for n, s := range c.byNumber {
		if s.unsubscribed && s.done && s.unacked.len() == 0 {
			delete(c.byNumber, n)
			c.Account.Add(-s.frameBytes)
			c.background.Go(s.HandOver) // calls the core, so it must run without the lock
		}
	}
}

// checkAckTimeout closes the connection if a message has been unacknowledged for too long. A message that was
// acknowledged inside a transaction can still time out until COMMIT.
//
// checkAckTimeout has a second job. After UNSUBSCRIBE, the client has a grace period in which to acknowledge the
// subscription's messages. When that period has passed, checkAckTimeout requeues the messages that are still
// unacknowledged.
func (c *conn) checkAckTimeout(now int64) {
	c.Lock()
	defer c.Unlock()
	var expired []*subscription
	for _, s := range c.byNumber {
		d := s.unacked.oldest()
		switch {
		case d == nil || s.mode == ackAuto:
		case s.ackTimeout > 0 && now-d.at > s.ackTimeout && !c.StoppedLocked():
			timeout := milliseconds(s.ackTimeout)
			c.WarnAckTimeout(s.Queue, timeout)
			c.HurryLocked()
			c.endLocked(fail("Acknowledgement timeout",
				"A message of subscription '%.200s' was neither acknowledged nor rejected in %v.",
				s.id, timeout), "")
			return
		case s.unsubscribed && now-s.graceStart > unsubscribeGrace.Milliseconds():
			expired = append(expired, s)
		}
	}
	for _, s := range expired {
		s.releaseUnackedLocked()
	}
	c.pruneLocked()
}

// releaseUnackedLocked requeues the unacknowledged messages that are not part of a transaction. It unlocks the
// connection while it calls the core.
//
// To preserve the order within message groups, the messages stay in s.unacked until they are back in the queue. If
// s.unacked emptied sooner, pruneLocked could hand the groups to another consumer, which would get newer messages
// first.
func (s *subscription) releaseUnackedLocked() {
	c := s.conn
	var seqs []uint64
	var batch []core.Settlement
	s.unacked.each(func(d *delivery) bool {
		if d.state == deliveryOpen {
			d.state = deliveryReserved
			seqs = append(seqs, d.seq)
			batch = append(batch, d.settlement(core.SettleRelease))
		}
		return true
	})
	if len(batch) == 0 {
		return
	}
	c.Unlock()
	c.Settle(s.Queue, batch)
	c.Lock()
	for _, seq := range seqs {
		if d := s.unacked.find(seq); d != nil {
			s.settleLocked(d)
		}
	}
	s.unacked.compact()
}
