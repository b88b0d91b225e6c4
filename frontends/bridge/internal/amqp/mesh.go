package amqp

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/destination"
)

// Site implements [driver.MeshConn].
func (c *conn) Site() string { return c.site }

// ReportsDemand implements [driver.MeshConn].
func (c *conn) ReportsDemand() bool { return c.peer == convert.LeaseMQ }

// Demand implements [driver.MeshConn].
func (c *conn) Demand(ctx context.Context, prefix string) (all []core.Demand, err error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	l := &link{conn: c, ctx: ctx, fail: fail}
	err = l.attach(&wire.Attach{
		Source:               wire.Terminus{Type: wire.TypeSource},
		Target:               wire.Terminus{Type: wire.TypeTarget},
		InitialDeliveryCount: wire.Some(0),
		Properties: wire.Map(wire.Symbol(convert.DemandProperty),
			wire.AppendBytes(nil, wire.CodeString, prefix)),
	})
	if err != nil {
		return nil, err
	}
	l.Close()
	c.mu.Lock()
	report := l.demand
	c.mu.Unlock()
	if report.IsNull() {
		return nil, errors.New("the remote does not report demand: remove on_demand")
	}
	for e := report.Elements(wire.CodeList); e.Left > 0; {
		d := core.Demand{Queue: string(e.Next().Content()), Selector: string(e.Next().Content())}
		if d.At, err = strconv.ParseInt(string(e.Next().Content()), 10, 64); err != nil {
			return nil, errors.New("the remote's report of demand is malformed")
		}
		all = append(all, d)
	}
	return all, nil
}

// HasTemporaries implements [driver.MeshConn].
func (c *conn) HasTemporaries() bool { return c.peer == convert.LeaseMQ || c.peer == convert.ActiveMQ }

// ReplySender implements [driver.MeshConn].
func (c *conn) ReplySender(ctx context.Context, to destination.Name, fail func(error)) (driver.Sender, string, error) {
	address := convert.Address(to)
	s, err := c.Sender(ctx, address, func(err error) { fail(replyError(err, address)) })
	if err != nil {
		return nil, "", err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	replies := s.(*sender)
	replies.temporary = address
	return s, replies.owner, nil
}

// ReplyReceiver implements [driver.MeshConn].
func (c *conn) ReplyReceiver(
	ctx context.Context, from destination.Name, owner string, o driver.ReceiverOptions, fail func(error),
) (driver.Receiver, error) {
	address := convert.Address(from)
	r := &receiver{link: link{conn: c, ctx: ctx, fail: func(err error) { fail(replyError(err, address)) }}, o: o}
	r.onTransfer = r.transfer
	return r, r.attach(&wire.Attach{
		Receiver: true, SenderMode: wire.Some(wire.ModeUnsettled), Target: wire.Terminus{Type: wire.TypeTarget},
		Source:     wire.Terminus{Type: wire.TypeSource, Address: address},
		Properties: wire.Map(wire.Symbol(convert.OwnerProperty), wire.AppendBytes(nil, wire.CodeString, owner)),
	})
}

// detachError is the reason for which the remote has closed a link.
type detachError struct {
	error
	condition, description string
}

// replyError adds the meaning that a failure has for a link with replies.
func replyError(err error, address string) error {
	detached, _ := errors.AsType[detachError](err)
	switch detached.condition {
	case wire.NotFound, wire.ResourceDeleted:
		return fmt.Errorf("%w: %w", driver.ErrGone, err)
	case wire.InternalError:
		if detached.description == address { // ActiveMQ gives only the address as the reason
			return fmt.Errorf("%w: %w", driver.ErrGone, err)
		}
	case wire.ResourceLocked:
		return fmt.Errorf("%w: %w", destination.ErrInUse, err)
	case convert.OtherOwner:
		return destination.ErrOtherOwner
	}
	return err
}
