// Package mqtt is the bridge's client for MQTT 5 and 3.1.1. It uses QoS 0 and 1.
//
// All links to a remote share one connection, because the No Local option applies to one session, and because many remotes
// allow a user only one client ID. The package uses the codecs of the two Paho libraries, but not their clients, which
// allocate whatever size a packet announces and stop reading while a handler waits.
package mqtt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// The values of [Dialer.Version].
const (
	Version5   = "5"
	Version311 = "3.1.1"
)

// The protocol levels of a CONNECT packet.
const (
	level5   = 5
	level311 = 4
	// levelBridge is MQTT 3.1.1 with the bit by which Mosquitto's bridges ask for No Local and Retain As Published.
	levelBridge = 0x80 | level311
)

var (
	errVersion  = errors.New("the remote does not support this version of MQTT")
	errClientID = errors.New("the remote does not accept the client ID; set another client_id")
	errClosed   = errors.New("the remote closed the connection")
	errWill     = errors.New("the remote may not allow the will for state_topic")
)

// will holds the options of the message that the remote publishes to the state topic when the connection ends.
type will struct {
	qos    byte
	retain bool
}

// wills lists the options to offer, from the best to the one that every remote allows.
var wills = []will{{qos: 1, retain: true}, {qos: 0, retain: true}, {qos: 1}, {qos: 0}}

// Dialer connects to one remote, and keeps state across reconnects. It serves one connection at a time.
type Dialer struct {
	// Version is Version5 or Version311. If it is empty, the dialer uses MQTT 5 unless the remote refuses that version.
	Version string
	// DefaultID is set if the client ID was not configured. If the remote refuses it, the dialer replaces its dots with colons.
	DefaultID bool
	// CleanSession makes the remote keep nothing between connections.
	CleanSession bool
	// KeepAlive is the interval between pings, in whole seconds. Zero means [driver.KeepAlive].
	KeepAlive time.Duration
	// StateTopic, if set, has the retained message 1 at the remote while the bridge is connected, and otherwise 0.
	StateTopic string

	knows5   bool // the remote has accepted MQTT 5
	likeNATS bool // the remote has refused the dots in the client ID, as nats-server does
	echoes   echoes
	suspects suspects
}

func (d *Dialer) keepAlive() time.Duration { return cmp.Or(d.KeepAlive, driver.KeepAlive) }

// conn implements [driver.Conn] and [driver.Session].
type conn struct {
	dialer  *Dialer
	o       driver.Options
	level   byte
	will    will
	socket  net.Conn
	input   *reader
	limits  *packets.Properties // of the CONNACK
	resumed bool
	trust   message.Trust
	closed  context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	writing sync.Mutex    // makes the order of pings and acknowledgements on the wire that of their lists
	wake    chan struct{} // wakes the control goroutine when acknowledgements or a ping are due
	quota   *quota

	mu        sync.Mutex
	changed   sync.Cond
	receivers map[string]*receiver                    // by topic filter
	requests  map[uint16]func(*packets.ControlPacket) // takes the response to each packet ID
	lastID    uint16
	unacked   []*receipt // QoS 1 messages from the remote, in the order in which they must be acknowledged
	received  int        // QoS 1 messages so far
	acked     int        // of those, how many have been acknowledged
	nextPing  []func()   // run once the remote responds to a ping that has yet to be sent
	pings     [][]func() // the same for each ping in flight
	lastPong  time.Time  // stays zero in MQTT 5, whose remotes can refuse a message instead of holding it
}

// Dial implements [driver.Dial].
func (d *Dialer) Dial(ctx context.Context, o driver.Options) (driver.Conn, error) {
	c, err := d.offerWills(ctx, o)
	d.likeNATS = errors.Is(err, errClientID) && d.DefaultID
	if d.likeNATS {
		o.ClientID = strings.ReplaceAll(o.ClientID, ".", ":")
		c, err = d.offerWills(ctx, o)
	}
	if err == nil && c.level != level5 && c.will != wills[0] {
		// In MQTT 3.1.1, a refused will looks like a remote that was down. The remote is up now, so ask again.
		resumed := c.resumed
		c.abandon()
		if c, err = d.offerWills(ctx, o); err == nil {
			c.resumed = c.resumed && resumed
		}
	}
	if err != nil {
		return nil, err
	}
	c.start()
	return c, nil
}

// offerWills connects with the best will that the remote allows.
func (d *Dialer) offerWills(ctx context.Context, o driver.Options) (c *conn, err error) {
	for _, w := range wills {
		c, err = d.negotiate(ctx, o, w)
		if !errors.Is(err, errWill) {
			break
		}
	}
	return c, err
}

// negotiate connects with the best protocol level that the remote supports.
func (d *Dialer) negotiate(ctx context.Context, o driver.Options, w will) (*conn, error) {
	if d.Version != Version311 {
		c, err := d.connect(ctx, o, level5, w)
		d.knows5 = d.knows5 || err == nil
		switch {
		case errors.Is(err, errClosed) && d.knows5:
			return nil, fmt.Errorf("%w during the login", err)
		case errors.Is(err, errClosed):
			// A network failure looks the same, and must not cost the messages their properties.
			return nil, fmt.Errorf("%w during the login; if it supports only MQTT 3.1.1, set mqtt_version", err)
		case !errors.Is(err, errVersion) || d.Version == Version5:
			return c, err
		}
	}
	c, err := d.connect(ctx, o, levelBridge, w)
	if errors.Is(err, errVersion) || errors.Is(err, errClosed) {
		c, err = d.connect(ctx, o, level311, w)
	}
	if errors.Is(err, errClosed) && d.StateTopic != "" && w != (will{}) {
		return nil, errWill // MQTT 3.1.1 has no return code for this
	}
	return c, err
}

// connect logs in. The caller must start or abandon the connection.
func (d *Dialer) connect(ctx context.Context, o driver.Options, level byte, w will) (*conn, error) {
	socket, keep, err := o.Connect(ctx, "1883", "8883")
	if err != nil {
		return nil, err
	}
	c := &conn{
		dialer: d, o: o, level: level, will: w, socket: socket, wake: make(chan struct{}, 1),
		receivers: map[string]*receiver{}, requests: map[uint16]func(*packets.ControlPacket){},
	}
	c.changed.L = &c.mu
	c.closed, c.stop = context.WithCancel(context.Background())
	c.input = newReader(socket, level == level5, o.MaxBodyBytes, o.Account)
	err = c.login(ctx)
	if !keep() || err != nil {
		c.abandon()
		return nil, cmp.Or(ctx.Err(), err)
	}
	return c, nil
}

// abandon closes a connection that has not been started.
func (c *conn) abandon() {
	c.stop()
	_ = c.socket.Close()
}

// start begins to exchange packets, and publishes the state.
func (c *conn) start() {
	d := c.dialer
	keepAlive := d.keepAlive()
	if seconds := c.limits.ServerKeepAlive; seconds != nil {
		keepAlive = time.Duration(*seconds) * time.Second
	}
	c.input.timeout = 2 * keepAlive
	c.running.Go(func() { c.fail(c.read()) })
	c.running.Go(func() { c.control(keepAlive) })
	if d.StateTopic != "" {
		state := &packets.Publish{
			Topic:      d.StateTopic,
			Payload:    []byte("1"),
			Retain:     c.will.retain && c.retainAvailable(),
			Properties: &packets.Properties{},
		}
		_ = c.write(state) // write reports a failure
	}
}

// login sends the CONNECT packet, and applies the response.
func (c *conn) login(ctx context.Context) error {
	if err := encode(c.socket, c.level, c.connectPacket()); err != nil {
		return err
	}
	response, err := c.input.next(ctx)
	c.input.release()
	if err != nil {
		return err
	}
	ack, ok := response.Content.(*packets.Connack)
	switch {
	case response.Type == packets.AUTH, ok && ack.Properties.AuthMethod != "":
		return errors.New("the remote uses enhanced authentication, which the bridge did not ask for")
	case !ok:
		return errors.New("the remote did not respond to the login as an MQTT broker does")
	case ack.ReasonCode == packets.ConnackUnsupportedProtocolVersion:
		return errVersion
	case ack.ReasonCode == packets.ConnackInvalidClientID:
		return fmt.Errorf("%w than %q", errClientID, c.o.ClientID)
	case ack.ReasonCode == packets.ConnackRetainNotSupported, ack.ReasonCode == packets.ConnackQoSNotSupported:
		return fmt.Errorf("%w: %s", errWill, reason(ack.ReasonCode, ack.Properties.ReasonString))
	case ack.ReasonCode != packets.ConnackSuccess:
		return fmt.Errorf("the remote refused the login of user %q: %s",
			c.o.User, reason(ack.ReasonCode, ack.Properties.ReasonString))
	}
	c.limits = ack.Properties
	c.resumed = ack.SessionPresent
	c.recognize(ack.Properties)
	window := math.MaxUint16 / 2 // leaves packet IDs for subscriptions
	if limit := c.limits.ReceiveMaximum; limit != nil {
		window = max(min(window, int(*limit)), 1)
	}
	c.quota = newQuota(window)
	return nil
}

// connectPacket announces no maximum packet size, because the remote would then drop larger messages without a trace.
func (c *conn) connectPacket() *packets.Connect {
	d := c.dialer
	o := &c.o
	p := &packets.Connect{
		ProtocolName: "MQTT", ProtocolVersion: c.level, ClientID: o.ClientID, CleanStart: d.CleanSession,
		KeepAlive: uint16(d.keepAlive() / time.Second),
		Username:  o.User, UsernameFlag: o.User != "", Password: []byte(o.Password), PasswordFlag: o.Password != "",
		Properties: &packets.Properties{ReceiveMaximum: new(uint16(o.Window)), User: announcement()},
	}
	if !d.CleanSession {
		p.Properties.SessionExpiryInterval = new(uint32(math.MaxUint32))
	}
	if d.StateTopic != "" {
		p.WillFlag = true
		p.WillRetain = c.will.retain
		p.WillQOS = c.will.qos
		p.WillTopic = d.StateTopic
		p.WillMessage = []byte("0")
		p.WillProperties = &packets.Properties{}
	}
	return p
}

func (c *conn) retainAvailable() bool {
	return c.limits.RetainAvailable == nil || *c.limits.RetainAvailable != 0
}

// read handles the remote's packets until the connection fails.
func (c *conn) read() error {
	for {
		p, err := c.input.next(c.closed)
		if err == nil {
			err = c.handle(p)
		}
		c.input.release()
		if err != nil {
			return err
		}
	}
}

func (c *conn) handle(p *packets.ControlPacket) error {
	switch content := p.Content.(type) {
	case *packets.Publish:
		return c.receive(content, c.input.raw)
	case *packets.Puback, *packets.Suback, *packets.Unsuback:
		c.mu.Lock()
		respond := c.requests[p.PacketID()]
		delete(c.requests, p.PacketID())
		c.mu.Unlock()
		if respond != nil {
			respond(p)
		}
	case *packets.Pingresp:
		c.pong()
	case *packets.Disconnect:
		return fmt.Errorf("%w: %s", errClosed, reason(content.ReasonCode, content.Properties.ReasonString))
	default:
		return fmt.Errorf("the remote sent an unexpected %s packet", p.PacketType())
	}
	return nil
}

// register returns an unused packet ID. The reader passes the remote's response to respond, which must not block.
func (c *conn) register(respond func(*packets.ControlPacket)) (uint16, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for range math.MaxUint16 + 1 {
		c.lastID++
		if c.lastID != 0 && c.requests[c.lastID] == nil {
			c.requests[c.lastID] = respond
			return c.lastID, nil
		}
	}
	return 0, errors.New("the remote has not responded to 65,535 packets")
}

// write sends a packet. A failure ends the connection.
func (c *conn) write(p packets.Packet) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	var w io.Writer = c.socket
	if publish, ok := p.(*packets.Publish); ok && len(publish.Payload) > uploadStep {
		w = upload{c}
	}
	err := encode(w, c.level, p)
	if err != nil {
		c.failWrite(err)
	}
	return err
}

// uploadStep is how much of a large message the remote must read to show that it is alive.
const uploadStep = 64 << 10

// upload writes a large message. No ping can be sent meanwhile, so its progress takes the place of the remote's responses.
type upload struct{ *conn }

// Write implements [io.Writer].
func (u upload) Write(p []byte) (written int, _ error) {
	for step := range slices.Chunk(p, uploadStep) {
		n, err := u.socket.Write(step)
		written += n
		if err != nil {
			return written, err
		}
		if u.input.timeout > 0 {
			_ = u.socket.SetReadDeadline(time.Now().Add(u.input.timeout)) // fails only if the read does too
		}
		u.o.Uploading()
	}
	return written, nil
}

// failWrite ends the connection after a moment, in which the reader may find the remote's reason for closing it.
func (c *conn) failWrite(err error) {
	time.AfterFunc(100*time.Millisecond, func() { c.fail(err) })
}

// fail reports the end of the connection, unless Close has caused it.
func (c *conn) fail(err error) {
	if c.closed.Err() == nil {
		c.o.Fail(err)
	}
}

// Close implements [driver.Conn]. It sends no DISCONNECT, so that the remote publishes the will.
func (c *conn) Close() {
	const flushTimeout = 100 * time.Millisecond
	c.stop()
	c.mu.Lock()
	c.changed.Broadcast()
	c.mu.Unlock()
	_ = c.socket.SetWriteDeadline(time.Now().Add(flushTimeout))
	_ = c.flush() // the last acknowledgements keep their messages from being repeated
	_ = c.socket.Close()
	c.running.Wait()
	c.dialer.suspects.connectionEnded(time.Now(), c.lastPong)
}
