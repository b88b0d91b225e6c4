package openwire

import (
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
)

// acknowledge handles MessageAck.
//
// Outside a transaction, an acknowledgement of an unknown message is ignored. Clients send those after a failover, for
// messages that the old connection's end has already requeued.
func (c *conn) acknowledge(ack *wire.MessageAck) {
	id := localID{ack.ConsumerID.SessionID, ack.ConsumerID.Value}
	k := c.consumers[id]
	consumes := ack.AckType == wire.AckStandard || ack.AckType == wire.AckIndividual
	if k != nil && consumes && (ack.TransactionID.IsZero() || !k.leased) { // otherwise the commit counts
		k.source.Acknowledged()
	}
	switch {
	case ack.AckType > wire.AckExpired:
		c.respond(ack.Header, throw(classJMS, "acknowledgement type %d is unknown", ack.AckType))
	case consumes && !ack.TransactionID.IsZero() && c.advisories[id] == nil:
		c.respond(ack.Header, c.ackInTx(k, ack))
	case k == nil:
		c.respond(ack.Header, nil)
	case consumes && k.needsTransaction():
		c.server.strayAcks.Warn(c.Socket.RemoteAddr(), "user", c.user(), "queue", k.subscription.Queue)
		c.respond(ack.Header, nil)
	case k.nonDurable():
		k.settleKept(ack)
	default:
		k.settle(ack)
	}
}

// containerSession is the session number of a ConnectionConsumer, which feeds an application server's sessions.
const containerSession = -1

// needsTransaction reports whether only a commit may consume k's messages.
//
// If an application server closes a transacted session just as a delivery begins, the Java client skips the listener
// and acknowledges the message without a transaction. That message must stay leased until the consumer closes.
func (k *consumer) needsTransaction() bool {
	return k.id.SessionID == containerSession && (k.transacted || k.conn.usesXA)
}

// ackInTx adds an acknowledgement to its transaction. The consumer k is nil if it does not exist.
func (c *conn) ackInTx(k *consumer, ack *wire.MessageAck) error {
	if xid := ack.TransactionID.XID; xid != "" {
		state := c.inBranch(xid, func(t *transaction) { c.addAck(t, k, ack) })
		if state == branchForeign || state == branchUnknown {
			// Ending the branch will fail, and the client would then acknowledge these messages in its next transaction.
			c.Lock()
			defer c.Unlock()
			c.endLocked(state.err())
		}
		return nil
	}
	t, err := c.findTx(ack.TransactionID)
	if err == nil {
		c.addAck(t, k, ack)
	}
	return err
}

func (c *conn) addAck(t *transaction, k *consumer, ack *wire.MessageAck) {
	now := c.server.broker.Now()
	c.Lock()
	defer c.Unlock()
	t.Fail(c.ackInTxLocked(t, k, ack)) // the commit reports the error
	if k != nil {
		k.transacted = true
		k.activeAt = now
		k.source.RespondedLocked(len(k.unacked.all) > 0)
		k.source.WakeLocked()
	}
}

// settle applies an acknowledgement that is not part of a transaction, and responds to it.
func (k *consumer) settle(ack *wire.MessageAck) {
	c := k.conn
	h := ack.Header
	queue := k.subscription.Queue
	now := c.server.broker.Now()
	c.Lock()
	k.activeAt = now
	batch := k.takeLocked(ack)
	k.source.RespondedLocked(len(k.unacked.all) > 0)
	rejects := ack.AckType == wire.AckPoison && len(batch) > 0 && k.leased
	if rejects {
		k.rejecting++
	}
	k.source.WakeLocked()
	c.Unlock()
	if len(batch) == 0 || !k.leased {
		c.respond(h, nil)
		return
	}
	c.countSettled(ack, len(batch))
	c.beginCommit(0)
	done := func(errs []error, err error) { c.endSettle(h, errs, err) }
	if rejects {
		done = func(errs []error, err error) {
			c.endSettle(h, errs, err)
			c.Lock()
			defer c.Unlock()
			k.rejecting--
			k.source.WakeLocked()
		}
	}
	if err := c.SettleAsync(queue, batch, !h.ResponseRequired, done); err != nil {
		done(nil, err)
	}
}

// countSettled counts the n deliveries that ack settles.
func (c *conn) countSettled(ack *wire.MessageAck, n int) {
	c.Traffic().Settled(ack.AckType != wire.AckPoison && ack.AckType != wire.AckExpired, n)
}

// endSettle responds to an acknowledgement, given the core's results for each message and for the whole call.
//
// If the core refused to settle a message, endSettle closes the connection, which requeues the message. The client
// never repeats an acknowledgement, and the cause of the refusal would usually prevent a release too.
func (c *conn) endSettle(h wire.Header, errs []error, err error) {
	err = destination.SettleError(errs, err)
	c.Lock()
	defer c.Unlock()
	c.endCommitLocked(h, 0, err)
	if err != nil {
		c.clean = c.clean || push.ShardLost(err)
		c.StopLocked()
	}
}

// takeLocked removes the deliveries that ack settles, and returns their settlements.
func (k *consumer) takeLocked(ack *wire.MessageAck) []core.Settlement {
	cover := k.coveredLocked(ack)
	if ack.AckType != wire.AckPoison && ack.AckType != wire.AckExpired { // the client can refuse a message on arrival
		for d := range k.unacked.covered(cover) {
			k.unacked.markSeen(d)
		}
	}
	s := core.Settlement{Action: core.SettleDelete}
	switch ack.AckType {
	case wire.AckDelivered, wire.AckRedelivered:
		k.unacked.credit(cover.to)
		if !k.leased {
			k.unacked.remove(0, cover.to)
		}
		return nil
	case wire.AckPoison:
		s = k.poisonSettlement(ack)
	case wire.AckExpired:
		s.Action = core.SettleExpired
	}
	batch := make([]core.Settlement, 0, cover.to-cover.from)
	for d := range k.unacked.covered(cover) {
		if d.tx != nil {
			return nil // the open transaction decides what happens to these messages
		}
		s.Receipt = d.receipt
		batch = append(batch, s)
	}
	if cover.chosen != nil && len(batch) < int(ack.MessageCount) {
		k.unacked.credit(cover.to) // consumed messages that could not be identified must not fill the prefetch limit
	}
	k.unacked.removeCovered(cover)
	return batch
}

// poisonSettlement returns the settlement for a message that the client has given up on. The queue's redelivery settings
// apply, unless the client has refused the message as a duplicate, which it would only do again.
func (k *consumer) poisonSettlement(ack *wire.MessageAck) core.Settlement {
	s := k.subscription.GiveUp(ack.PoisonCause.String())
	text := ack.PoisonCause.Message
	if strings.HasPrefix(text, "Suppressing duplicate ") || strings.HasPrefix(text, "Duplicate ") {
		s.Action = core.SettlePoison
	}
	return s
}

// mayBatchLocked reports whether a healthy client may be waiting for more messages before it acknowledges any.
//
// With optimizeAcknowledge, a client waits until it has consumed 65% of its prefetch count. A topic subscriber in
// DUPS_OK_ACKNOWLEDGE mode waits for 50%, and the broker cannot tell that mode from the others.
func (k *consumer) mayBatchLocked() bool {
	batches := k.optimizedAcks || k.subscription.Filter != ""
	return batches && k.unacked.credited == 0 && 100*len(k.unacked.all) < 65*k.prefetch
}

// checkAckTimeout closes the connection if a consumer holds messages and has acknowledged none for too long. The time
// does not count from each message's dispatch, because a prefetched message can wait long in a healthy client.
func (c *conn) checkAckTimeout(now int64) {
	timeout := c.server.host.Protocols.AckTimeout
	if timeout == 0 {
		return
	}
	c.Lock()
	defer c.Unlock()
	for _, k := range c.consumers {
		if k.mayBatchLocked() {
			k.activeAt = now
		}
		if k.leased && len(k.unacked.all) > 0 && now-k.activeAt > timeout.Milliseconds() && !c.StoppedLocked() {
			c.WarnAckTimeout(k.subscription.Queue, timeout)
			c.HurryLocked()
			c.endLocked(throw(classJMS, "the consumer of %.300s acknowledged no message for %v (ack_timeout)",
				k.destination, timeout))
		}
	}
}
