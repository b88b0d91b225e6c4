package mqttspec

import (
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// specConnects returns the test cases for CONNECT and CONNACK.
func specConnects() []specCase {
	return []specCase{
		{"3.1.0-1 3.14.0-1", "3.1.0-1", (*spec).firstIsConnect},
		{"3.1.0-2 3.2.0-2", "3.1.0-2", (*spec).secondConnect},
		{"3.1.2-1", "3.1.2-1 3.2.2-6", (*spec).protocolName},
		{"3.1.2-2", "3.1.2-2", (*spec).protocolVersion},
		{"3.1.2-3", "3.1.2-3", (*spec).reservedConnectFlag},
		{"3.1.2-9", "3.1.2-9", (*spec).missingWillFields},
		{"3.1.2-11", "3.1.2-11 3.1.2-13", (*spec).willQoSWithoutWill},
		{"3.1.2-13", "3.1.2-15", (*spec).willRetainWithoutWill},
		{"3.1.2-12", "3.1.2-14", (*spec).willQoS3},
		{"3.1.2-16", "3.1.2-18", (*spec).userWithoutFlag},
		{"3.1.2-17", "3.1.2-19", (*spec).flagWithoutUser},
		{"3.1.2-18", "3.1.2-20", (*spec).passwordWithoutFlag},
		{"3.1.2-19", "3.1.2-21", (*spec).flagWithoutPassword},
		{"", "3.1.2-22", (*spec).passwordWithoutUser},
		{"3.1.2-22 3.2.2-22", "3.1.2-24", (*spec).keepAlive},
		{"3.1.2-24 3.1.2-25", "", (*spec).maximumPacketSize},
		{"3.1.2-26 3.3.2-11", "", (*spec).aliasesOfServer},
		{"3.1.2-27", "", (*spec).noAliasesOfServer},
		{"3.1.2-28", "", (*spec).responseInformation},
		{"3.1.2-29", "", (*spec).problemInformation},
		{"3.1.3-1 3.1.3-10", "3.1.3-1", (*spec).orderOfPayload},
		{"3.1.3-3", "3.1.3-3", (*spec).noClientIDField},
		{"3.1.3-4", "3.1.3-4", (*spec).clientIDIsNotUTF8},
		{"3.1.3-5 3.1.4-5", "3.1.3-5 3.1.4-4", (*spec).clientIDs},
		{"3.1.3-6 3.1.3-7 3.2.2-16", "3.1.3-6", (*spec).assignedClientID},
		{"3.1.3-8", "3.1.3-8 3.1.3-9", (*spec).refusedClientID},
		{"3.1.3-11", "3.1.3-10", (*spec).willTopicIsNotUTF8},
		{"3.1.3-12", "3.1.3-11", (*spec).userIsNotUTF8},
		{"3.1.4-1", "3.1.4-1", (*spec).brokenConnect},
		{"3.1.4-3 3.14.4-1 3.14.4-2", "3.1.4-2", (*spec).takeover},
		{"3.1.4-6 3.2.2-6 3.2.2-7 3.2.2-8 4.13.2-1", "3.1.4-5 3.2.2-4 3.2.2-5", (*spec).nothingAfterRefusal},
		{"3.2.0-1", "3.2.0-1", (*spec).connackIsFirst},
		{"3.2.2-1 4.12.0-6", "", (*spec).plainConnack},
		{"3.2.2-9 3.2.2-10 3.2.2-12 3.2.2-13", "", (*spec).everythingIsSupported},
		{"3.2.2-19 3.2.2-20", "", (*spec).connackFits},
		{"3.4.2-2 3.4.2-3 3.5.2-2 3.5.2-3 3.6.2-2 3.6.2-3 3.7.2-2 3.7.2-3 3.9.2-1 3.9.2-2 3.11.2-1 3.11.2-2 3.14.2-3 3.14.2-4", "", (*spec).acksFitMaxPacketSize},
		{"3.12.4-1", "3.12.4-1", func(s *spec) { s.connect(specConnect{}).ping() }},
		{"3.14.2-1 3.14.2-2", "", (*spec).noExpiryFromServer},
		{"4.12.0-1", "", (*spec).unknownAuthMethod},
	}
}

func (s *spec) firstIsConnect() {
	for _, p := range []string{
		mqRaw(mqPINGREQ << 4), s.publish(mqMessage{topic: s.topic("x")}), s.subscribe(1, "", mqFilter(s.topic("x"), 0)),
		mqRaw(mqDISCONNECT << 4), "\x00\x00", "GET / HTTP/1.1\r\n\r\n", "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
	} {
		c := s.dial()
		c.send(p)
		if got, err := c.read(responseTimeout); err == nil {
			s.Errorf("sent %q instead of CONNECT and got the response %#x %x, want the broker to close the connection", p, got.head, got.body)
		}
	}
}

func (s *spec) secondConnect() {
	id := s.id("twice")
	c := s.connect(specConnect{id: id})
	c.send(s.connectPacket(specConnect{id: id}))
	c.expectClosed(mqProtocolError)
}

func (s *spec) protocolName() {
	for _, name := range []string{"MQTX", "mqtt", "", "MQTTT"} {
		c := s.dial()
		c.send(mqRaw(mqCONNECT<<4, mqString(name), string([]byte{s.v, 2}), mq16(0), s.block(), mqString(s.id("a"))))
		if p, err := c.read(responseTimeout); err == nil && (p.kind() != mqCONNACK || s.v < 5 || p.body[1] != mqBadVersion) {
			s.Errorf("CONNECT with protocol name %q: unexpected response %#x %x", name, p.head, p.body)
		}
	}
}

func (s *spec) protocolVersion() {
	for _, v := range []byte{0, 1, 2, 6, 9, 255} {
		c := s.dial()
		c.send(mqRaw(mqCONNECT<<4, mqString("MQTT"), string([]byte{v, 2}), mq16(0), s.block(), mqString(s.id("a"))))
		p := c.packet()
		// The client asked for an unsupported protocol version, so accept a refusal in either MQTT 3.1.1 or MQTT 5
		// format.
		if p.kind() != mqCONNACK || len(p.body) < 2 || p.body[0] != 0 || p.body[1] != 1 && p.body[1] != mqBadVersion {
			s.Errorf("version %d: unexpected response %#x %x", v, p.head, p.body)
		}
		if p, err := c.read(responseTimeout); err == nil {
			s.Errorf("unexpected packet %#x %x after the broker rejected CONNECT", p.head, p.body)
		}
	}
}

// refusedConnects checks that each CONNECT is rejected. In MQTT 3.1.1, the broker must close the connection without a
// CONNACK.
func (s *spec) refusedConnects(packets ...string) {
	s.Helper()
	for _, p := range packets {
		c := s.dial()
		c.send(p)
		before := s.Failed()
		if s.v < 5 {
			c.expectClosed()
		} else {
			s.notConnected(c, 0, mqMalformed, mqProtocolError)
		}
		if s.Failed() && !before {
			s.Logf("CONNECT was %q", p)
		}
	}
}

func (s *spec) reservedConnectFlag() {
	s.refusedConnects(s.rawConnect(3, 0, s.block()+mqString(s.id("a"))))
}

func (s *spec) missingWillFields() {
	s.refusedConnects(
		s.rawConnect(6, 0, s.block()+mqString(s.id("a"))),
		s.rawConnect(6, 0, s.block()+mqString(s.id("a"))+s.block()+mqString("topic")),
	)
}

func (s *spec) willQoSWithoutWill() {
	rest := s.block() + mqString(s.id("a"))
	s.refusedConnects(s.rawConnect(0x0a, 0, rest), s.rawConnect(0x12, 0, rest))
}

func (s *spec) willRetainWithoutWill() {
	s.refusedConnects(s.rawConnect(0x22, 0, s.block()+mqString(s.id("a"))))
}

func (s *spec) willQoS3() {
	s.refusedConnects(s.connectPacket(specConnect{id: s.id("a"), will: &mqMessage{topic: s.topic("will"), qos: 3}}))
	for qos := range byte(3) {
		s.connect(specConnect{will: &mqMessage{topic: s.topic("will"), qos: qos}})
	}
}

func (s *spec) userWithoutFlag() {
	s.refusedConnects(s.rawConnect(2, 0, s.block()+mqString(s.id("a"))+mqString("user")))
}

func (s *spec) flagWithoutUser() {
	s.refusedConnects(s.rawConnect(0x82, 0, s.block()+mqString(s.id("a"))))
}

func (s *spec) passwordWithoutFlag() {
	s.refusedConnects(s.rawConnect(0x82, 0, s.block()+mqString(s.id("a"))+mqString("user")+mqString("password")))
}

func (s *spec) flagWithoutPassword() {
	s.refusedConnects(s.rawConnect(0xc2, 0, s.block()+mqString(s.id("a"))+mqString("user")))
}

func (s *spec) passwordWithoutUser() {
	s.refusedConnects(s.rawConnect(0x42, 0, s.block()+mqString(s.id("a"))+mqString("password")))
}

func (s *spec) keepAlive() {
	watch := s.subscriber(s.topic("will"), 0)
	begin := time.Now()
	c := s.connect(specConnect{keepAlive: 1, will: &mqMessage{topic: s.topic("will"), payload: "gone"}})
	// Connect a second client with the same keep-alive. This one sends pings, so the broker must not disconnect it. It
	// pings more often than necessary, in case a ping is delayed.
	other := s.connect(specConnect{keepAlive: 1})
	var pings sync.WaitGroup
	defer pings.Wait()
	pings.Go(func() {
		for end := time.Now().Add(1600 * time.Millisecond); time.Now().Before(end); {
			time.Sleep(50 * time.Millisecond)
			other.send(mqRaw(mqPINGREQ << 4))
		}
	})
	c.expectClosed(mqKeepAliveTimeout)
	if took := time.Since(begin); took < 1400*time.Millisecond || took > harness.TimeLimit(4*time.Second) {
		s.Errorf("the keep-alive timeout closed the connection after %v, want about 1.5s", took)
	}
	watch.expect("gone") // the broker treats a keep-alive timeout as a network failure and publishes the will
	other.want(mqPINGRESP)
}

// maximumPacketSize checks that the broker discards a message that exceeds the client's Maximum Packet Size. The
// discarded message must count as delivered, so that it does not block later messages.
func (s *spec) maximumPacketSize() {
	c := s.connect(specConnect{props: []string{mqLong(mqMaxPacket, 100), mqShort(mqReceiveMax, 1)}})
	c.max = 100
	c.subscribe(s.topic("#"), 2)
	for qos := range byte(3) {
		s.put(mqMessage{topic: s.topic("x"), qos: qos, payload: strings.Repeat("x", 200)},
			mqMessage{topic: s.topic("x"), qos: qos, payload: "small"})
		c.expect("small")
	}
	c.expectSilence()
}

func (s *spec) aliasesOfServer() {
	c := s.connect(specConnect{props: []string{mqShort(mqAliasMaximum, 2)}})
	c.subscribe(s.topic("#"), 0)
	names := make(map[string]string)
	for i := range 12 {
		topic := s.topic(string(rune('a' + i%4)))
		s.put(mqMessage{topic: topic, payload: "x"})
		m := c.receive()
		if n := m.props.number(mqAlias, -1); n >= 0 {
			alias, _ := m.props.value(mqAlias)
			if n < 1 || n > 2 {
				s.Fatalf("got topic alias %d, want 1 or 2", n)
			}
			if m.topic != "" {
				names[alias] = m.topic
			}
			m.topic = names[alias]
		}
		if m.topic != topic {
			s.Errorf("message published to %s arrived with topic %q", topic, m.topic)
		}
	}
}

func (s *spec) noAliasesOfServer() {
	c := s.subscriber(s.topic("x"), 0)
	for range 3 {
		s.put(mqMessage{topic: s.topic("x")})
		if m := c.receive(); m.topic != s.topic("x") || len(m.props.all(mqAlias)) > 0 {
			s.Errorf("got message %+v, want the full topic name and no topic alias", m)
		}
	}
}

func (s *spec) responseInformation() {
	for _, props := range [][]string{nil, {mqByte(mqRequestResponse, 0)}} {
		if c := s.connect(specConnect{props: props}); len(c.props.all(mqResponseInfo)) > 0 {
			s.Errorf("got CONNACK properties %q, want no Response Information", c.props)
		}
	}
}

// problemInformation connects with the property Request Problem Information set to 0, and then causes errors. The
// broker's responses must have no reason strings.
func (s *spec) problemInformation() {
	c := s.connect(specConnect{props: []string{mqByte(mqRequestProblem, 0)}})
	bare := func(p mqPacket, at int) {
		if len(p.body) <= at {
			return
		}
		props, _ := s.decodeProps(string(p.body[at:]))
		if len(props.all(mqReasonString)) > 0 || len(props.all(mqUserProperty)) > 0 {
			s.Errorf("packet %#x has properties %q, want no reason string or user properties", p.head, props)
		}
	}
	c.publish(mqMessage{topic: s.topic("nobody"), qos: 1})
	bare(c.want(mqPUBACK), 3)
	c.publish(mqMessage{topic: s.topic("nobody"), qos: 2})
	bare(c.want(mqPUBREC), 3)
	c.send(mqAck(mqPUBREL, 999))
	bare(c.want(mqPUBCOMP), 3)
	c.send(s.unsubscribe(7, s.topic("none")))
	bare(c.want(mqUNSUBACK), 2)
	c.send(s.subscribe(8, "", mqFilter(s.topic("x"), 0)))
	bare(c.want(mqSUBACK), 2)
}

// orderOfPayload sets every CONNECT field to check that the broker decodes the fields in the right order.
func (s *spec) orderOfPayload() {
	watch := s.subscriber(s.topic("will"), 1)
	pairs := mqProps{mqPair("b", "1"), mqPair("a", "2"), mqPair("b", "3")}
	id := s.id("full")
	c := s.connect(specConnect{id: id, user: "user", pass: "password", persistent: true, will: &mqMessage{
		topic: s.topic("will"), payload: "bytes\x00\xff", qos: 1,
		props: append(mqProps{mqText(mqContentType, "text"), mqText(mqResponseTopic, "answer")}, pairs...),
	}})
	c.drop()
	m := watch.receive()
	if m.topic != s.topic("will") || m.payload != "bytes\x00\xff" || m.qos != 1 {
		s.Errorf("the will is %+v, want the topic, payload and QoS from CONNECT", m)
	}
	if s.v == 5 {
		if got := m.props.all(mqUserProperty); strings.Join(got, "") != strings.Join(pairs, "") {
			s.Errorf("the will has the user properties %q, want the properties from CONNECT in order", got)
		}
		if v, _ := m.props.value(mqContentType); v != mqString("text") {
			s.Errorf("the will has the content type %q, want \"text\"", v)
		}
	}
	if c := s.connect(specConnect{id: id, user: "user", pass: "password", persistent: true}); !c.present {
		s.Error("reconnecting with the same client ID did not resume the session")
	}
}

func (s *spec) noClientIDField() {
	s.refusedConnects(s.rawConnect(2, 0, s.block()))
}

func (s *spec) clientIDIsNotUTF8() {
	for _, id := range notUTF8() {
		s.refusedConnects(s.connectPacket(specConnect{id: id}))
	}
}

func (s *spec) clientIDs() {
	const all = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	for _, id := range []string{"z", all[:23], all[23:46], all[39:]} {
		c := s.connect(specConnect{id: id, persistent: true})
		c.ping()
		if c.props.number(mqAssignedID, 0) != 0 {
			s.Errorf("the client connected with ID %q, but the broker assigned it another one", id)
		}
		c.disconnect()
		s.connect(specConnect{id: id})
	}
}

func (s *spec) assignedClientID() {
	a, b := s.connect(specConnect{noID: true}), s.connect(specConnect{noID: true})
	a.subscribe(s.topic("x"), 0)
	b.ping()
	s.put(mqMessage{topic: s.topic("x"), payload: "a"})
	a.expect("a")
	b.expectSilence()
	if s.v < 5 {
		return
	}
	first, ok := a.props.value(mqAssignedID)
	if second, _ := b.props.value(mqAssignedID); !ok || len(first) < 3 || first == second {
		s.Fatalf("the assigned client identifiers are %q and %q, want two distinct, nonempty identifiers", first, second)
	}
	c := s.connect(specConnect{noID: true, persistent: true})
	assigned, _ := c.props.value(mqAssignedID)
	c.disconnect()
	if c = s.connect(specConnect{id: assigned[2:], persistent: true}); !c.present {
		s.Error("reconnecting with the client ID that the broker assigned did not resume the session")
	}
}

func (s *spec) refusedClientID() {
	if s.v < 5 {
		c, code := s.tryConnect(specConnect{noID: true, persistent: true})
		if code != 2 || c.present {
			s.Errorf("CONNACK has return code %#x, want 0x2 (identifier rejected) without the Session Present flag", code)
		}
		c.expectClosed()
		return
	}
	c := s.dial()
	c.send(s.connectPacket(specConnect{id: strings.Repeat("x", 65535)}))
	p, err := c.read(responseTimeout)
	if err == nil && (p.kind() != mqCONNACK || len(p.body) < 2) {
		s.Fatalf("unexpected packet %#x %x", p.head, p.body)
	}
	// A broker may either accept or refuse such a long client ID. If it refuses with a CONNACK, check the reason code.
	if err == nil && p.body[1] != 0 {
		if p.body[1] != mqBadClientID && p.body[1] != mqTooLarge {
			s.Errorf("CONNACK reason code = %#x, want Client Identifier Not Valid or Packet Too Large", p.body[1])
		}
		c.expectClosed()
	}
}

func (s *spec) willTopicIsNotUTF8() {
	for _, topic := range notUTF8() {
		s.refusedConnects(s.connectPacket(specConnect{id: s.id("a"), will: &mqMessage{topic: topic}}))
	}
}

func (s *spec) userIsNotUTF8() {
	for _, user := range notUTF8() {
		s.refusedConnects(s.connectPacket(specConnect{id: s.id("a"), user: user}))
	}
}

func (s *spec) brokenConnect() {
	id := mqString(s.id("a"))
	packets := []string{
		"\x10\x00", "\x10\x02\x00\x04", mqRaw(0x11, mqString("MQTT"), string([]byte{s.v, 2}), mq16(0), s.block(), id),
		mqRaw(0x10, mqString("MQTT"), string([]byte{s.v, 2}), "\x00"),
		s.rawConnect(2, 0, s.block()+"\x00\x40a"), s.rawConnect(2, 0, s.block()+id+"x"),
	}
	for _, p := range packets {
		c := s.dial()
		c.send(p)
		if s.v < 5 || len(p) < 10 {
			c.expectClosed()
		} else {
			s.notConnected(c, 0, mqMalformed, mqProtocolError)
		}
	}
	if s.v < 5 {
		return
	}
	twice := func(p string) string { return s.rawConnect(2, 0, s.block(p, p)+id) }
	s.refusedConnects(
		twice(mqLong(mqSessionExpiry, 1)), twice(mqShort(mqReceiveMax, 1)), twice(mqLong(mqMaxPacket, 100)), twice(mqShort(mqAliasMaximum, 1)),
		twice(mqByte(mqRequestResponse, 1)), twice(mqByte(mqRequestProblem, 1)),
		s.rawConnect(2, 0, s.block(mqShort(mqReceiveMax, 0))+id), s.rawConnect(2, 0, s.block(mqLong(mqMaxPacket, 0))+id),
		s.rawConnect(2, 0, s.block(mqByte(mqRequestResponse, 2))+id), s.rawConnect(2, 0, s.block(mqByte(mqRequestProblem, 2))+id),
		s.rawConnect(2, 0, s.block(mqText(mqContentType, "a"))+id), s.rawConnect(2, 0, s.block(mqShort(mqAlias, 1))+id),
		s.rawConnect(2, 0, s.block(mqText(mqAuthData, "a"))+id), // authentication data without an authentication method
		s.rawConnect(2, 0, "\x05"+id[:4]),
	)
}

func (s *spec) takeover() {
	id := s.id("same")
	first := s.connect(specConnect{id: id})
	first.subscribe(s.topic("x"), 0)
	begin := time.Now()
	second := s.connect(specConnect{id: id, persistent: true})
	if took := time.Since(begin); took > harness.TimeLimit(2*time.Second) {
		s.Errorf("the session takeover took %v, want it to be immediate", took)
	}
	first.expectClosed(mqTakenOver)
	second.ping()
}

// nothingAfterRefusal checks that a PUBLISH pipelined after a rejected CONNECT is ignored.
func (s *spec) nothingAfterRefusal() {
	c := s.dial()
	refused := s.connectPacket(specConnect{noID: true, persistent: true})
	if s.v == 5 {
		refused = s.connectPacket(specConnect{id: s.id("a"), props: []string{mqText(mqAuthMethod, "none such")}})
	}
	c.send(refused, s.publish(mqMessage{topic: s.topic("x"), payload: "a", retain: true}))
	s.notConnected(c, 2, mqBadAuthMethod, mqNotAuthorized)
	s.subscriber(s.topic("x"), 0).expectSilence()
}

// connackIsFirst checks that CONNACK is the first packet, even if messages are ready to be sent. The client makes two
// messages ready:
//   - It resumes a session that has a queued message.
//   - Without waiting for CONNACK, it subscribes to a topic that has a retained message.
func (s *spec) connackIsFirst() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true})
	c.subscribe(s.topic("x"), 1)
	c.disconnect()
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1}, mqMessage{topic: s.topic("y"), payload: "b", retain: true})
	c = s.dial()
	c.send(s.connectPacket(specConnect{id: id, persistent: true}), s.subscribe(1, "", mqFilter(s.topic("y"), 0)), mqRaw(mqPINGREQ<<4))
	if code := c.connack(); code != 0 || !c.present {
		s.Fatalf("CONNACK has reason code %#x and Session Present = %v, want success and true", code, c.present)
	}
	c.suback(1)
	c.want(mqPINGRESP)
	got := []string{c.receive().payload, c.receive().payload}
	if strings.Join(got, "") != "ab" && strings.Join(got, "") != "ba" {
		s.Errorf("got messages %q, want payloads a and b in either order", got)
	}
}

func (s *spec) plainConnack() {
	c := s.connect(specConnect{})
	if len(c.props.all(mqAuthMethod)) > 0 || c.present {
		s.Errorf("got CONNACK properties %q, want no Authentication Method and no existing session", c.props)
	}
	c.expectSilence()
}

func (s *spec) everythingIsSupported() {
	c := s.connect(specConnect{will: &mqMessage{topic: s.topic("will"), qos: 2, retain: true}})
	if len(c.props.all(mqMaximumQoS)) > 0 || c.props.number(mqRetainAvailable, 1) != 1 {
		s.Errorf("got CONNACK properties %q, want support for QoS 2 and retained messages", c.props)
	}
	for qos := range byte(3) {
		c.subscribe(s.topic("x"), qos)
	}
}

func (s *spec) connackFits() {
	c := s.dial()
	c.max = 20
	c.send(s.connectPacket(specConnect{id: s.id("a"), props: []string{mqLong(mqMaxPacket, 20), mqText(mqAuthMethod, "none such")}}))
	s.notConnected(c, 0, mqBadAuthMethod, mqNotAuthorized)
}

// acksFitMaxPacketSize connects a client that announces a small Maximum Packet Size. It checks that the broker's
// acknowledgements stay within that size, even when they report an error.
func (s *spec) acksFitMaxPacketSize() {
	const limit = 30 // large enough for CONNACK
	c, reason := s.tryConnect(specConnect{props: []string{mqLong(mqMaxPacket, limit)}})
	if reason != 0 {
		s.Fatalf("unexpected CONNACK reason code %#x", reason)
	}
	c.max = limit
	c.publish(mqMessage{topic: s.topic("nobody"), qos: 1})
	c.want(mqPUBACK)
	c.publish(mqMessage{topic: s.topic("nobody"), qos: 2})
	c.want(mqPUBREC)
	c.send(mqAck(mqPUBREL, 999))
	if r := c.expectAck(mqPUBCOMP, 999); r != mqNoIdentifier {
		s.Errorf("PUBCOMP reason code = %#x, want Packet Identifier Not Found", r)
	}
	c.send(mqAck(mqPUBREC, 31999))
	c.expectAck(mqPUBREL, 31999)
	c.unsubscribe(s.topic("none"))
	c.send(s.subscribe(8, "", mqFilter(s.topic("x"), 0)))
	c.suback(8)
	c.send(mqRaw(0x60, mq16(1)))
	c.expectClosed(mqMalformed)
}

func (s *spec) noExpiryFromServer() {
	id := s.id("same")
	first := s.connect(specConnect{id: id, persistent: true})
	s.connect(specConnect{id: id, persistent: true})
	first.expectClosed(mqTakenOver) // expectClosed also fails if the broker's DISCONNECT has a Session Expiry Interval
}

func (s *spec) unknownAuthMethod() {
	c := s.dial()
	c.send(s.connectPacket(specConnect{id: s.id("a"), props: []string{mqText(mqAuthMethod, "none such"), mqText(mqAuthData, "x")}}))
	s.notConnected(c, 0, mqBadAuthMethod, mqNotAuthorized)
}
