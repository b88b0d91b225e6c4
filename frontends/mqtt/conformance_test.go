package mqtt

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/mqtttest"
)

func TestConformance(t *testing.T) { conformanceSuite().Run(t) }

// conformanceSuite returns the suite shared by all frontends. The client sends and receives through $queue/NAME.
func conformanceSuite() frontendtest.Suite {
	return frontendtest.Suite{
		MaxMessageBytes: 1 << 20,
		New:             func() frontendtest.Plugin { return New() },
		Dial: func(t testing.TB, address string) frontendtest.Peer {
			p := dialPeer(t, address)
			must(t, p.connect("v=5 clean rm=1"))
			return p
		},
	}
}

// testTimeout bounds waits for events that should happen immediately.
const testTimeout = time.Minute

// peer is a synchronous MQTT 5 client.
type peer struct {
	conn     net.Conn
	in       *bufio.Reader
	messages []packets.Packet
	subs     map[string]bool
	once     sync.Once
}

func dialPeer(t testing.TB, address string) *peer {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	p := newPeer(conn)
	t.Cleanup(p.HangUp)
	return p
}

func newPeer(conn net.Conn) *peer {
	return &peer{conn: conn, in: bufio.NewReaderSize(conn, 64<<10), subs: map[string]bool{}}
}

func (p *peer) connect(options string) error {
	if err := p.write("CONNECT " + options); err != nil {
		return err
	}
	pk, err := p.await(packets.Connack, testTimeout)
	if err == nil && pk.ReasonCode != 0 {
		err = fmt.Errorf("CONNECT refused with reason code 0x%02X", pk.ReasonCode)
	}
	return err
}

func (p *peer) write(text string) error {
	version := byte(5)
	b, err := mqtttest.Encode(text, &version)
	if err == nil {
		_, err = p.conn.Write(b)
	}
	return err
}

// read returns the next packet. It decodes only the types that the tests inspect.
func (p *peer) read(timeout time.Duration) (pk packets.Packet, err error) {
	if err := p.conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return pk, err
	}
	head, err := p.in.ReadByte()
	if err != nil {
		return pk, err
	}
	n, _, err := packets.DecodeLength(p.in)
	if err != nil {
		return pk, err
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(p.in, body); err != nil {
		return pk, err
	}
	pk.ProtocolVersion = 5
	if err := pk.FixedHeader.Decode(head); err != nil {
		return pk, err
	}
	pk.FixedHeader.Remaining = n
	switch pk.FixedHeader.Type {
	case packets.Connack:
		err = pk.ConnackDecode(body)
	case packets.Publish:
		err = pk.PublishDecode(body)
	case packets.Suback:
		err = pk.SubackDecode(body)
	case packets.Puback, packets.Pubrec, packets.Pubrel, packets.Pubcomp:
		pk.PacketID = uint16(body[0])<<8 | uint16(body[1])
		if n > 2 {
			pk.ReasonCode = body[2]
		}
	case packets.Disconnect:
		err = fmt.Errorf("disconnected: %x", body)
	}
	return pk, err
}

// await reads until a packet of the given type arrives. Skipped PUBLISH packets are saved in p.messages.
func (p *peer) await(kind byte, timeout time.Duration) (packets.Packet, error) {
	for deadline := time.Now().Add(timeout); ; {
		pk, err := p.read(time.Until(deadline))
		if err != nil || pk.FixedHeader.Type == kind {
			return pk, err
		}
		if pk.FixedHeader.Type == packets.Publish {
			p.messages = append(p.messages, pk)
		}
	}
}

func (p *peer) Send(queue string, body []byte) error { return p.publish(queuePrefix+queue, body) }

func (p *peer) publish(topic string, body []byte) error {
	var b bytes.Buffer
	pk := packets.Packet{
		ProtocolVersion: 5, PacketID: 1, TopicName: topic, Payload: body, FixedHeader: packets.FixedHeader{Type: packets.Publish, Qos: 1},
	}
	if err := pk.PublishEncode(&b); err != nil {
		return err
	}
	if _, err := p.conn.Write(b.Bytes()); err != nil {
		return err
	}
	ack, err := p.await(packets.Puback, testTimeout)
	if err == nil && ack.ReasonCode >= 0x80 {
		err = fmt.Errorf("PUBLISH refused with reason code 0x%02X", ack.ReasonCode)
	}
	return err
}

func (p *peer) Receive(queue string, wait time.Duration) (frontendtest.Message, bool, error) {
	if !p.subs[queue] {
		p.subs[queue] = true
		if err := p.write("SUBSCRIBE 1 $queue/" + queue + ":qos=1"); err != nil {
			return frontendtest.Message{}, false, err
		}
		if _, err := p.await(packets.Suback, wait); err != nil {
			return frontendtest.Message{}, false, err
		}
	}
	if len(p.messages) == 0 {
		pk, err := p.await(packets.Publish, wait)
		var timeout net.Error
		if errors.As(err, &timeout) && timeout.Timeout() {
			return frontendtest.Message{}, false, nil
		}
		if err != nil {
			return frontendtest.Message{}, false, err
		}
		p.messages = append(p.messages, pk)
	}
	pk := p.messages[0]
	p.messages = p.messages[1:]
	return frontendtest.Message{Queue: queue, Body: pk.Payload, Redelivered: pk.FixedHeader.Dup, Token: fmt.Sprint(pk.PacketID)}, true, nil
}

// Ack sends PUBACK and waits until the server has read it.
func (p *peer) Ack(m frontendtest.Message) error {
	if err := p.write("PUBACK " + m.Token + "; PINGREQ"); err != nil {
		return err
	}
	_, err := p.await(packets.Pingresp, testTimeout)
	return err
}

func (p *peer) HangUp() { p.once.Do(func() { _ = p.conn.Close() }) }
