package stomp

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/bulk"
)

// transaction buffers operations until COMMIT. Only the goroutine that reads the client's frames modifies it.
type transaction struct {
	*dest.Tx
	acks     []txAck
	withheld []func() // see withholdCreditLocked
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

// txLimitFault converts a [dest.ErrLimit] from a transaction to the contents of an ERROR frame.
func txLimitFault(err error) *fault {
	message := "Too many transactions"
	if errors.Is(err, dest.ErrTxTooLarge) {
		message = "Transaction too large"
	}
	return fail(message, "%s", textAfter(err, dest.ErrLimit))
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
	tx := c.txs[name]
	delete(c.txs, name)
	if tx == nil {
		return noTransaction(name)
	}
	if f.Command == frame.Commit {
		defer tx.End()
		return c.commit(f, tx)
	}
	tx.ReportRollback(tx.settlements)
	tx.End()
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

func (c *conn) begin(f *frame.Frame, name string) *fault {
	if c.txs[name] != nil {
		return fail("Transaction exists", "Transaction '%.200s' is already open.", name)
	}
	tx, err := c.dest.Begin()
	if err != nil {
		return txLimitFault(err)
	}
	tx.Charge(len(name))
	c.txs[strings.Clone(name)] = &transaction{Tx: tx}
	c.sendReceipt(f)
	return nil
}

// sendInTx adds a message to the named transaction. The label is the frame's destination header.
func (c *conn) sendInTx(f *frame.Frame, name string, o dest.Outgoing, label string) *fault {
	for _, t := range o.Targets {
		if err := c.dest.AuthorizeSend(t); err != nil {
			return coreFault(err, label)
		}
	}
	tx := c.txs[name]
	if tx == nil {
		return noTransaction(name)
	}
	var size, headerBytes int
	for _, h := range f.Headers { // the message's strings can keep all headers in memory
		headerBytes += len(h.Name) + len(h.Value)
	}
	o.Message, size = cloneMessage(o.Message)
	o.Targets = slices.Clone(o.Targets)
	switch err := tx.Send(o, o.TotalBytes(size), headerBytes); {
	case errors.Is(err, dest.ErrLimit):
		return txLimitFault(err)
	case err != nil:
		return coreFault(err, label)
	}
	c.sendReceipt(f)
	return nil
}

// cloneMessage returns a copy of the message that does not alias the frame, and the number of bytes copied.
func cloneMessage(m core.Message) (core.Message, int) {
	size := len(m.Body)
	for i := range m.Attributes {
		size += len(m.Attributes[i].Name) + len(m.Attributes[i].Value)
	}
	m.Body = bulk.Clone(m.Body)
	attrs := make([]core.Attribute, len(m.Attributes))
	for i, a := range m.Attributes {
		a.Name = strings.Clone(a.Name)
		a.Value = bytes.Clone(a.Value)
		attrs[i] = a
	}
	m.Attributes = attrs
	return m, size
}

// hasAt reports whether the transaction has ack at the given position.
func (tx *transaction) hasAt(i uint32, ack txAck) bool {
	return int(i) < len(tx.acks) && tx.acks[i] == ack
}

// reserveLocked adds an ACK or NACK to the transaction. The subscription is nil if it has ended and has no messages left.
//
// The messages stop counting against the prefetch limit right away. If they counted until COMMIT, a client with a
// prefetch of 10 could never receive and acknowledge 11 messages in one transaction. The exception is a NACKed message
// that must not be overtaken.
func (tx *transaction) reserveLocked(s *subscription, seq uint64, action core.SettleAction) *fault {
	var named *delivery
	if s != nil {
		named = s.unacked.find(seq)
	}
	switch {
	case s != nil && s.mode == ackAuto:
		return nil
	case named == nil, named.state != deliveryOpen && !tx.hasAt(named.txIndex, txAck{s, seq, action}):
		// COMMIT must apply every operation or none, and another consumer may have the message by now.
		return fail("Message not found",
			"The transaction refers to a message that has already been acknowledged, rejected or requeued.")
	}
	n := 0
	s.coveredLocked(seq, func(*delivery) { n++ })
	if err := tx.CountAcks(n); err != nil {
		return txLimitFault(err)
	}
	s.coveredLocked(seq, func(d *delivery) {
		d.state = deliveryReserved
		d.txIndex = uint32(len(tx.acks))
		s.usedMessages--
		s.usedBytes -= d.size
		if action == core.SettleReject && d.ordered {
			tx.withheld = append(tx.withheld, s.withholdCreditLocked(1, d.size))
		}
		tx.acks = append(tx.acks, txAck{sub: s, seq: d.seq, action: action})
	})
	if action == core.SettleDelete && s.usedMessages == 0 {
		s.consumer.ContinueGroupLocked()
	}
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

// settlements visits the transaction's ACKs and NACKs.
func (tx *transaction) settlements(visit func(queue string, s core.Settlement)) {
	for _, m := range tx.acks {
		m.sub.conn.Lock()
		s := m.sub.unacked.find(m.seq).settlement(m.action) // only its transaction can settle a reserved delivery
		m.sub.conn.Unlock()
		visit(m.sub.Queue, s)
	}
}

// commit applies a transaction atomically.
func (c *conn) commit(f *frame.Frame, t *transaction) *fault {
	if target, err := t.EnsureQueues(); err != nil {
		return coreFault(err, target.Label)
	}
	receipt := f.Get("receipt")
	t.Confirmed = receipt != ""
	n := c.reserveReply(reply{receipt: receipt, size: t.Bytes()})
	err := t.Commit(t.settlements, func(err error) {
		c.completeReply(n, coreFault(err, ""))
		t.freeCredit()
	})
	if err != nil {
		c.completeReply(n, coreFault(err, ""))
		return nil
	}
	c.Lock()
	for _, m := range t.acks {
		if m.action == core.SettleDelete {
			m.sub.consumer.Acknowledged()
		}
		if d := m.sub.unacked.find(m.seq); d != nil {
			m.sub.settleLocked(d)
			m.sub.unacked.compact()
		}
	}
	c.pruneLocked()
	c.Unlock()
	return nil
}

func isNoQueue(err error) bool { return errors.Is(err, core.ErrNoQueue) }
