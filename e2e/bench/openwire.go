package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/openwire/wire"
)

// openWireDriver speaks OpenWire with the broker's own codec. It sends the same commands as a JMS client that sends
// BytesMessages and receives them in an AUTO_ACKNOWLEDGE session.
type openWireDriver struct {
	Prefetch   int32 `json:"prefetch"`
	Persistent bool  `json:"persistent"`

	o                  *options
	username, password string
}

func openWireCommand(o *options) (*cobra.Command, driver) {
	d := &openWireDriver{o: o}
	cmd := &cobra.Command{
		Use:   "openwire",
		Short: "Benchmark an OpenWire (JMS) server",
		Long: "Producers request a response for every message. With --window 1, they send synchronously, as JMS clients do\n" +
			"by default. Consumers acknowledge each message. The queues remain on the server afterward.",
	}
	o.addServerFlags(cmd, "127.0.0.1:61616")
	o.addPushFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&o.Producers, "producers", 4, "number of producer connections")
	f.IntVar(&o.Consumers, "consumers", 4, "number of consumer connections; 0 to only send")
	f.IntVar(&o.Destinations, "queues", 4, "number of queues")
	f.Int32Var(&d.Prefetch, "prefetch", 1000, "maximum unacknowledged messages per consumer")
	f.BoolVar(&d.Persistent, "persistent", true, "send persistent messages")
	f.StringVar(&d.username, "username", "", "user name")
	f.StringVar(&d.password, "password", "", "password")
	return cmd, d
}

func (d *openWireDriver) configure() error {
	if d.o.Secure {
		d.username = secureUser
		d.password = securePassword
	}
	if d.Prefetch < 1 {
		return fmt.Errorf("invalid --prefetch %d: use at least 1", d.Prefetch)
	}
	return nil
}

func (*openWireDriver) setup(context.Context) error   { return nil }
func (*openWireDriver) cleanup(context.Context) error { return nil }

// dial connects, logs in and opens a session. The connection ID is made from role and index.
func (d *openWireDriver) dial(ctx context.Context, role string, index int) (*openWireConn, error) {
	conn, err := dial(ctx, d.o)
	if err != nil {
		return nil, err
	}
	c := &openWireConn{
		stream: stream{conn: conn}, version: wire.MaxVersion,
		// Brokers discard a message whose ID they have seen, so the ID must differ between runs with the same --prefix.
		id:    wire.ConnectionID(fmt.Sprintf("ID:bench-%x-%s%d", time.Now().UnixMicro(), role, index)),
		queue: wire.Destination{Kind: wire.Queue, Name: d.o.destination(index)},
	}
	c.reader = wire.NewReader(c, wire.Limits{FrameBytes: 2 * maxBodyBytes})
	offer := wire.Offer(3*d.o.HeartBeat, 0)
	if err := c.append(&c.replies, offer); err != nil {
		return nil, err
	}
	remote, err := readCommand[*wire.WireFormatInfo](c)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	format, err := wire.Negotiate(offer, remote)
	if err != nil {
		return nil, err
	}
	c.version = format.Version
	c.reader.SetVersion(c.version)
	login := &wire.ConnectionInfo{
		ConnectionID: c.id,
		ClientID:     string(c.id),
		UserName:     d.username,
		Password:     d.password,
	}
	if err := c.request(login); err != nil {
		return nil, fmt.Errorf("log in: %w", err)
	}
	session := &wire.SessionInfo{SessionID: wire.SessionID{ConnectionID: c.id, Value: 1}}
	if err := c.append(&c.replies, session); err != nil {
		return c, err
	}
	if err := c.append(&c.heartbeat, &wire.KeepAliveInfo{}); err != nil {
		return c, err
	}
	header := wire.Header{CommandID: disconnectCommandID, ResponseRequired: true}
	return c, c.append(&c.disconnectFrames, &wire.RemoveInfo{Header: header, ObjectID: c.id})
}

func (d *openWireDriver) connect(ctx context.Context, p *producer) (sender, error) {
	c, err := d.dial(ctx, "p", p.index)
	if err != nil {
		return nil, err
	}
	id := wire.ProducerID{ConnectionID: c.id, SessionID: 1, Value: 1}
	if err := c.request(&wire.ProducerInfo{ProducerID: id, Destination: c.queue}); err != nil {
		return nil, fmt.Errorf("create producer: %w", err)
	}
	c.pending = make([]atomic.Int32, p.window)
	c.message = wire.Message{
		Header: wire.Header{ResponseRequired: true}, Kind: wire.TypeBytesMessage, ProducerID: id, Destination: c.queue,
		MessageID: wire.MessageID{ProducerID: id}, Persistent: d.Persistent, Priority: defaultJMSPriority,
	}
	c.start(ctx, p.run, func() error {
		response, err := readCommand[*wire.Response](c)
		if err != nil {
			return err
		}
		// Artemis sometimes responds twice. Like the Java client, ignore a response that no command is waiting for.
		id := response.CorrelationID
		if slot := int(id & slotMask); id != 0 && slot < len(c.pending) && c.pending[slot].CompareAndSwap(id, 0) {
			return p.ack(slot)
		}
		return nil
	})
	return c, nil
}

func (d *openWireDriver) subscribe(ctx context.Context, to *consumer) (func(), error) {
	c, err := d.dial(ctx, "s", to.index)
	if err != nil {
		return nil, err
	}
	if d.o.Subscribed {
		id := wire.ConsumerID{ConnectionID: c.id, SessionID: 1, Value: 1}
		info := &wire.ConsumerInfo{ConsumerID: id, Destination: c.queue, PrefetchSize: d.Prefetch, DispatchAsync: true}
		if err := c.request(info); err != nil {
			return nil, fmt.Errorf("create consumer: %w", err)
		}
	}
	c.consumer = to
	c.start(ctx, to.run, c.receive)
	return c.close, nil
}

const (
	defaultJMSPriority = 4
	// The command ID of a send has its slot in the low bits, and a counter that is never zero in the high bits.
	slotBits            = 16
	slotMask            = 1<<slotBits - 1
	disconnectCommandID = math.MaxInt32 // No send has this ID, because slots are less than maxWindow.
)

type openWireConn struct {
	stream
	reader  *wire.Reader
	version int
	id      wire.ConnectionID
	queue   wire.Destination
	message wire.Message   // The message that a producer sent last.
	pending []atomic.Int32 // The command ID of the unacknowledged send in each slot, or zero.
}

func (c *openWireConn) append(buf *[]byte, cmd wire.Command) (err error) {
	*buf, err = wire.Append(*buf, cmd, c.version)
	return err
}

// readCommand reads the next command, which must be a T. It skips commands that need no reaction.
func readCommand[T wire.Command](c *openWireConn) (none T, _ error) {
	for {
		cmd, err := c.reader.Read()
		if err != nil {
			return none, err
		}
		switch cmd := cmd.(type) {
		case *wire.BrokerInfo, *wire.ConnectionControl, *wire.KeepAliveInfo:
			continue
		case *wire.ExceptionResponse:
			return none, fmt.Errorf("server rejected a command: %v", cmd.Exception)
		case *wire.ConnectionError:
			return none, fmt.Errorf("server reported an error: %v", cmd.Exception)
		case *wire.Response:
			if cmd.CorrelationID == disconnectCommandID {
				return none, io.EOF
			}
		}
		if want, ok := cmd.(T); ok {
			return want, nil
		}
		return none, fmt.Errorf("server sent %T, expected %T", cmd, none)
	}
}

// request sends a command of the handshake and waits for the response.
func (c *openWireConn) request(cmd wire.Command) error {
	cmd.Head().ResponseRequired = true
	if err := c.append(&c.replies, cmd); err != nil {
		return err
	}
	_, err := readCommand[*wire.Response](c)
	return err
}

func (c *openWireConn) send(slot int, batch []message) error {
	m := &c.message
	m.MessageID.ProducerSequenceID++
	m.CommandID = int32(m.MessageID.ProducerSequenceID%math.MaxInt16+1)<<slotBits | int32(slot)
	m.Timestamp = time.Now().UnixMilli()
	m.Content = batch[0].body
	c.pending[slot].Store(m.CommandID)
	err := c.append(&c.out, m)
	m.Content = nil
	if err != nil {
		return err
	}
	return c.flushIfFull()
}

func (c *openWireConn) receive() error {
	d, err := readCommand[*wire.MessageDispatch](c)
	if err != nil {
		return err
	}
	if d.Message == nil {
		return errors.New("server dispatched no message")
	}
	c.consumer.deliver(d.Message.Content)
	return c.append(&c.replies, &wire.MessageAck{
		Destination: d.Destination, ConsumerID: d.ConsumerID, AckType: wire.AckStandard,
		FirstMessageID: d.Message.MessageID, LastMessageID: d.Message.MessageID, MessageCount: 1,
	})
}
