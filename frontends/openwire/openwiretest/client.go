// Package openwiretest is a minimal OpenWire client for tests. It sends the same commands as ActiveMQ's Java client,
// and lets a test send any other command as well.
package openwiretest

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/leasemq/broker/frontends/openwire/wire"
)

// Timeout bounds each write and each wait for a response. It only guards against hangs.
const Timeout = time.Minute

const maxFrameBytes = 64 << 20

// Error is an exception that the broker sent in an ExceptionResponse or a ConnectionError.
type Error wire.Exception

// Error returns the exception's class and message.
func (e *Error) Error() string { return e.Class + ": " + e.Message }

// Queue returns the destination of the named queue.
func Queue(name string) wire.Destination { return wire.Destination{Kind: wire.Queue, Name: name} }

// Topic returns the destination of the named topic.
func Topic(name string) wire.Destination { return wire.Destination{Kind: wire.Topic, Name: name} }

// Client is one connection. It starts no goroutine. Close may be called concurrently with any other method, and Read
// concurrently with Write and Text.
type Client struct {
	// Producer is an anonymous producer in the connection's first session. [Client.Login] creates both.
	Producer wire.ProducerID

	conn       net.Conn
	reader     *wire.Reader
	version    int
	commandID  int32
	sequence   int64                   // last value used for a message ID or consumer ID
	dispatches []*wire.MessageDispatch // received while waiting for a response
}

// Connect negotiates the wire format on conn and logs in. See [Client.Login].
func Connect(conn net.Conn, info wire.ConnectionInfo) (*Client, error) {
	c, err := Negotiate(conn)
	if err != nil {
		return nil, err
	}
	return c, c.Login(info)
}

// Negotiate exchanges WireFormatInfo commands on conn, without logging in. It turns keep-alives off.
func Negotiate(conn net.Conn) (*Client, error) { return NegotiateHost(conn, "") }

// NegotiateHost is like [Negotiate], but names a host, as a Java client with a plain URL does.
func NegotiateHost(conn net.Conn, host string) (*Client, error) {
	c := &Client{
		conn:    conn,
		reader:  wire.NewReader(conn, wire.Limits{FrameBytes: maxFrameBytes}),
		version: wire.MaxVersion,
	}
	offer := wire.Offer(0, maxFrameBytes)
	offer.Host = host
	if err := c.Write(offer); err != nil {
		return nil, err
	}
	cmd, err := c.Read(time.Now().Add(Timeout))
	if err != nil {
		return nil, err
	}
	remote, ok := cmd.(*wire.WireFormatInfo)
	if !ok {
		return nil, fmt.Errorf("the first command is %T, want WireFormatInfo", cmd)
	}
	format, err := wire.Negotiate(offer, remote)
	if err != nil {
		return nil, err
	}
	c.version = format.Version
	c.reader.SetVersion(format.Version)
	return c, nil
}

// Login sends info, then opens a session and a producer. An empty connection ID or client ID gets a random value.
func (c *Client) Login(info wire.ConnectionInfo) error {
	if info.ConnectionID == "" {
		info.ConnectionID = wire.ConnectionID("ID:" + rand.Text())
	}
	if info.ClientID == "" {
		info.ClientID = "ID:" + rand.Text()
	}
	c.Producer = wire.ProducerID{ConnectionID: info.ConnectionID, SessionID: 1, Value: 1}
	session := &wire.SessionInfo{SessionID: wire.SessionID{ConnectionID: info.ConnectionID, Value: 1}}
	for _, cmd := range []wire.Command{&info, session, &wire.ProducerInfo{ProducerID: c.Producer}} {
		if err := c.Request(cmd); err != nil {
			return err
		}
	}
	return nil
}

// Close closes the socket without a ShutdownInfo, as if the client had crashed.
func (c *Client) Close() error { return c.conn.Close() }

// Write gives cmd the next command ID and sends it, without waiting for a response.
func (c *Client) Write(cmd wire.Command) error {
	c.commandID++
	cmd.Head().CommandID = c.commandID
	frame, err := wire.Append(nil, cmd, c.version)
	if err != nil {
		return err
	}
	if err := c.conn.SetWriteDeadline(time.Now().Add(Timeout)); err != nil {
		return err
	}
	_, err = c.conn.Write(frame)
	return err
}

// Read returns the next command from the socket. It returns a ConnectionError as an [*Error].
func (c *Client) Read(deadline time.Time) (wire.Command, error) {
	if err := c.conn.SetReadDeadline(deadline); err != nil {
		return nil, err
	}
	cmd, err := c.reader.Read()
	switch cmd := cmd.(type) {
	case *wire.ConnectionError:
		return nil, (*Error)(&cmd.Exception)
	case *wire.MessageDispatch:
		if m := cmd.Message; m != nil { // the next read overwrites the reader's buffer
			m.Content = bytes.Clone(m.Content)
			m.Properties = bytes.Clone(m.Properties)
		}
	}
	return cmd, err
}

// Request sends cmd and waits for its response. It returns an ExceptionResponse as an [*Error]. Messages that arrive in
// the meantime are kept for [Client.Receive].
func (c *Client) Request(cmd wire.Command) error {
	cmd.Head().ResponseRequired = true
	if err := c.Write(cmd); err != nil {
		return err
	}
	for deadline := time.Now().Add(Timeout); ; {
		next, err := c.Read(deadline)
		if err != nil {
			return err
		}
		switch next := next.(type) {
		case *wire.MessageDispatch:
			c.dispatches = append(c.dispatches, next)
		case *wire.Response:
			if next.CorrelationID == cmd.Head().CommandID {
				return nil
			}
		case *wire.ExceptionResponse:
			if next.CorrelationID == cmd.Head().CommandID {
				return (*Error)(&next.Exception)
			}
		}
	}
}

// Text returns a persistent text message with a new ID. Send it with [Client.Request] or [Client.Write].
func (c *Client) Text(to wire.Destination, text string) *wire.Message {
	c.sequence++
	return &wire.Message{
		Kind: wire.TypeTextMessage, ProducerID: c.Producer, Destination: to, Content: wire.AppendText(nil, text),
		MessageID:  wire.MessageID{ProducerID: c.Producer, ProducerSequenceID: c.sequence},
		Persistent: true, Priority: 4, Timestamp: time.Now().UnixMilli(),
	}
}

// Send sends a persistent text message and waits for the response.
func (c *Client) Send(to wire.Destination, text string) error { return c.Request(c.Text(to, text)) }

// Subscribe creates a consumer in the first session, and returns the ID that it chose for the consumer.
func (c *Client) Subscribe(info wire.ConsumerInfo) (wire.ConsumerID, error) {
	c.sequence++
	info.ConsumerID = wire.ConsumerID{
		ConnectionID: c.Producer.ConnectionID,
		SessionID:    c.Producer.SessionID,
		Value:        c.sequence,
	}
	return info.ConsumerID, c.Request(&info)
}

// Receive returns the next dispatch for any consumer, or nil if none arrives in time.
func (c *Client) Receive(wait time.Duration) (*wire.MessageDispatch, error) {
	if len(c.dispatches) > 0 {
		d := c.dispatches[0]
		c.dispatches = c.dispatches[1:]
		return d, nil
	}
	for deadline := time.Now().Add(wait); ; {
		cmd, err := c.Read(deadline)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, nil
		}
		if d, ok := cmd.(*wire.MessageDispatch); ok || err != nil {
			return d, err
		}
	}
}

// NewAck returns an acknowledgement of the message in d alone.
func NewAck(d *wire.MessageDispatch, kind wire.AckType) *wire.MessageAck {
	id := d.Message.MessageID
	return &wire.MessageAck{
		Destination:    d.Destination,
		ConsumerID:     d.ConsumerID,
		AckType:        kind,
		FirstMessageID: id,
		LastMessageID:  id,
		MessageCount:   1,
	}
}

// Ack consumes the message in d and waits for the response.
func (c *Client) Ack(d *wire.MessageDispatch) error { return c.Request(NewAck(d, wire.AckStandard)) }
