package openwire

import (
	"cmp"
	"errors"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// defaultDeadLetterQueue receives the poison messages of a queue that has no dead-letter queue.
const defaultDeadLetterQueue = "ActiveMQ.DLQ"

// acknowledge handles MessageAck.
//
// Outside a transaction, an acknowledgement of an unknown message is ignored. Clients send those after a failover, for
// messages that the old connection's end has already requeued.
func (c *conn) acknowledge(ack *wire.MessageAck) {
	id := localID{ack.ConsumerID.SessionID, ack.ConsumerID.Value}
	k := c.consumers[id]
	switch consumes := ack.AckType == wire.AckStandard || ack.AckType == wire.AckIndividual; {
	case ack.AckType > wire.AckExpired:
		c.respond(ack.Header, throw(classJMS, "acknowledgement type %d is unknown", ack.AckType))
	case consumes && !ack.TransactionID.IsZero() && c.advisories[id] == nil:
		c.respond(ack.Header, c.ackInTx(k, ack))
	case k == nil:
		c.respond(ack.Header, nil)
	case k.subscription.Buffer != nil:
		k.settleKept(ack)
	default:
		k.settle(ack)
	}
}

// ackInTx adds an acknowledgement to its transaction. The consumer k is nil if it does not exist.
func (c *conn) ackInTx(k *consumer, ack *wire.MessageAck) error {
	t, err := c.findTx(ack.TransactionID)
	if err != nil {
		return err
	}
	now := c.server.broker.Now()
	c.Lock()
	defer c.Unlock()
	t.failure = cmp.Or(t.failure, c.ackInTxLocked(t, k, ack)) // the commit reports the error
	if k != nil {
		k.activeAt = now
		k.source.WakeLocked()
	}
	return nil
}

// settle applies an acknowledgement that is not part of a transaction, and responds to it.
func (k *consumer) settle(ack *wire.MessageAck) {
	c, h, queue := k.conn, ack.Header, k.subscription.Queue
	now := c.server.broker.Now()
	c.Lock()
	k.activeAt = now
	batch := k.takeLocked(ack)
	k.source.WakeLocked()
	c.Unlock()
	if len(batch) == 0 || !k.leased {
		c.respond(h, nil)
		return
	}
	c.server.counters.settled(ack.AckType, len(batch))
	c.beginCommit(0)
	if err := c.SettleAsync(queue, batch, func(_ []error, err error) { c.endCommit(h, 0, err) }); err != nil {
		if errors.Is(err, core.ErrNoQueue) {
			err = nil // the messages were deleted with the queue
		}
		c.endCommit(h, 0, err)
	}
}

// takeLocked removes the deliveries that ack settles, and returns their settlements.
func (k *consumer) takeLocked(ack *wire.MessageAck) []core.Settlement {
	from, to, _ := k.coveredLocked(ack)
	s := core.Settlement{Action: core.SettleDelete}
	switch ack.AckType {
	case wire.AckDelivered, wire.AckRedelivered:
		if k.unacked.credit(to); !k.leased {
			k.unacked.remove(0, to)
		}
		return nil
	case wire.AckPoison:
		s.Action, s.Fallback, s.Cause = core.SettlePoison, defaultDeadLetterQueue, ack.PoisonCause.Message
	case wire.AckExpired:
		s.Action = core.SettleExpired
	}
	covered := k.unacked.all[from:to]
	if slices.ContainsFunc(covered, func(d delivery) bool { return d.tx != nil }) {
		return nil // the open transaction decides what happens to these messages
	}
	batch := make([]core.Settlement, len(covered))
	for i := range covered {
		s.Receipt = covered[i].receipt
		batch[i] = s
	}
	k.unacked.remove(from, to)
	return batch
}

// coveredLocked returns the range of k.unacked.all that ack refers to. The range is empty if the acknowledged message is
// unknown, and never holds more messages than the client has counted. The result is exact if the range matches the
// acknowledgement's first message and count.
func (k *consumer) coveredLocked(ack *wire.MessageAck) (from, to int, exact bool) {
	s, l := k.conn.server, &k.unacked
	last := l.find(s.keyOf(ack.LastMessageID), ack.LastMessageID.BrokerSequenceID)
	if last < 0 {
		return 0, 0, false
	}
	count := int(ack.MessageCount)
	if ack.AckType == wire.AckIndividual || count <= 1 {
		return last, last + 1, true
	}
	from, to = max(last+1-count, 0), last+1
	switch first := l.find(s.keyOf(ack.FirstMessageID), ack.FirstMessageID.BrokerSequenceID); {
	case ack.TransactionID.IsZero() && l.all[last].sequence != ack.LastMessageID.BrokerSequenceID:
		// The client counted the deliveries of an earlier connection. It may not have seen the messages that now precede
		// the last one. In a transaction, the client itself checks that the same messages were delivered again.
		return last, to, false
	case ack.FirstMessageID == wire.MessageID{}:
		return from, to, to-from == count
	case first < 0:
		return from, to, false
	case first < from || first > last:
		// The client consumed in another order, for example by priority. It may not have seen the messages in between.
		return last, to, false
	default:
		return first, to, to-first == count
	}
}

// checkAckTimeout closes the connection if a consumer holds messages and has acknowledged none for too long. The time
// does not count from each message's dispatch, because a prefetched message can wait long in a healthy client.
func (c *conn) checkAckTimeout(now int64) {
	c.Lock()
	defer c.Unlock()
	hold := c.server.config.Hold
	for _, k := range c.consumers {
		if k.leased && len(k.unacked.all) > 0 && now-k.activeAt > hold.Milliseconds() && !c.StoppedLocked() {
			c.server.counters.ackTimeouts.Add(1)
			c.HurryLocked()
			c.endLocked(throw(classJMS, "the consumer of %.300s acknowledged no message for %v (openwire.hold)", k.destination, hold))
		}
	}
}
