package stomp

import (
	"bytes"
	"errors"
	"strings"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// Limits on a connection's open transactions.
const (
	maxTxs     = 64
	maxTxOps   = 10_000   // total operations
	maxTxBytes = 16 << 20 // total message bytes
)

// defaultMaxTxMemory limits the memory of open transactions across all connections, in bytes.
const defaultMaxTxMemory = 256 << 20

// transaction buffers operations until COMMIT. The connection's lock guards it.
type transaction struct {
	nameBytes int
	sends     []outgoing
	acks      []txAck
	bytes     int                    // total message size
	memory    int                    // bytes of memory held by the transaction's SEND frames
	share     budget.Share           // reserves that memory in server.txMemory, the node-wide limit
	queues    map[string]destination // destination queues, by name
	withheld  []func()               // see withholdCreditLocked
}

// txAck is an ACK or NACK within a transaction.
type txAck struct {
	sub    *subscription
	seq    uint64
	action core.SettleAction
}

func noTransaction(name string) *fault {
	return fail("Transaction not found", "There is no transaction '%.200s'.", name)
}

// transact handles BEGIN, COMMIT and ABORT.
func (c *conn) transact(f *frame.Frame) *fault {
	name, ok := f.Lookup("transaction")
	if !ok || name == "" {
		return missingHeader(f.Command, "transaction")
	}
	if f.Command == frame.Begin {
		return c.begin(f, name)
	}
	c.Lock()
	tx := c.txs[name]
	delete(c.txs, name)
	c.Unlock()
	if tx == nil {
		return noTransaction(name)
	}
	if f.Command == frame.Commit {
		defer c.freeTx(tx)
		return c.commit(f, tx)
	}
	c.freeTx(tx)
	c.Lock()
	tx.abortLocked(c.server.broker.Now())
	c.Unlock()
	tx.freeCredit()
	c.sendReceipt(f)
	return nil
}

// freeCredit gives back the prefetch capacity that the transaction's NACKs have withheld. Call it without the lock.
func (tx *transaction) freeCredit() {
	for _, free := range tx.withheld {
		free()
	}
}

// freeTx returns a finished transaction's memory to the server-wide budget.
func (c *conn) freeTx(tx *transaction) {
	c.server.txMemory.TryResize(&tx.share, c.Account, 0)
	c.Account.Add(-tx.memory - tx.nameBytes)
}

func (c *conn) begin(f *frame.Frame, name string) *fault {
	c.Lock()
	_, exists := c.txs[name]
	full := len(c.txs) >= maxTxs
	if !exists && !full {
		c.txs[name] = &transaction{queues: make(map[string]destination), nameBytes: len(name)}
		c.Account.Add(len(name))
	}
	c.Unlock()
	switch {
	case exists:
		return fail("Transaction exists", "Transaction '%.200s' is already open.", name)
	case full:
		return fail("Too many transactions", "The limit is %d per connection.", maxTxs)
	}
	c.sendReceipt(f)
	return nil
}

// sendInTx adds a message to the named transaction.
func (c *conn) sendInTx(f *frame.Frame, name string, o outgoing) *fault {
	if err := c.authorizeSend(&o.to); err != nil {
		return coreFault(err, o.to.text)
	}
	var size int
	o.msg, size = cloneMessage(o.msg)
	parts := o.parts()
	memory := size + overheadOf(parts)
	c.Lock()
	tx := c.txs[name]
	if tx == nil {
		c.Unlock()
		return noTransaction(name)
	}
	bad := c.checkTxLimitsLocked(len(parts), size)
	if bad == nil && !c.server.txMemory.TryResize(&tx.share, c.Account, int64(tx.memory+memory)) {
		c.Account.CountRefusal()
		bad = fail("Too many transactions", "Open transactions have reached the memory limit of this user or node.")
	}
	if bad == nil {
		tx.sends = append(tx.sends, parts...)
		tx.bytes += size
		tx.memory += memory
		c.Account.Add(memory)
		for _, part := range parts {
			if _, exists := tx.queues[part.to.queue]; !exists && part.to.kind == toQueue {
				tx.queues[part.to.queue] = part.to
			}
		}
	}
	c.Unlock()
	if bad == nil {
		c.sendReceipt(f)
	}
	return bad
}

// overheadOf returns the memory used by the messages' Go structs. This overhead can exceed the payload size
// when a frame has many small headers or many destinations.
func overheadOf(parts []outgoing) int {
	n := len(parts) * int(unsafe.Sizeof(outgoing{}))
	for i := range parts {
		n += len(parts[i].to.text) + len(parts[i].to.topic) + cap(parts[i].msg.Attributes)*int(unsafe.Sizeof(core.Attribute{}))
	}
	return n
}

// cloneMessage returns a copy of the message that does not alias the frame, and the number of bytes copied.
func cloneMessage(m core.Message) (core.Message, int) {
	size := len(m.Body)
	for i := range m.Attributes {
		size += len(m.Attributes[i].Name) + len(m.Attributes[i].Value)
	}
	m.Body = bytes.Clone(m.Body)
	attrs := make([]core.Attribute, len(m.Attributes))
	for i, a := range m.Attributes {
		a.Name, a.Value = strings.Clone(a.Name), bytes.Clone(a.Value)
		attrs[i] = a
	}
	m.Attributes = attrs
	return m, size
}

// checkTxLimitsLocked fails if n more operations of the given total size would exceed the connection's limits.
func (c *conn) checkTxLimitsLocked(n, size int) *fault {
	for _, t := range c.txs {
		n += len(t.sends) + len(t.acks)
		size += t.bytes
	}
	if n > maxTxOps || size > maxTxBytes {
		return fail("Transaction too large", "A connection's open transactions are limited to %d operations and %d bytes in total.", maxTxOps, maxTxBytes)
	}
	return nil
}

// reserveLocked adds an ACK or NACK to the transaction.
//
// The messages stop counting against the prefetch limit right away. If they counted until COMMIT, a client with a
// prefetch of 10 could never receive and acknowledge 11 messages in one transaction. The exception is a NACKed message
// that must not be overtaken.
func (tx *transaction) reserveLocked(s *subscription, seq uint64, action core.SettleAction) *fault {
	n := 0
	s.coveredLocked(seq, func(*delivery) { n++ })
	if n == 0 {
		return nil
	}
	if bad := s.conn.checkTxLimitsLocked(n, 0); bad != nil {
		return bad
	}
	s.coveredLocked(seq, func(d *delivery) {
		d.state = deliveryReserved
		s.usedMessages--
		s.usedBytes -= d.size
		if action == core.SettleReject && d.ordered {
			tx.withheld = append(tx.withheld, s.withholdCreditLocked(1, d.size))
		}
		tx.acks = append(tx.acks, txAck{sub: s, seq: d.seq, action: action})
	})
	s.consumer.Acknowledged()
	s.consumer.WakeLocked()
	return nil
}

// abortLocked undoes the transaction's ACKs and NACKs, leaving the affected messages unacknowledged.
//
// The client may have unsubscribed while the transaction was open. The grace period for ACKs after UNSUBSCRIBE
// therefore starts again, so that the client can still acknowledge those messages; see unsubscribeGrace.
func (tx *transaction) abortLocked(now int64) {
	for _, m := range tx.acks {
		if d := m.sub.unacked.find(m.seq); d != nil {
			d.state = deliveryOpen
			m.sub.usedMessages++
			m.sub.usedBytes += d.size
		}
		m.sub.graceStart = now
	}
}

// commit applies a transaction atomically.
func (c *conn) commit(f *frame.Frame, t *transaction) *fault {
	for _, d := range t.queues {
		if err := c.ensureQueue(d); err != nil {
			return coreFault(err, d.text)
		}
	}
	tx := c.Client.Begin()
	var err error
	for i := range t.sends {
		err = errors.Join(err, c.stage(tx, &t.sends[i]))
	}
	c.Lock()
	for _, m := range t.acks {
		if d := m.sub.unacked.find(m.seq); d != nil {
			err = errors.Join(err, tx.Settle(m.sub.Queue, d.settlement(m.action)))
		}
	}
	n := c.replies.add(reply{receipt: f.Get("receipt"), size: t.bytes})
	c.Unlock()
	if err == nil {
		err = c.commitAsync(tx, func(err error) {
			c.completeReply(n, coreFault(err, ""))
			t.freeCredit()
		})
	}
	if err != nil {
		c.completeReply(n, coreFault(err, ""))
		return nil
	}
	c.Lock()
	for _, m := range t.acks {
		if d := m.sub.unacked.find(m.seq); d != nil {
			c.server.counters.settled(m.action, 1)
			m.sub.settleLocked(d)
			m.sub.unacked.compact()
		}
	}
	c.pruneLocked()
	c.Unlock()
	return nil
}

func isNoQueue(err error) bool { return errors.Is(err, core.ErrNoQueue) }
