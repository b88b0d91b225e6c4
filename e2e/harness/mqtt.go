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

// MQTTClient is an MQTT 5 client on one connection that does no more than it is
// told: what was acknowledged and what was not stays exact. It belongs to one
// goroutine.
type MQTTClient struct {
	Conn    net.Conn
	r       *bufio.Reader
	Present bool   // the server had the session
	count   uint16 // of packet ids that next gave out
	Waiting []*packets.Publish
}

// MQTTSession says as whom to connect.
type MQTTSession struct {
	ID         string
	Fresh      bool   // away with what the server has
	Expiry     uint32 // seconds; 0: the session ends with the connection
	ReceiveMax uint16 // 0: as many as there are
}

func DialMQTT(t *testing.T, addr string, s MQTTSession) *MQTTClient {
	t.Helper()
	p, err := TryDialMQTT(t, addr, s)
	if err != nil {
		t.Fatalf("connect as %s: %v", s.ID, err)
	}
	return p
}

func TryDialMQTT(t *testing.T, addr string, s MQTTSession) (*MQTTClient, error) {
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.Close() })
	p := &MQTTClient{Conn: conn, r: bufio.NewReader(conn)}
	connect := packets.NewControlPacket(packets.CONNECT)
	c := connect.Content.(*packets.Connect)
	c.ClientID, c.CleanStart, c.KeepAlive = s.ID, s.Fresh, 60
	c.Properties.SessionExpiryInterval = &s.Expiry
	if s.ReceiveMax > 0 {
		c.Properties.ReceiveMaximum = &s.ReceiveMax
	}
	if err := p.Write(connect); err != nil {
		return nil, err
	}
	got, err := p.Read()
	if err != nil {
		return nil, err
	}
	ack, ok := got.Content.(*packets.Connack)
	if !ok || ack.ReasonCode != 0 {
		return nil, fmt.Errorf("CONNECT was answered by %v", got)
	}
	p.Present = ack.SessionPresent
	return p, nil
}

func (p *MQTTClient) Write(all ...*packets.ControlPacket) error {
	for _, c := range all {
		if _, err := c.WriteTo(p.Conn); err != nil {
			return err
		}
	}
	return nil
}

// ErrMQTTDisconnect wraps a DISCONNECT of the server.
var ErrMQTTDisconnect = errors.New("DISCONNECT")

func (p *MQTTClient) Read() (*packets.ControlPacket, error) {
	if err := p.Conn.SetReadDeadline(time.Now().Add(MQTTTimeout)); err != nil {
		return nil, err
	}
	c, err := packets.ReadPacket(p.r)
	if err == nil && c.Type == packets.DISCONNECT {
		err = fmt.Errorf("%w with 0x%02x", ErrMQTTDisconnect, c.Content.(*packets.Disconnect).ReasonCode)
	}
	return c, err
}

// Await reads up to a packet of that type. Messages that come before wait for next.
func (p *MQTTClient) Await(kind byte) (*packets.ControlPacket, error) {
	for {
		c, err := p.Read()
		if err != nil || c.Type == kind {
			return c, err
		}
		m, ok := c.Content.(*packets.Publish)
		if !ok {
			return nil, fmt.Errorf("%v, where type %d is expected", c, kind)
		}
		p.Waiting = append(p.Waiting, m)
	}
}

func (p *MQTTClient) ID() uint16 {
	if p.count++; p.count == 0 {
		p.count = 1
	}
	return p.count
}

func (p *MQTTClient) Subscribe(t *testing.T, filter string, qos byte) {
	t.Helper()
	c := packets.NewControlPacket(packets.SUBSCRIBE)
	s := c.Content.(*packets.Subscribe)
	s.PacketID, s.Subscriptions = p.ID(), []packets.SubOptions{{Topic: filter, QoS: qos}}
	err := p.Write(c)
	if err == nil {
		c, err = p.Await(packets.SUBACK)
	}
	if err == nil && c.Content.(*packets.Suback).Reasons[0] != qos {
		err = fmt.Errorf("SUBACK 0x%02x", c.Content.(*packets.Suback).Reasons[0])
	}
	if err != nil {
		t.Fatalf("SUBSCRIBE %s: %v", filter, err)
	}
}

// Publication is a PUBLISH on its way.
type Publication struct {
	Topic, Body string
	QoS         byte
	ID          uint16
	Again       bool // DUP
	Retain      bool
	Edit        func(p *packets.Properties)
}

func (m Publication) Packet() *packets.ControlPacket {
	c := packets.NewControlPacket(packets.PUBLISH)
	p := c.Content.(*packets.Publish)
	p.Topic, p.Payload, p.QoS, p.PacketID, p.Duplicate, p.Retain = m.Topic, []byte(m.Body), m.QoS, m.ID, m.Again, m.Retain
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

// MQTTAck is a packet that has an id alone.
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

// Must publishes with QoS 1 and wants the PUBACK.
func (p *MQTTClient) Must(t *testing.T, m Publication) {
	t.Helper()
	m.QoS, m.ID = 1, p.ID()
	err := p.Write(m.Packet())
	var c *packets.ControlPacket
	if err == nil {
		c, err = p.Await(packets.PUBACK)
	}
	if err == nil && (c.PacketID() != m.ID || c.Content.(*packets.Puback).ReasonCode >= 0x80) {
		err = fmt.Errorf("answered by %v", c)
	}
	if err != nil {
		t.Fatalf("PUBLISH to %s: %v", m.Topic, err)
	}
}

// Next returns the next message, and acknowledges one of QoS 1.
func (p *MQTTClient) Next(t *testing.T) *packets.Publish {
	t.Helper()
	m := p.Take(t)
	p.Acknowledge(t, m)
	return m
}

// Take returns the next message.
func (p *MQTTClient) Take(t *testing.T) *packets.Publish {
	t.Helper()
	var m *packets.Publish
	if len(p.Waiting) > 0 {
		m, p.Waiting = p.Waiting[0], p.Waiting[1:]
	} else {
		c, err := p.Read()
		if err != nil || c.Type != packets.PUBLISH {
			t.Fatalf("got %v, error %v; want a message", c, err)
		}
		m = c.Content.(*packets.Publish)
	}
	return m
}

// Acknowledge says PUBACK to a message of QoS 1.
func (p *MQTTClient) Acknowledge(t *testing.T, m *packets.Publish) {
	t.Helper()
	if m.QoS != 1 {
		return
	}
	if err := p.Write(MQTTAck(packets.PUBACK, m.PacketID)); err != nil {
		t.Fatal(err)
	}
}

// MQTTTimeout bounds what a client of MQTT waits for.
const MQTTTimeout = 20 * time.Second

// Ready tells whether something can be read soon.
func (p *MQTTClient) Ready(soon time.Duration) (bool, error) {
	if err := p.Conn.SetReadDeadline(time.Now().Add(soon)); err != nil {
		return false, err
	}
	_, err := p.r.Peek(1)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return false, nil
	}
	return err == nil, err
}
