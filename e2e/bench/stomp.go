package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/stomp/frame"
)

// stompDriver speaks STOMP 1.1 and 1.2. ActiveMQ and RabbitMQ use different headers for some features. The driver sends
// both variants, so that it works with either broker.
type stompDriver struct {
	Prefetch   uint   `json:"prefetch"`
	Persistent bool   `json:"persistent"`
	QueueType  string `json:"queue_type,omitempty"`

	o                     *options
	host, login, passcode string
}

func stompCommand(o *options) (*cobra.Command, driver) {
	d := &stompDriver{o: o}
	cmd := &cobra.Command{
		Use:   "stomp",
		Short: "Benchmark a STOMP server",
		Long: "Producers request a receipt for every SEND. Consumers acknowledge each message individually.\n" +
			"The queues remain on the server afterward, because STOMP cannot delete them.",
	}
	o.addServerFlags(cmd, "127.0.0.1:61613")
	o.addPushFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&o.Producers, "producers", 4, "number of producer connections")
	f.IntVar(&o.Consumers, "consumers", 4, "number of consumer connections; 0 to only send")
	f.IntVar(&o.Destinations, "queues", 4, "number of queues or topics")
	f.BoolVar(&o.Fanout, "topics", false, "send to topics and give each consumer a durable subscription")
	f.UintVar(&d.Prefetch, "prefetch", 1000, "maximum unacknowledged messages per consumer; 0 for the server's default")
	f.BoolVar(&d.Persistent, "persistent", true, "send the persistent:true header")
	f.StringVar(&d.QueueType, "queue-type", "", "send this x-queue-type header, such as quorum (RabbitMQ)")
	f.StringVar(&d.host, "host", "/", "virtual host")
	f.StringVar(&d.login, "login", "", "user name")
	f.StringVar(&d.passcode, "passcode", "", "password")
	return cmd, d
}

func (d *stompDriver) configure() error {
	if d.o.Secure {
		d.login = secureUser
		d.passcode = securePassword
	}
	return nil
}

func (*stompDriver) setup(context.Context) error   { return nil }
func (*stompDriver) cleanup(context.Context) error { return nil }

func (d *stompDriver) destination(index int) string {
	if d.o.Fanout {
		return "/topic/" + d.o.destination(index)
	}
	return "/queue/" + d.o.destination(index)
}

// dial connects and logs in. Here and elsewhere in this file, STOMP headers are passed as a flat list: name, value,
// name, value and so on.
func (d *stompDriver) dial(ctx context.Context, headers ...string) (*stompConn, error) {
	conn, err := dial(ctx, d.o)
	if err != nil {
		return nil, err
	}
	c := &stompConn{stream: stream{conn: conn, heartbeat: []byte("\n")}}
	c.reader = frame.NewReader(c, frame.Limits{
		CommandBytes: 32,
		Headers:      256,
		HeaderBytes:  64 << 10,
		BodyBytes:    maxBodyBytes,
	})
	ms := d.o.HeartBeat.Milliseconds()
	headers = append(headers, "accept-version", "1.1,1.2", "host", d.host, "heart-beat", fmt.Sprintf("%d,%d", ms, ms))
	if d.login != "" {
		headers = append(headers, "login", d.login, "passcode", d.passcode)
	}
	c.replies = c.appendFrame(nil, frame.Connect, headers...)
	f, err := c.expect(frame.Connected)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	c.version = frame.V12
	if f.Get("version") == "1.1" {
		c.version = frame.V11
	}
	c.reader.SetVersion(c.version)
	c.disconnectFrames = c.appendFrame(nil, frame.Disconnect, "receipt", disconnectReceipt)
	return c, nil
}

func (d *stompDriver) connect(ctx context.Context, p *producer) (sender, error) {
	c, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	c.sendPrefix = frame.AppendHeader(frame.AppendCommand(nil, frame.Send), c.version,
		"destination", d.destination(p.index))
	if d.Persistent {
		c.sendPrefix = frame.AppendHeader(c.sendPrefix, c.version, "persistent", "true")
	}
	if d.QueueType != "" {
		c.sendPrefix = frame.AppendHeader(c.sendPrefix, c.version, "x-queue-type", d.QueueType)
	}
	c.start(ctx, p.run, func() error {
		f, err := c.expect(frame.Receipt)
		if err != nil {
			return err
		}
		slot, err := strconv.Atoi(f.Get("receipt-id"))
		if err != nil {
			return fmt.Errorf("invalid receipt-id: %w", err)
		}
		return p.ack(slot)
	})
	return c, nil
}

func (d *stompDriver) subscribe(ctx context.Context, to *consumer) (func(), error) {
	var identity []string
	headers := []string{"id", "0"}
	if d.o.Fanout {
		name := fmt.Sprintf("%s-%d", d.o.prefix, to.index)
		identity = []string{"client-id", name}
		headers = []string{"id", name, "activemq.subscriptionName", name, "durable", "true", "auto-delete", "false"}
	}
	c, err := d.dial(ctx, identity...)
	if err != nil {
		return nil, err
	}
	// Fan-out uses a durable subscription, which would outlive the benchmark. To delete the subscription, send an
	// UNSUBSCRIBE frame with the subscription's headers just before disconnecting.
	if d.o.Fanout {
		c.disconnectFrames = append(c.appendFrame(nil, frame.Unsubscribe, headers...), c.disconnectFrames...)
	}
	if d.o.Subscribed {
		headers = append(headers,
			"destination", d.destination(to.index), "ack", "client-individual", "receipt", "subscribe")
		if n := fmt.Sprint(d.Prefetch); d.Prefetch > 0 {
			headers = append(headers, "prefetch-count", n, "activemq.prefetchSize", n)
		}
		if d.QueueType != "" {
			headers = append(headers, "x-queue-type", d.QueueType)
		}
		c.replies = c.appendFrame(c.replies, frame.Subscribe, headers...)
		if _, err := c.expect(frame.Receipt); err != nil {
			return nil, fmt.Errorf("subscribe: %w", err)
		}
	}
	c.consumer = to
	c.start(ctx, to.run, c.receive)
	return c.close, nil
}

const disconnectReceipt = "disconnect"

type stompConn struct {
	stream
	reader     *frame.Reader
	version    frame.Version
	sendPrefix []byte // The command and the constant headers of a SEND frame.
}

func (c *stompConn) appendFrame(b []byte, command string, headers ...string) []byte {
	b = frame.AppendCommand(b, command)
	for i := 0; i < len(headers); i += 2 {
		b = frame.AppendHeader(b, c.version, headers[i], headers[i+1])
	}
	return frame.AppendEnd(b)
}

// expect reads the next frame, which must have the given command. The frame is valid until the next call.
func (c *stompConn) expect(command string) (*frame.Frame, error) {
	f, err := c.reader.Read()
	switch {
	case err != nil:
		return nil, err
	case f.Command == frame.Error:
		return nil, fmt.Errorf("server sent ERROR %q: %.200q", f.Get("message"), f.Body)
	case f.Command == frame.Receipt && f.Get("receipt-id") == disconnectReceipt:
		return nil, io.EOF
	case f.Command != command:
		return nil, fmt.Errorf("server sent %q, expected %s", f.Command, command)
	}
	return f, nil
}

func (c *stompConn) send(slot int, batch []message) error {
	c.out = frame.AppendHeader(append(c.out, c.sendPrefix...), c.version, "receipt", strconv.Itoa(slot))
	c.out = frame.AppendBody(c.out, batch[0].body)
	return c.flushIfFull()
}

func (c *stompConn) receive() error {
	f, err := c.expect(frame.Message)
	if err != nil {
		return err
	}
	c.consumer.deliver(f.Body)
	if c.version == frame.V11 {
		c.replies = c.appendFrame(c.replies, frame.Ack,
			"subscription", f.Get("subscription"), "message-id", f.Get("message-id"))
	} else {
		c.replies = c.appendFrame(c.replies, frame.Ack, "id", f.Get("ack"))
	}
	return nil
}
