package openwire

import (
	"errors"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
)

// transaction buffers a transaction's operations until its commit. Only the reader uses a local transaction. For XA,
// the lock of its branch guards it.
type transaction struct {
	*destination.Tx
	sent map[messageKey]struct{} // IDs of the sends; used only for a failover client, which can send a message twice
	// consumers lists the consumers that have deliveries acknowledged in this transaction; see delivery.tx.
	consumers []*consumer
	// batchTimer calls conn.prefetchGroups after batchDelay. It may be nil.
	batchTimer *push.Timer
}

// batchDelay is how long a transaction stays open before its client is assumed to be collecting a batch. It is below the
// usual timeouts of receive, after which such a client would commit each message of a FIFO group separately.
const batchDelay = 400 * time.Millisecond

// addConsumer adds k to t.consumers. The transaction pays for k, because it keeps k in memory even if k is closed.
func (t *transaction) addConsumer(k *consumer) {
	if !slices.Contains(t.consumers, k) {
		t.consumers = append(t.consumers, k)
		t.Charge(k.memoryBytes())
	}
}

// transact handles TransactionInfo.
func (c *conn) transact(cmd *wire.TransactionInfo) {
	id := cmd.TransactionID.Value
	var err error
	switch t := c.txs[id]; {
	case cmd.Operation == wire.TxRecover: // no transaction is ever prepared
		c.Lock()
		defer c.Unlock()
		c.writeLocked(&wire.EmptyArrayResponse{CorrelationID: cmd.CommandID})
		return
	case cmd.TransactionID.XID != "":
		c.transactXA(cmd)
		return
	case cmd.Operation == wire.TxBegin:
		err = c.begin(id)
	case cmd.Operation == wire.TxRollback:
		if t != nil {
			t.ReportRollback(t.settlements)
			c.endTx(id, false)
		}
	case cmd.Operation != wire.TxCommitOnePhase:
		err = throw(classJMS, "a local transaction has no operation %d", cmd.Operation)
	case t == nil:
		err = throw(classRolledBack, "transaction %d is not open", id)
	default:
		err = c.commit(cmd.Header, t)
		c.endTx(id, err == nil)
		if err == nil {
			return
		}
	}
	c.respond(cmd.Header, err)
}

// commit starts committing t. Unless it returns an error, it later responds to the command with header h.
func (c *conn) commit(h wire.Header, t *transaction) error {
	size := t.Bytes()
	c.beginCommit(size)
	t.Confirmed = h.ResponseRequired
	if err := t.Commit(t.settlements, func(err error) { c.endCommit(h, size, err) }); err != nil {
		c.endCommit(wire.Header{}, size, nil)
		if errors.Is(err, core.ErrReceiptExpired) {
			// The broker has requeued prefetched messages of a FIFO group. Only a new connection makes the client drop
			// them. It would otherwise retry each one, and fail every commit.
			c.Close(errors.New("a rejected message has returned its FIFO group to the queue"))
		}
		return c.rolledBack(err)
	}
	return nil
}

// rolledBack returns the error to report for a commit that the broker refused.
func (c *conn) rolledBack(cause error) error {
	if destination.Unavailable(cause) {
		return cause
	}
	return throw(classRolledBack, "the transaction was rolled back: %s", c.exceptionOf(cause).Message)
}

func (c *conn) begin(id int64) error {
	if c.txs[id] != nil {
		return nil // the failover transport can send a command twice
	}
	tx, err := c.destinations.Begin()
	if err != nil {
		return err
	}
	if c.txs == nil {
		c.txs = make(map[int64]*transaction)
	}
	t := &transaction{Tx: tx}
	if c.getsSingly {
		t.batchTimer = push.AfterFunc(batchDelay, c.prefetchGroups)
	}
	c.txs[id] = t
	return nil
}

// prefetchGroups gives each consumer the rest of the FIFO groups that it holds. A transaction does not name its consumers
// until the commit.
func (c *conn) prefetchGroups() {
	c.Lock()
	defer c.Unlock()
	for _, k := range c.consumers {
		if len(k.unacked.all) > 0 {
			k.source.WantsMoreLocked()
		}
	}
}

func (c *conn) findTx(id wire.TransactionID) (*transaction, error) {
	if t := c.txs[id.Value]; t != nil {
		return t, nil
	}
	return nil, throw(classIllegalState, "transaction %d is not open", id.Value)
}

// sendInTx adds a message of the given size to its transaction. The arguments o and err are the results of converting m.
func (c *conn) sendInTx(m *wire.Message, o destination.Outgoing, size int, err error) error {
	if xid := m.TransactionID.XID; xid != "" {
		state := c.inBranch(xid, func(t *transaction) { err = c.addSend(t, m, o, size, err) })
		if state != branchOpen && m.ResponseRequired { // otherwise the end or the commit reports the error
			return state.err()
		}
		return err
	}
	t, missing := c.findTx(m.TransactionID)
	if missing != nil {
		return missing
	}
	return c.addSend(t, m, o, size, err)
}

func (c *conn) addSend(t *transaction, m *wire.Message, o destination.Outgoing, size int, err error) error {
	key := c.server.keyOf(m.MessageID)
	if _, duplicate := t.sent[key]; duplicate {
		return nil
	}
	if err == nil {
		err = t.SendFrom(c.destinations, o, size, c.reader.FrameBytes())
	}
	if err != nil && !m.ResponseRequired {
		t.Fail(err)
	}
	if err == nil && c.faultTolerant {
		if t.sent == nil {
			t.sent = make(map[messageKey]struct{})
		}
		t.sent[key] = struct{}{}
	}
	return err
}

// settlements visits the transaction's acknowledgements.
func (t *transaction) settlements(visit func(queue string, s core.Settlement)) {
	for _, k := range t.consumers {
		k.conn.Lock()
		receipts := k.unacked.receiptsOf(t)
		k.conn.Unlock()
		for _, r := range receipts {
			visit(k.subscription.Queue, core.Settlement{Receipt: r, Action: core.SettleDelete})
		}
	}
}

func (c *conn) endTx(id int64, committed bool) {
	c.txs[id].end(committed)
	delete(c.txs, id)
}

// end frees the transaction. After a rollback, its deliveries stay leased, because the client redelivers them itself.
// Only the deliveries of a closed consumer are requeued.
func (t *transaction) end(committed bool) {
	t.batchTimer.Stop()
	t.End()
	for _, k := range t.consumers {
		k.conn.Lock()
		if committed {
			k.unacked.removeIf(func(d *delivery) bool { return d.tx == t })
			k.source.RespondedLocked(len(k.unacked.all) > 0)
		} else {
			k.unacked.reopen(t)
		}
		closed := k.closed
		k.conn.Unlock()
		if committed {
			k.source.Acknowledged()
			k.deleteKept(t)
		}
		if closed {
			k.requeue(lastSeenUnknown)
		}
	}
}

func (c *conn) rollbackAll() {
	c.server.branches.leave(c)
	for id := range c.txs {
		c.endTx(id, false)
	}
}

// ackInTxLocked adds an acknowledgement to t. The consumer k is nil if it does not exist.
//
// The messages stop counting against the prefetch limit right away. Otherwise a client could never consume more
// messages in one transaction than its prefetch limit.
func (c *conn) ackInTxLocked(t *transaction, k *consumer, ack *wire.MessageAck) error {
	var cover coverage
	count := 0
	if k != nil {
		cover = k.coveredLocked(ack)
		k.unacked.credit(cover.to)
		if !k.leased {
			k.ackKeptInTxLocked(t, ack)
			k.unacked.removeCovered(cover)
			return nil
		}
		for d := range k.unacked.covered(cover) {
			k.unacked.markSeen(d)
			cover.held = cover.held && (d.tx == nil || d.tx == t)
			count++
		}
	}
	if !cover.held {
		return throw(classRolledBack,
			"message %.200s is not delivered to this consumer; the connection may have failed over", ack.LastMessageID)
	}
	if err := t.CountAcks(count); err != nil {
		return err
	}
	for d := range k.unacked.covered(cover) {
		d.tx = t
	}
	t.addConsumer(k)
	return nil
}
