package stomp

import (
	"context"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// ackID names a delivery, without a colon: by its connection, its subscription there,
// and its number of that. A client may come back and then acknowledge what its last
// connection was given: that must hit no other message.
type ackID struct {
	session     string // the first sessionBytes of conn.session
	number, seq uint64
}

// sessionBytes is how much of the name of a session tells its deliveries from others.
const sessionBytes = 8

func (s *subscription) appendAckID(b []byte, seq uint64) []byte {
	b = append(b, s.conn.session[:sessionBytes]...)
	b = strconv.AppendUint(append(b, '-'), s.number, 10)
	return strconv.AppendUint(append(b, '-'), seq, 10)
}

// parseAckID reads what appendAckID wrote.
func parseAckID(text string) (id ackID, ok bool) {
	session, rest, _ := strings.Cut(text, "-")
	number, seq, _ := strings.Cut(rest, "-")
	id.session = session
	var err, err2 error
	id.number, err = strconv.ParseUint(number, 10, 64)
	id.seq, err2 = strconv.ParseUint(seq, 10, 64)
	return id, len(session) == sessionBytes && err == nil && err2 == nil
}

// messageIDBytes is the length of a message id, before what names the delivery.
const messageIDBytes = 36

// deliveryOf returns which delivery an ACK or NACK is of.
func (c *conn) deliveryOf(f *frame.Frame) (delivery ackID, bad *fault) {
	name := "message-id"
	if c.version == frame.V12 {
		name = "id"
	}
	value, there := f.Lookup(name)
	if !there {
		return delivery, missingHeader(f.Command, name)
	}
	id, ok := value, true
	if c.version != frame.V12 {
		if ok = len(value) > messageIDBytes+1; ok {
			id = value[messageIDBytes+1:]
		}
	}
	if ok {
		delivery, ok = parseAckID(id)
	}
	if !ok {
		wants := "that of a MESSAGE"
		if c.version == frame.V12 {
			wants = "the header 'ack' of a MESSAGE"
		}
		return delivery, fail("Message not found", "'%s' of %s is '%.200s', and must be %s.", name, f.Command, value, wants)
	}
	return delivery, nil
}

// acknowledge settles what an ACK or NACK names.
func (c *conn) acknowledge(f *frame.Frame) *fault {
	id, bad := c.deliveryOf(f)
	if bad != nil {
		return bad
	}
	action := core.SettleDelete
	if f.Command == frame.Nack {
		if action, bad = c.rejection(f); bad != nil {
			return bad
		}
	}
	name := f.Get("transaction")
	if id.session != c.session[:sessionBytes] {
		return c.acknowledgeOld(f, name)
	}
	number, seq := id.number, id.seq
	c.mu.Lock()
	var tx *transaction
	if name != "" {
		if tx = c.txs[name]; tx == nil {
			c.mu.Unlock()
			return noTransaction(name)
		}
	}
	s := c.byNumber[number]
	if number == 0 || number > c.subCount || s != nil && (seq == 0 || seq > s.last) {
		c.mu.Unlock()
		return fail("Message not found", "%s names a message that was never delivered on this connection.", f.Command)
	}
	if tx != nil {
		if bad = tx.reserveLocked(s, seq, action); bad == nil {
			c.receiptLocked(f) // before a message that there is credit for now
		}
		c.mu.Unlock()
		return bad
	}
	batch, settled := s.takeLocked(seq, action)
	n := uint64(0)
	if len(batch) > 0 {
		n = c.answers.push(answer{receipt: f.Get("receipt")})
		c.forgetLocked()
	}
	c.mu.Unlock()
	if len(batch) == 0 {
		c.receiptNow(f) // settled before, or delivered in auto mode
		return nil
	}
	c.server.counters.settled(action, len(batch))
	c.settleFor(n, s.queue, batch, settled)
	return nil
}

// acknowledgeOld answers an ACK or NACK of what another connection was given. It has
// been given back when that ended, so that there is nothing to do: an ERROR would end
// this connection too, and make what it holds old in turn. But a transaction is all or
// nothing.
func (c *conn) acknowledgeOld(f *frame.Frame, transaction string) *fault {
	if transaction != "" {
		return fail("Message not found", "%s names a message of another connection in a transaction.", f.Command)
	}
	c.receiptNow(f)
	return nil
}

// rejection returns what a NACK does.
func (c *conn) rejection(f *frame.Frame) (core.SettleAction, *fault) {
	deadLetter := c.server.options.NackToDeadLetter
	switch v, ok := f.Lookup("requeue"); {
	case !ok:
	case isFalse(v):
		deadLetter = true
	case isTrue(v):
		deadLetter = false
	default:
		return 0, invalidHeader("requeue", v, "true or false")
	}
	if deadLetter {
		return core.SettleDeadLetter, nil
	}
	return core.SettleReject, nil
}

// coveredLocked calls visit with the open deliveries that an ACK of seq is of.
func (s *subscription) coveredLocked(seq uint64, visit func(d *delivery)) {
	if s == nil || s.mode == ackAuto {
		return
	}
	if s.mode == ackIndividual {
		if d := s.ledger.find(seq); d != nil && d.state == deliveryOpen {
			visit(d)
		}
		return
	}
	s.ledger.each(func(d *delivery) bool {
		if d.seq > seq {
			return false
		}
		if d.state == deliveryOpen {
			visit(d)
		}
		return true
	})
}

// takeLocked settles in the ledger what an ACK of seq is of, and returns what the
// core is to do, and what to call when it has.
func (s *subscription) takeLocked(seq uint64, action core.SettleAction) (batch []core.Settlement, settled func()) {
	settled = func() {}
	if s == nil {
		return nil, settled
	}
	used, bytes := s.used, s.unacked
	s.coveredLocked(seq, func(d *delivery) {
		batch = append(batch, d.settlement(action))
		s.settleLocked(d)
	})
	switch {
	case len(batch) == 0:
		return nil, settled
	case action != core.SettleDelete:
		settled = s.holdLocked(used-s.used, bytes-s.unacked)
	}
	s.ledger.tidy()
	s.ready.Signal()
	return batch, settled
}

// holdLocked takes back the credit of what was just rejected, until the function that
// it returns is called: a message that comes back goes before those behind it, which
// would be sent for that credit else.
func (s *subscription) holdLocked(messages int, bytes int64) (free func()) {
	s.used += messages
	s.unacked += bytes
	return func() {
		s.conn.mu.Lock()
		defer s.conn.mu.Unlock()
		s.used -= messages
		s.unacked -= bytes
		s.ready.Signal()
	}
}

// settleFor settles a batch, on which answer n depends. A message that is not
// there any more has been purged or has expired: that is no error. It calls settled
// when that has happened, or cannot.
func (c *conn) settleFor(n uint64, queue string, batch []core.Settlement, settled func()) {
	err := c.settleParts(queue, batch, func(_ []error, err error) {
		settled()
		if err != nil {
			c.settleAnswer(n, coreFault(err, ""))
			return
		}
		c.settleAnswer(n, nil)
	})
	if err != nil {
		settled()
	}
	switch {
	case err == nil:
	case isNoQueue(err):
		c.settleAnswer(n, nil) // all its messages are gone
	default:
		c.settleAnswer(n, coreFault(err, ""))
	}
}

// maxSettle is how many deliveries one Change settles. One ACK may be for 100,000: all
// other clients would wait until they are through.
const maxSettle = 1000

// settleParts is core's SettleAsync, but that it waits for all parts before the last one.
// No lock may be held.
func (c *conn) settleParts(queue string, batch []core.Settlement, done func([]error, error)) error {
	for len(batch) > maxSettle {
		if _, err := c.client.Settle(context.WithoutCancel(c.ctx), queue, batch[:maxSettle], nil); err != nil {
			return err
		}
		batch = batch[maxSettle:]
	}
	return c.client.SettleAsync(queue, batch, done)
}
