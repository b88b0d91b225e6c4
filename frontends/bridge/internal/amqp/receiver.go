package amqp

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// attributeBytes estimates the memory of a converted attribute, not counting its name and value.
const attributeBytes = 96

// receiver implements [driver.Receiver].
type receiver struct {
	link
	o driver.ReceiverOptions

	// Used only by the reading goroutine.
	receiving, tooLarge bool // more frames of the current message follow; it is being discarded
	id                  uint32

	// Guarded by conn.mu.
	message   []byte // the frames of the current message so far
	unsettled int
	skipped   int // messages that were too large, and that the remote still counts as unsettled
}

// Receiver implements [driver.Conn].
func (c *conn) Receiver(ctx context.Context, o driver.ReceiverOptions, fail func(error)) (driver.Receiver, error) {
	r := &receiver{link: link{conn: c, ctx: ctx, fail: fail}, o: o}
	r.onTransfer = r.transfer
	a := &wire.Attach{
		Receiver:   true,
		SenderMode: wire.Some(wire.ModeUnsettled),
		Source:     terminus(wire.TypeSource, o.Address),
		Target:     wire.Terminus{Type: wire.TypeTarget},
	}
	a.Source.Outcomes = outcomes()
	a.Source.DefaultOutcome = wire.State{Outcome: wire.TypeReleased}
	if o.Selector != "" {
		selector := wire.AppendBytes(wire.AppendDescriptor(nil, wire.TypeSelectorFilter), wire.CodeString, o.Selector)
		a.Source.Filter = wire.Map(wire.Symbol("jms-selector"), selector)
	}
	if o.Background {
		lowest := wire.AppendNumber(nil, wire.CodeInt, math.MaxUint32) // -1
		a.Properties = wire.Map(wire.Symbol("priority"), lowest, wire.Symbol("rabbitmq:priority"), lowest)
		if c.peer == convert.ActiveMQ && !strings.Contains(o.Address, "?") {
			a.Source.Address += "?consumer.priority=-1"
		}
	}
	if err := r.attach(a); err != nil {
		return nil, err
	}
	c.mu.Lock()
	ignored := o.Selector != "" && !r.filtered
	c.mu.Unlock()
	if ignored {
		r.Close()
		return nil, errors.New("the remote does not support selectors for this address")
	}
	o.Working()
	return r, nil
}

// Grant implements [driver.Receiver].
func (r *receiver) Grant(n int) error {
	return r.conn.write(func(b []byte) []byte {
		credit := uint32(max(n-r.unsettled, 0))
		if credit > 0 && r.conn.peer == convert.LeaseMQ {
			// LeaseMQ limits the unsettled messages to the highest credit so far.
			credit += uint32(r.skipped)
		}
		if credit == r.credit {
			return nil
		}
		r.credit = credit
		return r.append(b, &wire.Flow{
			NextIncomingID: wire.Some(r.nextIncoming), Window: wire.Window{Incoming: openWindow, Outgoing: openWindow},
			Handle: wire.Some(0), DeliveryCount: wire.Some(r.deliveryCount), Credit: wire.Some(credit),
		})
	})
}

// transfer handles a transfer frame.
func (r *receiver) transfer(t *wire.Transfer, payload []byte) error {
	c := r.conn
	if !r.receiving {
		r.id = t.ID.N
		r.tooLarge = false
		if !t.ID.Set {
			return fmt.Errorf("%w: a delivery has no ID", wire.ErrMalformed)
		}
	}
	r.receiving = t.More && !t.Aborted
	// A slice that grows by appending can have twice its length.
	if err := c.o.Account.Reserve(context.Background(), 2*len(payload)); err != nil {
		return err
	}
	c.mu.Lock()
	r.nextIncoming++
	r.message = append(r.message, payload...)
	r.tooLarge = r.tooLarge || len(r.message) > c.o.MaxBodyBytes+core.MaxAttributeBytes
	message := r.message
	deliver := !r.receiving && !t.Aborted && !r.ended
	if !r.receiving || r.tooLarge || r.ended {
		r.discardLocked()
	}
	if !r.receiving {
		r.deliveryCount = r.deliveryCount + 1
		r.credit = max(r.credit, 1) - 1
	}
	if deliver {
		r.unsettled++
	}
	c.mu.Unlock()
	if deliver {
		r.deliver(message)
	}
	return nil
}

func (r *receiver) discardLocked() {
	r.conn.o.Account.Add(-2 * len(r.message))
	r.message = nil
}

// deliver converts a message and passes it to the bridge.
func (r *receiver) deliver(message []byte) {
	c := r.conn
	in := driver.Incoming{Token: r.id}
	var s convert.Sections
	if in.Err = s.Parse(message); in.Err == nil && !r.tooLarge {
		in.Err = c.decode(&s, &in)
	}
	tooLargeToDeadLetter := in.Err != nil && len(message) > c.o.MaxBodyBytes
	if r.tooLarge || tooLargeToDeadLetter {
		// Every outcome makes some broker discard the message, so it gets none.
		c.mu.Lock()
		r.unsettled--
		r.skipped++
		c.mu.Unlock()
		r.o.Skip(fmt.Errorf("a message exceeds the limit of %d bytes, and stays at the remote", c.o.MaxBodyBytes))
		return
	}
	if in.Err != nil {
		in.Message = core.Message{Body: message}
	}
	in.Bytes = cap(message)
	for _, a := range in.Message.Attributes {
		in.Bytes += attributeBytes + len(a.Name) + len(a.Value)
	}
	if err := r.o.Deliver(in); err != nil {
		r.fail(err)
	}
}

// Accept implements [driver.Receiver].
func (r *receiver) Accept(batch []driver.Incoming) error {
	return r.conn.write(func(b []byte) []byte {
		r.unsettled -= len(batch)
		for len(batch) > 0 {
			first := batch[0].Token.(uint32)
			n := uint32(1)
			for int(n) < len(batch) && batch[n].Token.(uint32) == first+n && first+n != 0 {
				n++
			}
			b = r.append(b, &wire.Disposition{
				Receiver: true,
				First:    first,
				Last:     wire.Some(first + n - 1),
				Settled:  true,
				State:    wire.State{Outcome: wire.TypeAccepted},
			})
			batch = batch[n:]
		}
		return b
	})
}

// Close implements [driver.Receiver].
func (r *receiver) Close() {
	r.link.Close()
	r.conn.mu.Lock()
	defer r.conn.mu.Unlock()
	r.discardLocked()
}
