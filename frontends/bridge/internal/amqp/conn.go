// Package amqp is the bridge's AMQP 1.0 client, for LeaseMQ, ActiveMQ, Artemis and RabbitMQ 4.
//
// Each link has a session of its own, because some brokers end the session when they refuse a link. One goroutine reads
// from the socket. It never writes, so a remote that has stopped reading cannot keep it from seeing an error.
package amqp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

const (
	maxSessions  = 1024
	minKeepAlive = 100 * time.Millisecond
)

// conn implements [driver.Conn].
type conn struct {
	o      driver.Options
	socket net.Conn
	reader *wire.Reader

	// From the remote's open frame.
	peer       convert.Peer
	trust      message.Trust
	frameLimit int
	channelMax int
	site       string

	stop    context.CancelFunc
	running sync.WaitGroup

	writeMu sync.Mutex // taken before mu
	encoder wire.Encoder

	mu     sync.Mutex
	links  map[uint16]*link // by our channel, until both sides have ended the session
	remote map[uint16]*link // by the remote's channel
}

// Dial implements [driver.Dial].
func Dial(ctx context.Context, o driver.Options) (driver.Conn, error) {
	socket, keep, err := o.Connect(ctx, "5672", "5671")
	if err != nil {
		return nil, err
	}
	c := &conn{o: o, socket: socket, links: map[uint16]*link{}, remote: map[uint16]*link{}}
	o.Account.Add(wire.MaxFrameBytes)
	c.reader = wire.NewReader(c, nil)
	theirs, err := c.handshake()
	if !keep() || err != nil {
		_ = socket.Close()
		o.Account.Add(-wire.MaxFrameBytes)
		return nil, cmp.Or(ctx.Err(), err)
	}
	ctx, c.stop = context.WithCancel(context.Background())
	c.running.Go(func() { o.Fail(c.read()) })
	c.running.Go(func() { c.keepAlive(ctx, time.Duration(theirs.IdleTimeout)*time.Millisecond) })
	return c, nil
}

// Read supplies the frame reader with bytes from the socket.
func (c *conn) Read(p []byte) (int, error) {
	_ = c.socket.SetReadDeadline(time.Now().Add(2 * driver.KeepAlive)) // if this fails, so does the read
	return c.socket.Read(p)
}

func (c *conn) handshake() (*wire.Open, error) {
	if err := c.authenticate(); err != nil {
		return nil, err
	}
	// Qpid's brokers close a connection after the announced time, and others after twice that time.
	open := &wire.Open{
		ContainerID:  c.o.ClientID + "." + core.NewMessageID().String(),
		MaxFrameSize: wire.Some(wire.MaxFrameBytes),
		ChannelMax:   wire.Some(maxSessions - 1),
		IdleTimeout:  uint32(driver.KeepAlive.Milliseconds()),
		Hostname:     c.o.URL.Hostname(),
		Desired:      []string{"ANONYMOUS-RELAY", convert.BridgeCapability, convert.CarryCapability},
	}
	if vhost := strings.TrimPrefix(c.o.URL.Path, "/"); vhost != "" {
		open.Hostname = "vhost:" + vhost // RabbitMQ's convention
	}
	theirs, err := exchange[*wire.Open](c, wire.Header, open)
	if err != nil { // RabbitMQ gives no reason
		return nil, fmt.Errorf("the remote accepted the login but not the connection; "+
			"check the user's access to the virtual host: %w", err)
	}
	if failed, _ := theirs.Properties.Lookup("amqp:connection-establishment-failed").Bool(); failed {
		_, err := exchange[*wire.Open](c, "", nil) // fails with the reason in the close frame
		return nil, cmp.Or(err, errors.New("the remote refused the connection"))
	}
	c.site = string(theirs.Properties.Lookup(convert.SiteProperty).Content())
	product, _ := theirs.Properties.Lookup("product").Bytes()
	c.peer = convert.PeerOf(string(product))
	c.channelMax = int(min(theirs.ChannelMax.Or(math.MaxUint16), maxSessions-1))
	c.frameLimit = int(min(max(theirs.MaxFrameSize.Or(math.MaxUint32), wire.MinFrameLimit), wire.MaxFrameBytes))
	trust, _ := theirs.Properties.Lookup(convert.CarryCapability).Bytes()
	c.trust = message.ParseTrust(string(trust))
	c.o.Recognized(c.trust)
	return theirs, nil
}

func (c *conn) authenticate() error {
	offer, err := exchange[*wire.SASLMechanisms](c, wire.SASLHeader, nil)
	if err != nil {
		return err
	}
	init := &wire.SASLInit{Mechanism: "ANONYMOUS", Response: []byte{}}
	if c.o.User != "" {
		init = &wire.SASLInit{Mechanism: "PLAIN", Response: []byte("\x00" + c.o.User + "\x00" + c.o.Password)}
	} else if len(c.o.TLS.Certificates) > 0 && slices.Contains(offer.Mechanisms, "EXTERNAL") {
		init.Mechanism = "EXTERNAL"
	}
	if !slices.Contains(offer.Mechanisms, init.Mechanism) {
		return fmt.Errorf("the remote offers the SASL mechanisms %.20q, but not %s; check the remote's user setting",
			offer.Mechanisms, init.Mechanism)
	}
	outcome, err := exchange[*wire.SASLOutcome](c, "", init)
	if err == nil && outcome.Code != wire.SASLOK {
		err = fmt.Errorf("the remote refused the login of user %q (SASL code %d)", c.o.User, outcome.Code)
	}
	return err
}

// exchange writes a protocol header and a frame, each of which is optional, and reads the remote's counterparts.
func exchange[T wire.Body](c *conn, header string, body wire.Body) (response T, err error) {
	b := []byte(header)
	if body != nil {
		b = c.encoder.Append(b, wire.Frame{Body: body})
	}
	if _, err = c.socket.Write(b); err == nil && header != "" {
		var theirs string
		if theirs, err = c.reader.ReadHeader(); err == nil && theirs != header {
			err = fmt.Errorf("the remote responded with %q instead of the AMQP 1.0 header %q; "+
				"check the URL's scheme and port", theirs, header)
		}
	}
	var f wire.Frame
	for f.Body == nil && err == nil {
		f, err = c.reader.Read()
	}
	response, ok := f.Body.(T)
	if err == nil && !ok {
		err = unexpected(f.Body)
	}
	return response, err
}

// unexpected returns the error for a frame that ends the connection.
func unexpected(body wire.Body) error {
	if closing, ok := body.(*wire.Close); ok {
		return ended("closed the connection", &closing.Error)
	}
	return fmt.Errorf("%w: unexpected frame with the descriptor %#x", wire.ErrMalformed, body.Type())
}

func ended(what string, reason *wire.Error) error {
	if reason.Condition == "" {
		return errors.New("the remote " + what)
	}
	return fmt.Errorf("the remote %s: %.500s", what, reason.Error())
}

// keepAlive writes empty frames often enough for the remote's idle timeout, until ctx ends.
func (c *conn) keepAlive(ctx context.Context, timeout time.Duration) {
	for tick := time.Tick(max(min(cmp.Or(timeout/2, driver.KeepAlive), driver.KeepAlive), minKeepAlive)); ; {
		select {
		case <-tick:
			_ = c.write(func(b []byte) []byte { return append(b, wire.EmptyFrame...) }) // write reports its failure
		case <-ctx.Done():
			return
		}
	}
}

// write writes the frames that encode appends. The function runs under c.mu, so frames are sent in the order in which
// they change the state of the links.
func (c *conn) write(encode func(b []byte) []byte) (err error) {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	c.mu.Lock()
	b := encode(nil)
	c.mu.Unlock()
	if len(b) > 0 {
		if _, err = c.socket.Write(b); err != nil {
			c.o.Fail(err)
		}
	}
	return err
}

// read handles frames until the connection fails.
func (c *conn) read() error {
	for {
		f, err := c.reader.Read()
		if err != nil {
			return err
		}
		if f.Body == nil {
			continue
		}
		c.mu.Lock()
		if begin, ok := f.Body.(*wire.Begin); ok && begin.RemoteChannel.Set && c.remote[f.Channel] == nil {
			if l := c.links[uint16(begin.RemoteChannel.N)]; l != nil && !l.begun {
				c.remote[f.Channel] = l
				l.begun = true
			}
		}
		l := c.remote[f.Channel]
		c.mu.Unlock()
		if l == nil {
			return unexpected(f.Body)
		}
		if err := l.handle(f); err != nil {
			return err
		}
	}
}

// Close implements [driver.Conn].
func (c *conn) Close() {
	c.stop()
	// An orderly close keeps the remote from counting the unsettled messages as failed deliveries.
	_ = c.socket.SetWriteDeadline(time.Now().Add(minKeepAlive))
	_ = c.write(func(b []byte) []byte { return c.encoder.Append(b, wire.Frame{Body: &wire.Close{}}) })
	_ = c.socket.Close()
	c.running.Wait()
}
