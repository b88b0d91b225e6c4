// Package amqptest is a minimal AMQP 1.0 client for tests. It also lets a test send and read any frame.
package amqptest

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"slices"
	"time"

	"github.com/leasemq/broker/frontends/amqp/wire"
)

// Timeout bounds each write and each wait for a response. It only guards against hangs.
const Timeout = time.Minute

// Options controls [Connect]. The zero value skips SASL.
type Options struct {
	SASL   *wire.SASLInit
	Open   wire.Open // an empty container ID gets a random value
	Window uint32    // the session's incoming window; 0 for no limit
}

// Plain returns the credentials for SASL PLAIN.
func Plain(user, password string) *wire.SASLInit {
	return &wire.SASLInit{Mechanism: "PLAIN", Response: []byte("\x00" + user + "\x00" + password)}
}

// Client is one connection with a session on channel 0. It starts no goroutine. Only Close is safe for concurrent use.
// The broker's errors have the type *wire.Error, including a refused login.
type Client struct {
	Remote *wire.Open // the broker's open frame
	Window uint32     // the incoming window that Flow announces

	conn                            net.Conn
	reader                          *wire.Reader
	kept                            []wire.Frame // read while waiting for another frame
	partial                         *Delivery
	counts                          map[uint32]uint32 // the delivery count of each link
	handles, sent, framesIn, frames uint32
}

// New returns a client that has sent nothing yet.
func New(conn net.Conn) *Client {
	return &Client{conn: conn, reader: wire.NewReader(conn, nil), counts: map[uint32]uint32{}}
}

// Connect logs in, opens the connection and begins a session.
func Connect(conn net.Conn, o Options) (*Client, error) {
	c := New(conn)
	if o.SASL != nil {
		if err := c.Greet(wire.SASLHeader); err != nil {
			return c, err
		}
		if err := c.Write(o.SASL); err != nil {
			return c, err
		}
		if outcome, err := Await[*wire.SASLOutcome](c, nil); err != nil {
			return c, err
		} else if outcome.Code != wire.SASLOK {
			return c, &wire.Error{
				Condition:   wire.UnauthorizedAccess,
				Description: fmt.Sprint("SASL outcome ", outcome.Code),
			}
		}
	}
	o.Open.ContainerID = cmp.Or(o.Open.ContainerID, rand.Text())
	c.Window = cmp.Or(o.Window, math.MaxInt32)
	if err := c.Greet(wire.Header); err != nil {
		return c, err
	}
	err := c.Write(&o.Open)
	if err == nil {
		c.Remote, err = Await[*wire.Open](c, nil)
	}
	if err == nil {
		// A refusal says more.
		_ = c.Write(&wire.Begin{Window: wire.Window{Incoming: c.Window, Outgoing: math.MaxInt32}})
		_, err = Await[*wire.Begin](c, nil)
	}
	c.kept = nil
	return c, err
}

// Greet sends a protocol header, and fails unless the broker responds with the same one.
func (c *Client) Greet(header string) error {
	if err := c.WriteBytes([]byte(header)); err != nil {
		return err
	}
	if err := c.conn.SetReadDeadline(time.Now().Add(Timeout)); err != nil {
		return err
	}
	got, err := c.reader.ReadHeader()
	if err == nil && got != header {
		return &wire.Error{
			Condition:   wire.UnauthorizedAccess,
			Description: fmt.Sprintf("the broker responded with the header %q", got),
		}
	}
	return err
}

// Close closes the socket without a close frame, as if the client had crashed.
func (c *Client) Close() error { return c.conn.Close() }

// WriteBytes sends raw bytes.
func (c *Client) WriteBytes(b []byte) error {
	_ = c.conn.SetWriteDeadline(time.Now().Add(Timeout)) // if this fails, so does the write
	_, err := c.conn.Write(b)
	return err
}

// Write sends a frame on channel 0.
func (c *Client) Write(body wire.Body) error {
	return c.WriteBytes(new(wire.Encoder).Append(nil, wire.Frame{Body: body}))
}

// Next returns the first frame that matches, and keeps the others for later calls. Its error is the broker's if a close
// frame does not match, and wraps os.ErrDeadlineExceeded after the wait.
func (c *Client) Next(wait time.Duration, match func(wire.Frame) bool) (wire.Frame, error) {
	if i := slices.IndexFunc(c.kept, match); i >= 0 {
		f := c.kept[i]
		c.kept = slices.Delete(c.kept, i, i+1)
		return f, nil
	}
	_ = c.conn.SetReadDeadline(time.Now().Add(wait)) // if this fails, so does the read
	for {
		f, err := c.reader.Read()
		if f.Body != nil { // copy the frame, because the next read overwrites it
			f, err = wire.NewReader(bytes.NewReader(new(wire.Encoder).Append(nil, f)), nil).Read()
		}
		switch body := f.Body.(type) {
		case *wire.Transfer:
			c.framesIn++
			if !body.More {
				c.counts[body.Handle]++
			}
		case *wire.Flow:
			if body.Drain {
				c.counts[body.Handle.N] = body.DeliveryCount.N
			}
		}
		if err != nil || match(f) {
			return f, err
		}
		if end, ok := f.Body.(*wire.Close); ok {
			return f, cmp.Or(failure(end.Error), io.EOF)
		} else if f.Body != nil {
			c.kept = append(c.kept, f)
		}
	}
}

// Await returns the first body of the type T that matches. A nil function matches any.
func Await[T wire.Body](c *Client, match func(T) bool) (T, error) {
	f, err := c.Next(Timeout, func(f wire.Frame) bool {
		body, ok := f.Body.(T)
		return ok && (match == nil || match(body))
	})
	body, _ := f.Body.(T)
	return body, err
}

func failure(e wire.Error) error {
	if e.Condition == "" {
		return nil
	}
	return &e
}

// Attach chooses a handle and, unless it is set, a name for a link. It returns the broker's frame, which has that handle.
func (c *Client) Attach(a wire.Attach) (*wire.Attach, error) {
	c.handles++
	a.Handle = c.handles
	a.Name = cmp.Or(a.Name, rand.Text())
	_ = c.Write(&a) // the broker's close frame says more
	got, err := Await(c, func(b *wire.Attach) bool { return b.Handle == a.Handle })
	if err != nil {
		return got, err
	}
	terminus := got.Target
	if a.Receiver {
		terminus = got.Source
	}
	if terminus.Type == 0 {
		err = c.Detach(a.Handle, true)
	}
	return got, err
}

// Sender describes a link that sends to an address. The empty address is the anonymous relay.
func Sender(address string) wire.Attach {
	return wire.Attach{
		Target:               wire.Terminus{Type: wire.TypeTarget, Address: address},
		InitialDeliveryCount: wire.Some(0),
	}
}

// Receiver describes a link that receives from an address.
func Receiver(address string) wire.Attach {
	return wire.Attach{Receiver: true, Source: wire.Terminus{Type: wire.TypeSource, Address: address}}
}

// Coordinator describes a link for [Client.Declare] and [Client.Discharge].
func Coordinator() wire.Attach {
	return wire.Attach{Target: wire.Terminus{Type: wire.TypeCoordinator}, InitialDeliveryCount: wire.Some(0)}
}

// Detach detaches or closes a link, and returns the error in the broker's detach frame.
func (c *Client) Detach(link uint32, closed bool) error {
	_ = c.Write(&wire.Detach{Handle: link, Closed: closed}) // the broker's close frame says more
	d, err := Await(c, func(d *wire.Detach) bool { return d.Handle == link })
	if err != nil {
		return err
	}
	return failure(d.Error)
}

// Transfer sends an encoded message without waiting, and returns its delivery ID. It ignores the link's credit.
func (c *Client) Transfer(t wire.Transfer, message []byte) (id uint32, err error) {
	id = c.sent
	c.sent = c.sent + 1
	t.ID = wire.Some(id)
	t.Tag = fmt.Append(nil, id)
	t.Format = wire.Some(t.Format.N)
	var b []byte
	for t.More = true; t.More; c.frames++ {
		b, message = new(wire.Encoder).AppendTransfer(b, 0, &t, message, wire.MaxFrameBytes)
	}
	return id, c.WriteBytes(b)
}

// Send sends an encoded message, in the transaction tx unless that is nil, and waits for the outcome.
func (c *Client) Send(link uint32, tx, message []byte) (state wire.State, err error) {
	// The next read fails too.
	id, _ := c.Transfer(wire.Transfer{Handle: link, State: wire.State{Transaction: tx}}, message)
	f, err := c.Next(Timeout, func(f wire.Frame) bool {
		d, ok := f.Body.(*wire.Disposition)
		settles := ok && d.Receiver && id-d.First <= d.Last.Or(d.First)-d.First
		return settles || detaches(f, link)
	})
	switch body := f.Body.(type) {
	case *wire.Disposition:
		return body.State, failure(body.State.Error)
	case *wire.Detach:
		return state, &body.Error
	}
	return state, err
}

func detaches(f wire.Frame, link uint32) bool {
	d, ok := f.Body.(*wire.Detach)
	return ok && d.Handle == link
}

// Flow sets a link's credit, counted from the messages that have been read, and renews the session's window.
func (c *Client) Flow(link, credit uint32, drain bool) error {
	return c.Write(&wire.Flow{
		NextIncomingID: wire.Some(c.framesIn),
		Window:         wire.Window{NextOutgoingID: c.frames, Incoming: c.Window, Outgoing: math.MaxInt32},
		Handle:         wire.Some(link),
		DeliveryCount:  wire.Some(c.counts[link]),
		Credit:         wire.Some(credit),
		Drain:          drain,
	})
}

// Receive returns a link's next message, or nil if no frame of it arrives in time. It grants no credit.
func (c *Client) Receive(link uint32, wait time.Duration) (*Delivery, error) {
	for {
		f, err := c.Next(wait, func(f wire.Frame) bool {
			t, ok := f.Body.(*wire.Transfer)
			delivers := ok && t.Handle == link
			return delivers || detaches(f, link)
		})
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, nil
		} else if err != nil {
			return nil, err
		} else if d, ok := f.Body.(*wire.Detach); ok {
			return nil, &d.Error
		}
		t := f.Body.(*wire.Transfer)
		d := cmp.Or(c.partial, &Delivery{ID: t.ID.N, Settled: t.Settled})
		d.Payload = append(d.Payload, f.Payload...)
		c.partial = d
		if !t.More {
			c.partial = nil
			return d, nil
		}
	}
}

// Settle sends the outcome of an unsettled delivery. Outside a transaction, it waits until the broker has applied it.
func (c *Client) Settle(d *Delivery, state wire.State) error {
	err := c.Write(&wire.Disposition{Receiver: true, First: d.ID, Settled: state.Transaction != nil, State: state})
	if err == nil && state.Transaction == nil {
		_, err = Await(c, func(r *wire.Disposition) bool { return !r.Receiver && r.First == d.ID })
	}
	return err
}

// Declare opens a transaction and returns its ID.
func (c *Client) Declare(coordinator uint32) ([]byte, error) {
	state, err := c.Send(coordinator, nil, Described(wire.TypeValue, Described(wire.TypeDeclare, List())))
	return state.Transaction, err
}

// Discharge commits a transaction, or rolls it back if fail is set.
func (c *Client) Discharge(coordinator uint32, tx []byte, fail bool) error {
	fields := List(wire.AppendBytes(nil, wire.CodeBinary, tx), wire.AppendBool(nil, fail))
	_, err := c.Send(coordinator, nil, Described(wire.TypeValue, Described(wire.TypeDischarge, fields)))
	return err
}
