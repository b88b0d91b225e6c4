package amqp

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/wait"
)

// openWindow is the session window that the bridge announces. Link credit limits the remote instead.
const openWindow = math.MaxInt32

// link is a session with one link, whose handle is 0.
type link struct {
	conn    *conn
	channel uint16
	ctx     context.Context
	fail    func(error)
	changed chan struct{} // signaled after each frame that the link's goroutine may be waiting for
	// One of these handles the frames of its role. It runs on the reading goroutine.
	onTransfer    func(*wire.Transfer, []byte) error
	onDisposition func(*wire.Disposition)
	onEnd         func(*wire.Error) // optional; runs under conn.mu when the remote ends the session

	// Guarded by conn.mu.
	begun, attached            bool // by the remote
	ended, endedByRemote       bool
	filtered                   bool       // the remote's source has a filter
	ordered                    bool       // the remote offers convert.OrderedCapability
	owner                      string     // see convert.OwnerProperty
	demand                     wire.Value // see convert.DemandProperty
	maxMessageBytes            uint64     // 0 for no limit
	nextIncoming, nextOutgoing uint32
	window                     uint32 // transfer frames that the remote accepts
	deliveryCount, credit      uint32
}

// attach begins the session, attaches the link and waits for the remote's response.
func (l *link) attach(a *wire.Attach) error {
	c := l.conn
	a.Name = c.o.ClientID + "." + core.NewMessageID().String()
	l.changed = make(chan struct{}, 1)
	full := false
	err := c.write(func(b []byte) []byte {
		for c.links[l.channel] != nil {
			l.channel++
		}
		if full = int(l.channel) > c.channelMax; full {
			return nil
		}
		c.links[l.channel] = l
		return l.append(l.append(b, &wire.Begin{Window: wire.Window{Incoming: openWindow, Outgoing: openWindow}}), a)
	})
	if full {
		return fmt.Errorf("the remote allows only %d sessions per connection, and each queue needs one", c.channelMax+1)
	}
	if err == nil {
		timeout := time.AfterFunc(2*driver.KeepAlive, func() {
			c.o.Fail(errors.New("the remote did not respond to an attach frame"))
		})
		defer timeout.Stop()
		err = l.await(func() bool { return l.attached })
	}
	if err != nil {
		l.Close()
	}
	return err
}

func (l *link) append(b []byte, body wire.Body) []byte {
	return l.conn.encoder.Append(b, wire.Frame{Channel: l.channel, Body: body})
}

// await waits until ready, which runs under conn.mu, returns true.
func (l *link) await(ready func() bool) error {
	for {
		l.conn.mu.Lock()
		ok := ready()
		l.conn.mu.Unlock()
		if ok {
			return context.Cause(l.ctx)
		}
		select {
		case <-l.changed:
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		}
	}
}

// handle handles a frame of the link's session. An error ends the connection.
func (l *link) handle(f wire.Frame) error {
	switch body := f.Body.(type) {
	case *wire.Transfer:
		if l.onTransfer == nil {
			return unexpected(body)
		}
		return l.onTransfer(body, f.Payload)
	case *wire.Disposition:
		if l.onDisposition != nil && body.Receiver {
			l.onDisposition(body)
		}
		return nil
	}
	c := l.conn
	sends := l.onTransfer == nil
	c.mu.Lock()
	defer c.mu.Unlock()
	switch body := f.Body.(type) {
	case *wire.Begin:
		l.nextIncoming = body.NextOutgoingID
		l.window = body.Incoming
	case *wire.Attach:
		// A remote refuses a link with a null terminus, and then sends the reason in a detach frame.
		l.maxMessageBytes = body.MaxMessageSize
		if sends {
			l.attached = body.Target.Type != 0
			l.ordered = slices.Contains(body.Offered, convert.OrderedCapability)
			l.demand = slices.Clone(body.Properties.Lookup(convert.DemandProperty))
			l.owner = string(body.Properties.Lookup(convert.OwnerProperty).Content())
		} else {
			l.attached = body.Source.Type != 0
			l.deliveryCount = body.InitialDeliveryCount.N
			l.filtered = body.Source.Filter.Elements(wire.CodeMap).Left > 0
		}
	case *wire.Flow:
		l.window = wire.Remaining(body.Incoming, body.NextIncomingID.N, l.nextOutgoing)
		if sends && body.Handle.Set && body.Credit.Set {
			l.credit = wire.Remaining(body.Credit.N, body.DeliveryCount.N, l.deliveryCount)
		}
	case *wire.Detach:
		l.fail(detachError{ended("closed the link", &body.Error), body.Error.Condition, body.Error.Description})
	case *wire.End:
		if l.onEnd != nil && !l.ended {
			l.onEnd(&body.Error)
		}
		l.fail(ended("ended the session", &body.Error))
		delete(c.remote, f.Channel)
		l.endedByRemote = true
		if l.ended {
			delete(c.links, l.channel)
		}
	default:
		return unexpected(body)
	}
	wait.Signal(l.changed)
	return nil
}

// Close detaches the link and ends its session. It does not wait for the remote.
func (l *link) Close() {
	_ = l.conn.write(func(b []byte) []byte { // write reports its failure
		l.ended = true
		if l.endedByRemote {
			delete(l.conn.links, l.channel)
		} else {
			b = l.append(b, &wire.Detach{Closed: true})
		}
		return l.append(b, &wire.End{})
	})
}

// terminus returns the remote's end of a link to a queue.
func terminus(d wire.Descriptor, address string) wire.Terminus {
	t := wire.Terminus{Type: d, Address: address}
	if address != "" && !strings.HasPrefix(address, "/") && !strings.Contains(address, "://") {
		t.Capabilities = []string{"queue"} // Artemis would otherwise create a topic
	}
	return t
}
