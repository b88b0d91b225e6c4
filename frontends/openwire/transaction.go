package openwire

import (
	"cmp"
	"errors"
	"slices"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// Limits on open transactions.
const (
	maxTxs      = 1000      // per connection; each transacted session has at most one
	maxTxBytes  = 32 << 20  // size of one transaction's messages
	maxTxMemory = 256 << 20 // memory of all connections' transactions
	txBytes     = 256       // estimated memory of an empty transaction
	txAckBytes  = 400       // estimated memory of one acknowledged message during the commit
)

const featureXA = "XA transactions; use a transacted session"

// transaction buffers a local transaction's operations until its commit. Only the reader uses it.
type transaction struct {
	sends []outgoing
	sent  map[messageKey]struct{} // IDs of the sends; used only for a failover client, which can send a message twice
	// consumers lists the consumers that have deliveries acknowledged in this transaction; see delivery.tx.
	consumers []*consumer
	ops       int
	bytes     int          // size of the sends
	memory    int          // memory of the operations and consumers
	share     budget.Share // reserves that memory in server.txMemory
	// failure is the first error of an operation whose result the client did not wait for. It makes the commit fail.
	failure error
}

// grow counts more operations, and fails if the transaction would become too large.
func (t *transaction) grow(ops, bytes int) error {
	if t.ops+ops > core.MaxTxOps || t.bytes+bytes > maxTxBytes {
		return throw(classResourceAllocation, "a transaction is limited to %d operations and %d bytes", core.MaxTxOps, maxTxBytes)
	}
	t.ops += ops
	t.bytes += bytes
	return nil
}

// addConsumer adds k to t.consumers. The transaction pays for k, because it keeps k in memory even if k is closed.
func (t *transaction) addConsumer(k *consumer) {
	if !slices.Contains(t.consumers, k) {
		t.consumers, t.memory = append(t.consumers, k), t.memory+k.memoryBytes()
		k.conn.Account.Add(k.memoryBytes())
	}
}

// transact handles TransactionInfo.
func (c *conn) transact(cmd *wire.TransactionInfo) {
	id := cmd.TransactionID.Value
	var err error
	switch t := c.txs[id]; {
	case cmd.TransactionID.XA:
		err = unsupported(featureXA)
	case cmd.Operation == wire.TxBegin:
		err = c.begin(id)
	case cmd.Operation == wire.TxRollback:
		if t != nil {
			c.endTx(id, false)
		}
	case cmd.Operation != wire.TxCommitOnePhase:
		err = unsupported(featureXA)
	case t == nil:
		err = throw(classRolledBack, "transaction %d is not open", id)
	default:
		h, size := cmd.Header, t.bytes
		c.beginCommit(size)
		err := c.commit(t, func(err error) { c.endCommit(h, size, err) })
		c.endTx(id, err == nil)
		if err != nil {
			c.endCommit(h, size, c.rolledBack(err))
		}
		return
	}
	c.respond(cmd.Header, err)
}

// rolledBack returns the error to report for a commit that the broker refused.
func (c *conn) rolledBack(cause error) error {
	if unavailable(cause) {
		return cause
	}
	return throw(classRolledBack, "the transaction was rolled back: %s", c.exceptionOf(cause).Message)
}

func (c *conn) begin(id int64) error {
	switch {
	case c.txs[id] != nil:
		return nil // the failover transport can send a command twice
	case len(c.txs) >= maxTxs:
		return throw(classResourceAllocation, "a connection can have at most %d open transactions", maxTxs)
	case c.txs == nil:
		c.txs = make(map[int64]*transaction)
	}
	c.txs[id] = new(transaction)
	c.Account.Add(txBytes)
	return nil
}

func (c *conn) findTx(id wire.TransactionID) (*transaction, error) {
	if id.XA {
		return nil, unsupported(featureXA)
	}
	if t := c.txs[id.Value]; t != nil {
		return t, nil
	}
	return nil, throw(classIllegalState, "transaction %d is not open", id.Value)
}

// sendInTx adds a message of the given size to its transaction. The arguments o and err are the results of converting m.
func (c *conn) sendInTx(m *wire.Message, o outgoing, size int, err error) error {
	t, missing := c.findTx(m.TransactionID)
	if missing != nil {
		return missing
	}
	key := c.server.keyOf(m.MessageID)
	if _, duplicate := t.sent[key]; duplicate {
		return nil
	}
	if err == nil {
		err = c.bufferSend(t, o, size)
	}
	if err != nil && !m.ResponseRequired {
		t.failure = cmp.Or(t.failure, err)
	}
	if err == nil && c.faultTolerant {
		if t.sent == nil {
			t.sent = make(map[messageKey]struct{})
		}
		t.sent[key] = struct{}{}
	}
	return err
}

func (c *conn) bufferSend(t *transaction, o outgoing, size int) error {
	// Count the frame's size again, because the message may hold both its original and its converted form.
	memory := size + c.reader.FrameBytes() + int(unsafe.Sizeof(o)) + len(o.targets)*int(unsafe.Sizeof(destination.Target{})) +
		cap(o.msg.Attributes)*int(unsafe.Sizeof(core.Attribute{}))
	if !c.server.txMemory.TryResize(&t.share, c.Account, int64(t.memory+memory)) {
		c.Account.CountRefusal()
		return throw(classResourceAllocation, "open transactions have reached the memory limit of this user or node")
	}
	if err := t.grow(len(o.targets), size); err != nil {
		return err
	}
	t.sends = append(t.sends, o)
	t.memory += memory
	c.Account.Add(memory)
	return nil
}

// commit starts committing t. If it returns nil, the done callback is called later with the result. Otherwise nothing
// was applied.
func (c *conn) commit(t *transaction, done func(error)) error {
	if t.failure != nil {
		return t.failure
	}
	err := c.tryCommit(t, done)
	if !errors.Is(err, core.ErrNoQueue) {
		return err
	}
	for i := range t.sends {
		if err := c.ensureQueues(t.sends[i].targets); err != nil {
			return err
		}
	}
	return c.tryCommit(t, done)
}

// tryCommit commits t even if an operator has removed one of its messages. The client would otherwise redeliver that
// message to itself and fail every commit, until it gave up on all messages of the transaction. A lease ends in no other
// way while its connection is open, except that the loss of a shard first interrupts the connection.
func (c *conn) tryCommit(t *transaction, done func(error)) error {
	err := c.commitWith(t, (*core.Tx).SettleHeld, done)
	if errors.Is(err, core.ErrNotHeld) && !c.Client.Interrupted() {
		return c.commitWith(t, (*core.Tx).Settle, done)
	}
	return err
}

func (c *conn) commitWith(t *transaction, settle func(*core.Tx, string, core.Settlement) error, done func(error)) (err error) {
	tx := c.Client.Begin()
	for i := range t.sends {
		if err == nil {
			err = c.stage(tx, &t.sends[i])
		}
	}
	for _, k := range t.consumers {
		c.Lock()
		receipts := k.unacked.receiptsOf(t)
		c.Unlock()
		for _, r := range receipts {
			err = cmp.Or(err, settle(tx, k.subscription.Queue, core.Settlement{Receipt: r, Action: core.SettleDelete}))
		}
	}
	if err != nil {
		tx.Rollback()
		return err
	}
	return tx.CommitAsync(func(_ []core.Published, err error) { done(err) })
}

// endTx forgets a transaction. After a rollback, its deliveries stay leased, because the client redelivers them itself.
// Only the deliveries of a closed consumer are requeued.
func (c *conn) endTx(id int64, committed bool) {
	t := c.txs[id]
	delete(c.txs, id)
	c.server.txMemory.TryResize(&t.share, c.Account, 0)
	c.Account.Add(-t.memory - txBytes)
	if committed {
		c.server.counters.commits.Add(1)
	} else {
		c.server.counters.rollbacks.Add(1)
	}
	for _, k := range t.consumers {
		c.Lock()
		if committed {
			c.server.counters.acked.Add(int64(k.unacked.removeIf(func(d *delivery) bool { return d.tx == t })))
		} else {
			k.unacked.reopen(t)
		}
		c.Unlock()
		if committed {
			k.deleteKept(t)
		}
		if k.closed {
			k.requeue(lastSeenUnknown)
		}
	}
}

func (c *conn) rollbackAll() {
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
		if k.unacked.credit(cover.to); !k.leased {
			k.ackKeptInTxLocked(t, ack)
			k.unacked.removeCovered(cover)
			return nil
		}
		for d := range k.unacked.covered(cover) {
			cover.held = cover.held && (d.tx == nil || d.tx == t)
			count++
		}
	}
	if !cover.held {
		return throw(classRolledBack, "message %.200s is not delivered to this consumer; the connection may have failed over", ack.LastMessageID)
	}
	if err := t.grow(count, 0); err != nil {
		return err
	}
	for d := range k.unacked.covered(cover) {
		d.tx = t
	}
	t.memory += count * txAckBytes
	c.Account.Add(count * txAckBytes)
	t.addConsumer(k)
	return nil
}
