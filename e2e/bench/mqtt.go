package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/mochi-mqtt/server/v2/packets"
	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// sessionExpirySeconds is how long the server keeps an MQTT 5 session after a disconnect. It ensures that sessions are
// removed even if the benchmark is killed before it cleans up.
const sessionExpirySeconds = 3600

// mqttDriver speaks MQTT 3.1.1 and 5.
//
// It encodes messages and acknowledgements with the broker's own codec, which does not allocate. That codec implements
// only the server's half of the handshake. For the client's half, such as the CONNECT packet, the driver uses the
// mochi-mqtt library.
type mqttDriver struct {
	Version    string `json:"version"`
	QoS        uint8  `json:"qos"`
	Persistent bool   `json:"persistent"`
	Share      bool   `json:"share"`
	ReceiveMax uint16 `json:"receive_max"`
	Clean      int    `json:"clean_subscribers,omitempty"`
	Subtopics  int    `json:"subtopics,omitempty"`
	Filters    int    `json:"filters,omitempty"`

	o                  *options
	username, password string
	sessions           atomic.Int64 // Sessions started with --filters.
}

func mqttCommand(o *options) (*cobra.Command, driver) {
	d := &mqttDriver{o: o}
	cmd := &cobra.Command{
		Use:   "mqtt",
		Short: "Benchmark an MQTT server",
		Long: "Publishers and subscribers are spread evenly over the topics. Each subscriber receives every message\n" +
			"of its topic, unless --share is set. Persistent sessions are deleted after the run.",
	}
	o.addServerFlags(cmd, "127.0.0.1:1883")
	o.addPushFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&o.Producers, "publishers", 4, "number of publisher connections")
	f.IntVar(&o.Consumers, "subscribers", 4, "number of subscriber connections; 0 to only publish")
	f.IntVar(&o.Destinations, "topics", 4, "number of topics")
	f.StringVar(&d.Version, "mqtt-version", "5", "protocol version: 3.1.1 or 5")
	f.Uint8Var(&d.QoS, "qos", 1, "quality of service: 0, 1 or 2")
	f.BoolVar(&d.Persistent, "persistent", true,
		"give subscribers persistent sessions; with --idle, the default is false")
	f.IntVar(&d.Clean, "clean-subscribers", 0, "number of subscribers that have clean sessions despite --persistent")
	f.IntVar(&d.Subtopics, "subtopics", 0, "publish to this many subtopics in turn, and subscribe with a wildcard")
	f.IntVar(&d.Filters, "filters", 0,
		"instead of publishing, start new sessions that subscribe to this many filters, and count the subscriptions")
	f.BoolVar(&d.Share, "share", false, "use one shared subscription per topic")
	f.Uint16Var(&d.ReceiveMax, "receive-max", 100, "maximum unacknowledged messages per subscriber (MQTT 5)")
	f.StringVar(&d.username, "username", "", "user name")
	f.StringVar(&d.password, "password", "", "password")
	return cmd, d
}

func (d *mqttDriver) configure() error {
	d.o.Fanout = !d.Share
	d.o.ordered = !d.Share // Shared subscriptions do not guarantee order.
	d.Persistent = d.Persistent && (d.o.Idle == 0 || d.o.given("persistent"))
	if d.o.Secure {
		d.username = secureUser
		d.password = securePassword
	}
	if d.Version != "3.1.1" && d.Version != "5" {
		return fmt.Errorf("invalid --mqtt-version %q: use 3.1.1 or 5", d.Version)
	}
	if d.QoS > 2 {
		return fmt.Errorf("invalid --qos %d: use 0, 1 or 2", d.QoS)
	}
	if min(d.Clean, d.Subtopics, d.Filters) < 0 || d.Filters > maxWindow {
		return fmt.Errorf("--clean-subscribers and --subtopics must not be negative, and --filters must be 0 to %d",
			maxWindow)
	}
	if d.Filters > 0 {
		d.o.Batch = d.Filters
		d.o.Consumers = 0
	}
	d.o.unacknowledged = d.QoS == 0
	return nil
}

func (*mqttDriver) setup(context.Context) error { return nil }

// cleanup deletes the persistent sessions from the server. It reconnects with each session's client ID and asks for a
// clean session, which discards the old one.
func (d *mqttDriver) cleanup(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	role, n := "s", d.o.Consumers
	if d.Filters > 0 {
		role, n = "persistent", int(d.sessions.Load())
	}
	for i := 0; d.Persistent && i < n; i++ {
		c, err := d.dial(ctx, role, i, false)
		if err != nil {
			return err
		}
		if err := errors.Join(c.write(&c.disconnectFrames), c.conn.Close()); err != nil {
			return err
		}
	}
	return nil
}

// dial connects with a client ID made from role and index.
func (d *mqttDriver) dial(ctx context.Context, role string, index int, persistent bool) (*mqttConn, error) {
	conn, err := dial(ctx, d.o)
	if err != nil {
		return nil, err
	}
	c := &mqttConn{
		stream: stream{
			conn:             conn,
			heartbeat:        []byte{packets.Pingreq << 4, 0},
			disconnectFrames: []byte{packets.Disconnect << 4, 0},
		},
		version: wire.V5, qos: d.QoS, topic: []byte(d.o.destination(index)),
	}
	if d.Version != "5" {
		c.version = wire.V311
	}
	c.reader = bufio.NewReaderSize(c, bufferBytes)
	connect := packets.Packet{
		FixedHeader: packets.FixedHeader{Type: packets.Connect}, ProtocolVersion: byte(c.version),
		Properties: packets.Properties{ReceiveMaximum: d.ReceiveMax},
		Connect: packets.ConnectParams{
			ProtocolName: []byte("MQTT"), ClientIdentifier: fmt.Sprintf("%s-%s%d", d.o.prefix, role, index),
			Clean: !persistent, Keepalive: uint16(math.Ceil(d.o.HeartBeat.Seconds())),
			UsernameFlag: d.username != "", Username: []byte(d.username),
			PasswordFlag: d.password != "", Password: []byte(d.password),
		},
	}
	if persistent {
		connect.Properties.SessionExpiryIntervalFlag = true
		connect.Properties.SessionExpiryInterval = sessionExpirySeconds
	}
	var b bytes.Buffer
	if err := connect.ConnectEncode(&b); err != nil {
		return nil, err
	}
	c.replies = b.Bytes()
	ack, err := c.response(packets.Connack, (*packets.Packet).ConnackDecode)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	if ack.ReasonCode != 0 {
		return nil, refusalf("server refused the connection with code %#02x", ack.ReasonCode)
	}
	c.serverReceiveMax = int(ack.Properties.ReceiveMaximum)
	return c, nil
}

func (d *mqttDriver) connect(ctx context.Context, p *producer) (sender, error) {
	if d.Filters > 0 {
		return &sessionStarter{ctx: ctx, d: d, producer: p}, nil
	}
	c, err := d.dial(ctx, "p", p.index, false)
	if err != nil {
		return nil, err
	}
	for i := range d.Subtopics {
		c.subtopics = append(c.subtopics, []byte(string(c.topic)+"/"+strconv.Itoa(i)))
	}
	if c.serverReceiveMax > 0 {
		p.window = min(p.window, c.serverReceiveMax)
	}
	c.producer = p
	c.start(ctx, p.run, c.handleNext)
	return c, nil
}

func (d *mqttDriver) subscribe(ctx context.Context, to *consumer) (func(), error) {
	c, err := d.dial(ctx, "s", to.index, d.Persistent && to.index >= d.Clean)
	if err != nil {
		return nil, err
	}
	if d.o.Subscribed {
		filter := string(c.topic)
		if d.Subtopics > 0 {
			filter += "/+"
		}
		if d.Share {
			filter = "$share/bench/" + filter
		}
		if err := c.subscribe(filter); err != nil {
			return nil, err
		}
	}
	c.consumer = to
	c.start(ctx, to.run, c.handleNext)
	return c.close, nil
}

type mqttConn struct {
	stream
	reader           *bufio.Reader
	packet           wire.Packet // The packet read last.
	version          wire.Version
	qos              byte
	topic            []byte
	subtopics        [][]byte // If there are any, a publisher uses them in turn.
	sent             int
	serverReceiveMax int       // The server's limit on unacknowledged publishes; zero means unlimited.
	producer         *producer // Nil on a subscriber's connection.
}

// readPacket reads the next packet into c.packet. It cannot use wire.Reader, which rejects the packet types that only a
// server sends.
func (c *mqttConn) readPacket() error {
	header, err := c.reader.ReadByte()
	if err != nil {
		return err
	}
	size, err := binary.ReadUvarint(c.reader)
	if err != nil {
		return err
	}
	if size > 2*maxBodyBytes {
		return fmt.Errorf("packet of %d bytes is too large", size)
	}
	c.packet = wire.Packet{
		Type:  header >> 4,
		Flags: header & 15,
		Body:  slices.Grow(c.packet.Body[:0], int(size))[:size],
	}
	_, err = io.ReadFull(c.reader, c.packet.Body)
	return err
}

// response sends the buffered handshake packets and decodes the next response, which must have the expected type.
func (c *mqttConn) response(want byte, decode func(*packets.Packet, []byte) error) (*packets.Packet, error) {
	if err := c.readPacket(); err != nil {
		return nil, err
	}
	if byte(c.packet.Type) != want {
		return nil, c.unexpectedPacket()
	}
	response := &packets.Packet{FixedHeader: packets.FixedHeader{Type: want}, ProtocolVersion: byte(c.version)}
	return response, decode(response, c.packet.Body)
}

func (c *mqttConn) unexpectedPacket() error {
	if c.packet.Type == packets.Disconnect {
		return refusalf("unexpected Disconnect packet: %.200q", c.packet.Body)
	}
	return fmt.Errorf("unexpected %s packet: %.200q", packets.PacketNames[byte(c.packet.Type)], c.packet.Body)
}

func (c *mqttConn) send(slot int, batch []message) error {
	publish := wire.Outgoing{Topic: c.topic, ID: uint16(slot + 1), QoS: c.qos, Payload: batch[0].body}
	if n := len(c.subtopics); n > 0 {
		publish.Topic = c.subtopics[c.sent%n]
	}
	c.sent++
	c.out = publish.Append(c.out, c.version)
	if err := c.flushIfFull(); err != nil || c.qos > 0 {
		return err
	}
	return c.producer.ack(slot) // QoS 0 has no acknowledgement.
}

func (c *mqttConn) reply(t byte, id uint16) {
	c.replies = wire.AppendAck(c.replies, c.version, t, id, packets.CodeSuccess.Code)
}

func (c *mqttConn) handleNext() error {
	if err := c.readPacket(); err != nil {
		return err
	}
	switch t := c.packet.Type; {
	case t == packets.Pingresp:
		return nil
	case t == packets.Publish && c.consumer != nil:
		return c.handlePublish()
	case t == packets.Pubrel, c.producer != nil && (t == packets.Puback || t == packets.Pubrec || t == packets.Pubcomp):
		return c.handleAck()
	}
	return c.unexpectedPacket()
}

func (c *mqttConn) handlePublish() error {
	var p wire.Publish
	if err := wire.ParsePublish(&c.packet, c.version, &p); err != nil {
		return err
	}
	c.consumer.deliver(p.Payload)
	switch p.QoS {
	case 1:
		c.reply(packets.Puback, p.ID)
	case 2:
		c.reply(packets.Pubrec, p.ID)
	}
	return nil
}

func (c *mqttConn) handleAck() error {
	ack, err := wire.ParseAck(&c.packet, c.version)
	switch {
	case err != nil:
		return err
	case wire.Failed(ack.Reason):
		return fmt.Errorf("server rejected a message with code %#02x", ack.Reason)
	case c.packet.Type == packets.Pubrec:
		c.reply(packets.Pubrel, ack.ID)
	case c.packet.Type == packets.Pubrel:
		c.reply(packets.Pubcomp, ack.ID)
	default:
		return c.producer.ack(int(ack.ID) - 1)
	}
	return nil
}
