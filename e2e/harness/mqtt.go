package harness

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"
)

// MQTTClient is an MQTT 5 client with a single connection. It never retries and never acknowledges messages in the
// background, so a test knows exactly which packets were acknowledged. It is not safe for concurrent use.
type MQTTClient struct {
	Conn           net.Conn
	r              *bufio.Reader
	SessionPresent bool               // Session Present flag from CONNACK
	lastID         uint16             // last allocated packet ID
	Buffered       []*packets.Publish // messages read while waiting for another packet
}

// MQTTSession holds the client ID and session options for CONNECT.
type MQTTSession struct {
	ID          string
	CleanStart  bool   // discard any existing session
	Expiry      uint32 // session expiry in seconds; 0 ends the session with the connection
	ReceiveMax  uint16 // limit on unacknowledged deliveries (Receive Maximum); 0 omits the property
	NoKeepAlive bool   // disable the keep-alive interval, which is otherwise 60 s

	User, Password string       // omitted if empty
	Will           *Publication // omitted if nil

	Edit func(c *packets.Connect) // optionally changes the packet before it is sent
}

// DialMQTT connects to addr and waits for a successful CONNACK. Test cleanup closes the connection.
func DialMQTT(t *testing.T, addr string, s MQTTSession) *MQTTClient {
	t.Helper()
	p, err := TryDialMQTT(t, addr, s)
	if err != nil {
		t.Fatalf("connect as %s: %v", s.ID, err)
	}
	return p
}

// TryDialMQTT connects an MQTT client. Unlike DialMQTT, it returns an error instead of failing the test.
func TryDialMQTT(t *testing.T, addr string, s MQTTSession) (*MQTTClient, error) {
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.Close() })
	return ConnectMQTT(conn, s)
}

// ConnectMQTT sends CONNECT on a connection that is already open, and waits for a successful CONNACK.
func ConnectMQTT(conn net.Conn, s MQTTSession) (*MQTTClient, error) {
	p := &MQTTClient{Conn: conn, r: bufio.NewReader(conn)}
	connect := packets.NewControlPacket(packets.CONNECT)
	c := connect.Content.(*packets.Connect)
	c.ClientID = s.ID
	c.CleanStart = s.CleanStart
	c.KeepAlive = 60
	if s.NoKeepAlive {
		c.KeepAlive = 0
	}
	c.Username = s.User
	c.UsernameFlag = s.User != ""
	c.Password = []byte(s.Password)
	c.PasswordFlag = s.Password != ""
	c.Properties.SessionExpiryInterval = &s.Expiry
	if w := s.Will; w != nil {
		c.WillFlag = true
		c.WillTopic = w.Topic
		c.WillMessage = []byte(w.Body)
		c.WillQOS = w.QoS
		c.WillRetain = w.Retain
		c.WillProperties = new(packets.Properties)
	}
	if s.ReceiveMax > 0 {
		c.Properties.ReceiveMaximum = &s.ReceiveMax
	}
	if s.Edit != nil {
		s.Edit(c)
	}
	if err := p.Write(connect); err != nil {
		return nil, err
	}
	got, err := p.Read()
	if err != nil {
		return nil, err
	}
	ack, ok := got.Content.(*packets.Connack)
	if !ok {
		return nil, fmt.Errorf("unexpected response to CONNECT: %v", got)
	}
	if ack.ReasonCode != 0 {
		return nil, fmt.Errorf("CONNECT was refused with reason code 0x%02x", ack.ReasonCode)
	}
	p.SessionPresent = ack.SessionPresent
	return p, nil
}

// Write sends packets without waiting for responses.
func (p *MQTTClient) Write(all ...*packets.ControlPacket) error {
	for _, c := range all {
		if _, err := c.WriteTo(p.Conn); err != nil {
			return err
		}
	}
	return nil
}

// ErrMQTTDisconnect is wrapped by the error that Read returns when the server sends DISCONNECT.
var ErrMQTTDisconnect = errors.New("DISCONNECT")

// Read reads the next packet, waiting up to MQTTTimeout.
func (p *MQTTClient) Read() (*packets.ControlPacket, error) {
	if err := p.Conn.SetReadDeadline(time.Now().Add(MQTTTimeout)); err != nil {
		return nil, err
	}
	c, err := packets.ReadPacket(p.r)
	if err == nil && c.Type == packets.DISCONNECT {
		err = fmt.Errorf("received %w with reason code 0x%02x",
			ErrMQTTDisconnect, c.Content.(*packets.Disconnect).ReasonCode)
	}
	return c, err
}

// Await reads until a packet of the given type arrives. PUBLISH packets that arrive first are saved in p.Buffered.
func (p *MQTTClient) Await(kind byte) (*packets.ControlPacket, error) {
	for {
		c, err := p.Read()
		if err != nil || c.Type == kind {
			return c, err
		}
		m, ok := c.Content.(*packets.Publish)
		if !ok {
			return nil, fmt.Errorf("got %v, want packet type %d", c, kind)
		}
		p.Buffered = append(p.Buffered, m)
	}
}

// NextPacketID allocates a nonzero packet ID.
func (p *MQTTClient) NextPacketID() uint16 {
	p.lastID++
	if p.lastID == 0 {
		p.lastID = 1
	}
	return p.lastID
}

// Subscribe subscribes to a topic filter and fails the test unless the requested QoS is granted.
func (p *MQTTClient) Subscribe(t *testing.T, filter string, qos byte) {
	t.Helper()
	if err := p.TrySubscribe(filter, qos); err != nil {
		t.Fatalf("SUBSCRIBE %s: %v", filter, err)
	}
}

// TrySubscribe is like Subscribe, but returns an error instead of failing the test.
func (p *MQTTClient) TrySubscribe(filter string, qos byte) error {
	c := packets.NewControlPacket(packets.SUBSCRIBE)
	s := c.Content.(*packets.Subscribe)
	s.PacketID = p.NextPacketID()
	s.Subscriptions = []packets.SubOptions{{Topic: filter, QoS: qos}}
	err := p.Write(c)
	if err == nil {
		c, err = p.Await(packets.SUBACK)
	}
	if err == nil && c.Content.(*packets.Suback).Reasons[0] != qos {
		err = fmt.Errorf("unexpected SUBACK reason code 0x%02x", c.Content.(*packets.Suback).Reasons[0])
	}
	return err
}

// Publication describes a PUBLISH packet to send.
type Publication struct {
	Topic, Body string
	QoS         byte
	ID          uint16
	Duplicate   bool // DUP flag
	Retain      bool
	Edit        func(p *packets.Properties) // optionally sets properties
}

// Packet builds the PUBLISH packet.
func (m Publication) Packet() *packets.ControlPacket {
	c := packets.NewControlPacket(packets.PUBLISH)
	p := c.Content.(*packets.Publish)
	p.Topic = m.Topic
	p.Payload = []byte(m.Body)
	p.QoS = m.QoS
	p.PacketID = m.ID
	p.Duplicate = m.Duplicate
	p.Retain = m.Retain
	if m.Edit != nil {
		m.Edit(p.Properties)
	}
	c.Flags = p.QoS << 1
	if p.Duplicate {
		c.Flags |= 1 << 3
	}
	if p.Retain {
		c.Flags |= 1
	}
	return c
}

// MQTTAck returns a PUBACK, PUBREC, PUBREL or PUBCOMP with the given packet ID.
func MQTTAck(kind byte, id uint16) *packets.ControlPacket {
	c := packets.NewControlPacket(kind)
	switch a := c.Content.(type) {
	case *packets.Puback:
		a.PacketID = id
	case *packets.Pubrec:
		a.PacketID = id
	case *packets.Pubrel:
		a.PacketID = id
	case *packets.Pubcomp:
		a.PacketID = id
	}
	return c
}

// MustPublish publishes m at QoS 1 and fails the test unless the PUBACK reports success.
func (p *MQTTClient) MustPublish(t *testing.T, m Publication) {
	t.Helper()
	if err := p.Publish(m); err != nil {
		t.Fatalf("PUBLISH to %s: %v", m.Topic, err)
	}
}

// Publish is like MustPublish, but returns an error instead of failing the test.
func (p *MQTTClient) Publish(m Publication) error {
	m.QoS = 1
	m.ID = p.NextPacketID()
	err := p.Write(m.Packet())
	var c *packets.ControlPacket
	if err == nil {
		c, err = p.Await(packets.PUBACK)
	}
	if err == nil && (c.PacketID() != m.ID || c.Content.(*packets.Puback).ReasonCode >= 0x80) {
		err = fmt.Errorf("unexpected response: %v", c)
	}
	return err
}

// Next returns the next message, acknowledging it if its QoS is 1.
func (p *MQTTClient) Next(t *testing.T) *packets.Publish {
	t.Helper()
	m := p.NextUnacked(t)
	p.Acknowledge(t, m)
	return m
}

// NextUnacked returns the next message without acknowledging it.
func (p *MQTTClient) NextUnacked(t *testing.T) *packets.Publish {
	t.Helper()
	var m *packets.Publish
	if len(p.Buffered) > 0 {
		m = p.Buffered[0]
		p.Buffered = p.Buffered[1:]
	} else {
		c, err := p.Read()
		if err != nil || c.Type != packets.PUBLISH {
			t.Fatalf("got %v, error %v; want a message", c, err)
		}
		m = c.Content.(*packets.Publish)
	}
	return m
}

// Acknowledge sends PUBACK if m has QoS 1.
func (p *MQTTClient) Acknowledge(t *testing.T, m *packets.Publish) {
	t.Helper()
	if m.QoS != 1 {
		return
	}
	if err := p.Write(MQTTAck(packets.PUBACK, m.PacketID)); err != nil {
		t.Fatal(err)
	}
}

// Ready reports whether data from the broker is available within the timeout. The data stays buffered for the next
// Read.
func (p *MQTTClient) Ready(timeout time.Duration) (bool, error) {
	if err := p.Conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return false, err
	}
	_, err := p.r.Peek(1)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return false, nil
	}
	return err == nil, err
}
