package mqttspec

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker"
)

// targetVariable is the name of the environment variable that selects the broker under test. Set that variable to run
// the suite against an external broker.
const targetVariable = "MQTT_TARGET"

// Timeouts and limits of the conformance suite.
const (
	responseTimeout  = time.Minute            // how long to wait for an expected packet
	specSilence      = 100 * time.Millisecond // how long to wait to confirm that no packet arrives
	maxParallelCases = 24                     // maximum concurrent test cases
)

// specCase holds a test function and lists the numbered MQTT requirements that the function covers.
type specCase struct {
	v5, v3 string // space-separated statement IDs for MQTT 5 and 3.1.1; an empty string skips that version
	run    func(*spec)
}

// specCases returns all conformance test cases.
func specCases() []specCase {
	return slices.Concat(specMalformed(), specConnects(), specSessions(), specWills(), specPublishes(),
		specRetained(), specSubscribes(), specQoS(), specShared(), specTopics(), specTransport())
}

// TestMQTTConformance runs every case against one broker, in MQTT 3.1.1 and MQTT 5. Each subtest is named after the
// numbered requirements that it covers in the MQTT specification.
func TestMQTTConformance(t *testing.T) {
	server := newSpecServer(t)
	for _, version := range []struct {
		name string
		v    byte
	}{{"v5", 5}, {"v3.1.1", 4}} {
		t.Run(version.name, func(t *testing.T) {
			var all sync.WaitGroup
			slots := make(chan struct{}, maxParallelCases)
			for i, c := range specCases() {
				numbers := c.v5
				if version.v < 5 {
					numbers = c.v3
				}
				if numbers == "" {
					continue
				}
				slots <- struct{}{}
				all.Go(func() {
					defer func() { <-slots }()
					t.Run("MQTT-"+strings.ReplaceAll(numbers, " ", "+MQTT-"), func(t *testing.T) {
						c.run(&spec{T: t, v: version.v, server: server, prefix: fmt.Sprintf("s%d-%d-%d", os.Getpid(), version.v, i)})
					})
				})
			}
			all.Wait()
		})
	}
}

// specServer is the broker under test.
type specServer struct {
	addr, web string
	embedded  bool
}

func newSpecServer(t *testing.T, options ...broker.Option) specServer {
	t.Helper()
	if addr := os.Getenv(targetVariable); addr != "" {
		return specServer{addr: addr}
	}
	options = append([]broker.Option{
		broker.WithLogger(slog.New(slog.DiscardHandler)), broker.WithFrontends("mqtt"),
	}, options...)
	node, err := broker.Run(t.Context(), options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Close(); err != nil {
			t.Error(err)
		}
	})
	return specServer{addr: node.Addr("mqtt"), web: node.Addr("mqtt_ws"), embedded: true}
}

// spec holds the state of one conformance test case while it runs with one MQTT version.
type spec struct {
	*testing.T
	v         byte // protocol level: 4 for MQTT 3.1.1, or 5 for MQTT 5
	server    specServer
	prefix    string // unique prefix for this test's topics and client IDs
	publisher *specClient
	count     int // number of client IDs generated
}

// topic returns a topic or filter unique to this test.
func (s *spec) topic(rest string) string { return s.prefix + "/" + rest }

// id returns a client ID unique to this test.
func (s *spec) id(name string) string { return s.prefix + name }

// pick returns v5 if the test case runs with MQTT 5, and v3 if it runs with MQTT 3.1.1.
func pick[T any](s *spec, v5, v3 T) T {
	if s.v < 5 {
		return v3
	}
	return v5
}

// specClient is a raw MQTT client that never acknowledges, pings or reconnects on its own. It is not safe for
// concurrent use.
type specClient struct {
	s        *spec
	conn     net.Conn
	r        *bufio.Reader
	buffered []mqPacket // PUBLISH packets buffered while waiting for another packet type
	last     uint16     // most recent packet identifier
	max      int        // maximum accepted packet size in bytes; 0 means unlimited
	id       string
	present  bool    // the Session Present flag of the CONNACK
	props    mqProps // CONNACK properties
}

// dial connects and sends nothing.
func (s *spec) dial() *specClient {
	s.Helper()
	conn, err := new(net.Dialer).DialContext(s.Context(), "tcp", s.server.addr)
	if err != nil {
		s.Fatal(err)
	}
	return s.over(conn)
}

func (s *spec) over(conn net.Conn) *specClient {
	s.Cleanup(func() { _ = conn.Close() })
	return &specClient{s: s, conn: conn, r: bufio.NewReader(conn)}
}

// connect connects and requires a successful CONNACK.
func (s *spec) connect(o specConnect) *specClient {
	s.Helper()
	c, reason := s.tryConnect(o)
	if reason != 0 {
		s.Fatalf("unexpected CONNACK reason code %#x", reason)
	}
	return c
}

// tryConnect connects and returns the client and the CONNACK reason code.
func (s *spec) tryConnect(o specConnect) (*specClient, byte) {
	s.Helper()
	if o.id == "" && !o.noID {
		s.count++
		o.id = s.id(fmt.Sprintf("c%d", s.count))
	}
	c := s.dial()
	c.id = o.id
	c.send(s.connectPacket(o))
	return c, c.connack()
}

// connack reads the CONNACK and returns its code.
func (c *specClient) connack() byte {
	c.s.Helper()
	p := c.packet()
	if p.head != mqCONNACK<<4 || len(p.body) < 2 {
		c.s.Fatalf("packet %#x %x is not a CONNACK", p.head, p.body)
	}
	if p.body[0] > 1 {
		c.s.Errorf("invalid CONNACK flags %#x", p.body[0])
	}
	c.present = p.body[0] == 1
	var rest string
	if c.props, rest = c.s.decodeProps(string(p.body[2:])); rest != "" {
		c.s.Errorf("trailing bytes in CONNACK: %x", rest)
	}
	return p.body[1]
}

// send writes packets. It ignores errors because the next read detects a closed connection.
func (c *specClient) send(packets ...string) {
	_, _ = io.WriteString(c.conn, strings.Join(packets, ""))
}

// drop closes the connection without DISCONNECT, simulating a network failure.
func (c *specClient) drop() { _ = c.conn.Close() }

// disconnect sends DISCONNECT and waits for the broker to close the connection.
func (c *specClient) disconnect() {
	c.s.Helper()
	c.send(mqRaw(mqDISCONNECT << 4))
	c.expectClosed()
}

// read reads the next packet with a timeout.
func (c *specClient) read(within time.Duration) (mqPacket, error) {
	if err := c.conn.SetReadDeadline(time.Now().Add(within)); err != nil {
		return mqPacket{}, err
	}
	if _, err := c.r.Peek(1); err != nil {
		return mqPacket{}, err
	}
	_ = c.conn.SetReadDeadline(time.Now().Add(responseTimeout))
	head, err := c.r.ReadByte()
	if err != nil {
		return mqPacket{}, err
	}
	n, shift, size := 0, 0, 1
	for {
		b, err := c.r.ReadByte()
		if err != nil {
			return mqPacket{}, err
		}
		size++
		n |= int(b&0x7f) << shift
		shift += 7
		if b < 0x80 {
			break
		}
		if shift > 21 {
			return mqPacket{}, errors.New("remaining length exceeds four bytes")
		}
	}
	body := make([]byte, n)
	_, err = io.ReadFull(c.r, body)
	size += n
	if c.max > 0 && size > c.max {
		c.s.Errorf("packet %#x is %d bytes, want at most %d", head, size, c.max)
	}
	return mqPacket{head, body, size}, err
}

// packet returns the next packet.
func (c *specClient) packet() mqPacket {
	c.s.Helper()
	p, err := c.read(responseTimeout)
	if err != nil {
		c.s.Fatalf("read packet: %v", err)
	}
	return p
}

// want returns the next packet of the given type. PUBLISH packets that arrive before it are saved in c.buffered. Any
// other packet fails the test.
func (c *specClient) want(kind byte) mqPacket {
	c.s.Helper()
	for {
		p := c.packet()
		switch {
		case p.kind() == kind:
			return p
		case p.kind() != mqPUBLISH:
			c.s.Fatalf("got packet %#x %x, want type %d", p.head, p.body, kind)
		}
		c.buffered = append(c.buffered, p)
	}
}

// expectAck reads an acknowledgement with the given type and packet identifier and returns its reason code.
func (c *specClient) expectAck(kind byte, pid uint16) byte {
	c.s.Helper()
	p := c.want(kind)
	if p.pid() != pid {
		c.s.Fatalf("got packet %#x %x, want identifier %d", p.head, p.body, pid)
	}
	if kind == mqPUBREL && p.head != mqPUBREL<<4|2 || kind != mqPUBREL && p.head&15 != 0 {
		c.s.Errorf("packet header byte %#x has the wrong flags for its packet type", p.head)
	}
	if c.s.v < 5 && len(p.body) != 2 {
		c.s.Errorf("packet %#x %x is not valid in MQTT 3.1.1", p.head, p.body)
	}
	return p.reason()
}

// message returns the next message without acknowledging it.
func (c *specClient) message() mqMessage {
	c.s.Helper()
	if len(c.buffered) > 0 {
		p := c.buffered[0]
		c.buffered = c.buffered[1:]
		return c.s.decodeMessage(p)
	}
	return c.s.decodeMessage(c.packet())
}

// receive returns the next message and acknowledges it.
func (c *specClient) receive() mqMessage {
	c.s.Helper()
	m := c.message()
	c.acknowledge(m)
	return m
}

// acknowledge completes the delivery of a message, as its QoS requires.
func (c *specClient) acknowledge(m mqMessage) {
	c.s.Helper()
	switch m.qos {
	case 1:
		c.send(mqAck(mqPUBACK, m.pid))
	case 2:
		c.send(mqAck(mqPUBREC, m.pid))
		c.expectAck(mqPUBREL, m.pid)
		c.send(mqAck(mqPUBCOMP, m.pid))
	}
}

// expect receives messages and checks that they have the given payloads, in order.
func (c *specClient) expect(payloads ...string) {
	c.s.Helper()
	for _, want := range payloads {
		if m := c.receive(); m.payload != want {
			c.s.Fatalf("got message %q on %s, want %q", m.payload, m.topic, want)
		}
	}
}

// expectSilence fails the test if a packet arrives or the connection closes.
func (c *specClient) expectSilence() {
	c.s.Helper()
	for _, p := range c.buffered {
		c.s.Errorf("unexpected message %+v", c.s.decodeMessage(p))
	}
	p, err := c.read(specSilence)
	switch {
	case err == nil:
		c.s.Errorf("unexpected packet %#x %q", p.head, p.body)
	case !errors.Is(err, os.ErrDeadlineExceeded):
		c.s.Errorf("the connection ended: %v", err)
	}
}

// ping sends PINGREQ and waits for PINGRESP, buffering any PUBLISH packets.
func (c *specClient) ping() {
	c.s.Helper()
	c.send(mqRaw(mqPINGREQ << 4))
	if p := c.want(mqPINGRESP); p.head != mqPINGRESP<<4 || len(p.body) > 0 {
		c.s.Errorf("PINGRESP is %#x %x, want no flags and an empty body", p.head, p.body)
	}
}

// expectClosed waits for the broker to close the connection. In MQTT 5, the broker may first send DISCONNECT
// with one of the given reason codes.
func (c *specClient) expectClosed(reasons ...byte) {
	c.s.Helper()
	p, err := c.read(responseTimeout)
	if err == nil {
		if c.s.v < 5 || p.head != mqDISCONNECT<<4 {
			c.s.Fatalf("got packet %#x %x, want the connection closed", p.head, p.body)
		}
		if !slices.Contains(reasons, p.reason()) {
			c.s.Errorf("unexpected DISCONNECT reason code %#x, want one of %#x", p.reason(), reasons)
		}
		if len(p.body) > 1 {
			if props, _ := c.s.decodeProps(string(p.body[1:])); len(props.all(mqSessionExpiry)) > 0 {
				c.s.Error("server DISCONNECT contains a Session Expiry Interval")
			}
		}
		p, err = c.read(responseTimeout)
	}
	switch {
	case err == nil:
		c.s.Fatalf("got packet %#x %x after DISCONNECT", p.head, p.body)
	case errors.Is(err, os.ErrDeadlineExceeded):
		c.s.Fatal("the connection is still open, want the broker to close it")
	}
}

// next returns a packet identifier that the client has not used.
func (c *specClient) next() uint16 {
	c.last++
	return c.last
}

// publish sends a PUBLISH and returns its packet identifier.
func (c *specClient) publish(m mqMessage) uint16 {
	if m.qos > 0 && m.pid == 0 {
		m.pid = c.next()
	}
	c.send(c.s.publish(m))
	return m.pid
}

// publishSync publishes a message and waits until the broker has accepted it.
func (c *specClient) publishSync(m mqMessage) {
	c.s.Helper()
	pid := c.publish(m)
	reason := byte(0)
	switch m.qos {
	case 0:
		c.ping()
	case 1:
		reason = c.expectAck(mqPUBACK, pid)
	case 2:
		reason = c.expectAck(mqPUBREC, pid)
		c.send(mqAck(mqPUBREL, pid))
		c.expectAck(mqPUBCOMP, pid)
	}
	if reason >= 0x80 {
		c.s.Fatalf("the broker rejected the message with reason code %#x", reason)
	}
}

// put publishes messages and waits until the broker has accepted each one. It uses a separate client, which it connects
// on first use.
func (s *spec) put(messages ...mqMessage) {
	s.Helper()
	if s.publisher == nil {
		s.publisher = s.connect(specConnect{id: s.id("publisher")})
	}
	for _, m := range messages {
		s.publisher.publishSync(m)
	}
}

// subscribe subscribes to a filter and checks that the requested QoS is granted.
func (c *specClient) subscribe(filter string, options byte, props ...string) {
	c.s.Helper()
	pid := c.next()
	c.send(c.s.subscribe(pid, strings.Join(props, ""), mqFilter(filter, options)))
	if got := c.suback(pid); got != string([]byte{options & 3}) {
		c.s.Fatalf("subscribe to %q with options %#x: unexpected SUBACK codes %x", filter, options, got)
	}
}

// suback reads a SUBACK and returns its reason codes.
func (c *specClient) suback(pid uint16) string {
	c.s.Helper()
	return c.codes(mqSUBACK, pid)
}

func (c *specClient) codes(kind byte, pid uint16) string {
	c.s.Helper()
	p := c.want(kind)
	if p.pid() != pid || p.head&15 != 0 {
		c.s.Fatalf("got packet %#x %x, want packet identifier %d and no flags", p.head, p.body, pid)
	}
	_, codes := c.s.decodeProps(string(p.body[2:]))
	return codes
}

// unsubscribe unsubscribes from filters and returns the UNSUBACK reason codes, which are empty in MQTT 3.1.1.
func (c *specClient) unsubscribe(filters ...string) string {
	c.s.Helper()
	pid := c.next()
	c.send(c.s.unsubscribe(pid, filters...))
	return c.codes(mqUNSUBACK, pid)
}

// subscriber returns a new client subscribed to the given filter.
func (s *spec) subscriber(filter string, options byte, props ...string) *specClient {
	s.Helper()
	c := s.connect(specConnect{})
	c.subscribe(filter, options, props...)
	return c
}
