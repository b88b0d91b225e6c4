package mqttspec

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// specPublishes returns the test cases for PUBLISH.
func specPublishes() []specCase {
	return []specCase{
		{"2.2.1-2 4.3.1-1", "2.3.1-5 4.3.1-1", (*spec).qos0},
		{"2.2.1-4 4.3.2-1 4.3.2-2 4.3.3-1 4.3.3-2", "2.3.1-4", (*spec).serverPacketIDs},
		{"2.2.1-5 3.3.4-1 4.3.2-4 4.3.3-8 4.3.3-11", "2.3.1-6 3.3.4-1 4.3.2-2 4.3.3-2", (*spec).acksByQoS},
		{"2.2.2-1", "", (*spec).noProperties},
		{"3.3.1-3", "3.3.1-3", (*spec).dupIsNotPassedOn},
		{"3.3.2-3", "3.3.2-3", (*spec).topicIsPassedOn},
		{"3.3.2-4 3.3.2-15 3.3.2-16 3.3.2-17 3.3.2-18 3.3.2-20", "", (*spec).propertiesArePassedOn},
		{"3.3.2-5 3.3.2-6", "", (*spec).messageExpires},
		{"3.3.2-12", "", (*spec).aliasesOfClient},
		{"3.3.4-2 3.3.4-3 3.3.4-4", "3.3.5-1", (*spec).overlap},
		{"3.3.4-9 3.3.4-10 4.9.0-2 4.9.0-3", "", (*spec).receiveMaximumOfClient},
		{"4.9.0-1 4.9.0-2", "", (*spec).quotaIsRestored},
		{"3.4.2-1 3.5.2-1 3.6.2-1 3.7.2-1", "", (*spec).ackReasonCodes},
		{"", "3.3.5-2", (*spec).unauthorizedPublish},
	}
}

// specRetained returns the test cases for retained messages.
func specRetained() []specCase {
	return []specCase{
		{"3.3.1-5", "3.3.1-5 3.3.1-6 3.3.1-8", (*spec).retained},
		{"3.3.1-5", "3.3.1-7", (*spec).retainedByQoS0},
		{"3.3.1-6 3.3.1-7", "3.3.1-10 3.3.1-11", (*spec).retainedIsRemoved},
		{"3.3.1-8", "3.3.1-12", (*spec).notRetained},
		{"3.3.1-9", "", (*spec).retainHandling0},
		{"3.3.1-10", "", (*spec).retainHandling1},
		{"3.3.1-11", "", (*spec).retainHandling2},
		{"3.3.1-12", "3.3.1-9", (*spec).retainFlagIsCleared},
		{"3.3.1-13", "", (*spec).retainAsPublished},
	}
}

func (s *spec) qos0() {
	for options := range byte(3) {
		c := s.subscriber(s.topic("x"), options)
		s.put(mqMessage{topic: s.topic("x"), payload: "\x00\x01payload"})
		if m := c.receive(); m.payload != "\x00\x01payload" || m.qos != 0 || m.dup || m.pid != 0 {
			s.Errorf("got message %+v, want the published payload at QoS 0 without DUP or a packet identifier", m)
		}
		c.expectSilence()
	}
}

// serverPacketIDs checks that twenty unacknowledged messages have distinct packet identifiers.
func (s *spec) serverPacketIDs() {
	c := s.subscriber(s.topic("x"), 2)
	var seen []uint16
	for i := range 20 {
		s.put(mqMessage{topic: s.topic("x"), qos: byte(1 + i%2)})
	}
	for i := range 20 {
		m := c.message()
		if m.pid == 0 || slices.Contains(seen, m.pid) || m.dup || m.qos != byte(1+i%2) {
			s.Errorf("got message %+v, want the published QoS, no DUP and a new, nonzero packet identifier (already in use: %d)", m, seen)
		}
		seen = append(seen, m.pid)
	}
}

func (s *spec) acksByQoS() {
	c := s.connect(specConnect{})
	for _, pid := range []uint16{1, 2, 255, 256, 40000, 65535} {
		c.publish(mqMessage{topic: s.topic("x"), qos: 1, pid: pid})
		c.expectAck(mqPUBACK, pid)
		c.publish(mqMessage{topic: s.topic("x"), qos: 2, pid: pid})
		c.expectAck(mqPUBREC, pid)
		c.send(mqAck(mqPUBREL, pid))
		c.expectAck(mqPUBCOMP, pid)
	}
	c.publish(mqMessage{topic: s.topic("x")})
	c.expectSilence()
}

// noProperties checks that packets without properties still carry a property length of zero.
func (s *spec) noProperties() {
	c := s.connect(specConnect{})
	c.send(s.subscribe(1, "", mqFilter(s.topic("x"), 0)))
	if p := c.want(mqSUBACK); len(p.body) != 4 || p.body[2] != 0 {
		s.Errorf("SUBACK body is %x, want 4 bytes with a property length of 0", p.body)
	}
	s.put(mqMessage{topic: s.topic("x"), payload: "a"})
	if m := c.receive(); len(m.props) > 0 || m.payload != "a" {
		s.Errorf("got message %+v, want payload \"a\" and no properties", m)
	}
	c.send(s.unsubscribe(2, s.topic("x")))
	if p := c.want(mqUNSUBACK); len(p.body) != 4 || p.body[2] != 0 {
		s.Errorf("UNSUBACK body is %x, want 4 bytes with a property length of 0", p.body)
	}
}

func (s *spec) dupIsNotPassedOn() {
	c := s.subscriber(s.topic("x"), 2)
	p := s.connect(specConnect{})
	for _, qos := range []byte{1, 2} {
		p.publishSync(mqMessage{topic: s.topic("x"), qos: qos, dup: true, payload: "a"})
		if m := c.receive(); m.dup || m.qos != qos {
			s.Errorf("got message %+v, want the published QoS without DUP", m)
		}
	}
}

func (s *spec) topicIsPassedOn() {
	c := s.subscriber(s.topic("a/+/#"), 0)
	for _, rest := range []string{"a/b", "a/b/c", "a//c", "a/b/", "a/ b/é", "a/.*>%2E/$x"} {
		s.put(mqMessage{topic: s.topic(rest)})
		if m := c.receive(); m.topic != s.topic(rest) {
			s.Errorf("message published to %s arrived with topic %s", s.topic(rest), m.topic)
		}
	}
	s.put(mqMessage{topic: s.topic("b/b")})
	c.expectSilence()
}

func (s *spec) propertiesArePassedOn() {
	sent := mqProps{
		mqByte(mqPayloadFormat, 1), mqText(mqContentType, "text/é"), mqText(mqResponseTopic, "re/ply"), mqText(mqCorrelationData, "\x00\xff\x01"),
		mqPair("b", "1"), mqPair("a", "2"), mqPair("b", "3"), mqPair("", ""), mqPair("b", "1"),
	}
	id := s.id("away")
	away := s.connect(specConnect{id: id, persistent: true})
	away.subscribe(s.topic("x"), 2)
	away.disconnect()
	here, loose := s.subscriber(s.topic("x"), 2), s.subscriber(s.topic("x"), 0)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1, props: sent, retain: true})
	for _, c := range []*specClient{here, loose, s.connect(specConnect{id: id, persistent: true}), s.subscriber(s.topic("x"), 1)} {
		m := c.receive()
		if got := m.props.all(mqUserProperty); !slices.Equal(got, sent.all(mqUserProperty)) {
			s.Errorf("got user properties %q, want the published ones in their original order", got)
		}
		got, want := slices.Sorted(slices.Values(m.props)), slices.Sorted(slices.Values(sent))
		if !slices.Equal(got, want) {
			s.Errorf("got properties %q, want %q", got, want)
		}
	}
}

func (s *spec) messageExpires() {
	id := s.id("away")
	c := s.connect(specConnect{id: id, persistent: true})
	c.subscribe(s.topic("x"), 1)
	c.disconnect()
	sent := time.Now()
	tooLow := func(left float64) bool { return left < 99-time.Since(sent).Seconds() }
	s.put(mqMessage{topic: s.topic("x"), payload: "short", qos: 1, props: mqProps{mqLong(mqMessageExpiry, 1)}},
		mqMessage{topic: s.topic("x"), payload: "long", qos: 1, props: mqProps{mqLong(mqMessageExpiry, 100)}})
	time.Sleep(2100 * time.Millisecond)
	c = s.connect(specConnect{id: id, persistent: true})
	m := c.receive()
	if left := m.props.number(mqMessageExpiry, 0); m.payload != "long" || tooLow(float64(left)) || left > 98 {
		s.Errorf("got message %q with %d s until expiry, want message \"long\" with about 98 s", m.payload, left)
	}
	c.expectSilence()
	sent = time.Now()
	s.put(mqMessage{topic: s.topic("x"), qos: 1, props: mqProps{mqLong(mqMessageExpiry, 100)}})
	if left := c.receive().props.number(mqMessageExpiry, 0); tooLow(float64(left)) || left > 100 {
		s.Errorf("a message that was delivered immediately has %d s until expiry, want 99 or 100", left)
	}
}

func (s *spec) aliasesOfClient() {
	c := s.connect(specConnect{})
	limit := c.props.number(mqAliasMaximum, 0)
	if limit == 0 {
		s.Skip("the broker does not support topic aliases")
	}
	watch := s.subscriber(s.topic("#"), 1)
	for round := range 2 {
		for alias := 1; alias <= limit; alias++ {
			m := mqMessage{qos: 1, props: mqProps{mqShort(mqAlias, uint16(alias))}}
			if round == 0 {
				m.topic = s.topic(fmt.Sprint(alias))
			}
			c.publishSync(m)
			if m := watch.receive(); m.topic != s.topic(fmt.Sprint(alias)) || len(m.props) > 0 {
				s.Errorf("got message %+v, want the topic assigned to alias %d and no properties", m, alias)
			}
		}
	}
	c.publishSync(mqMessage{qos: 1, topic: s.topic("new"), props: mqProps{mqShort(mqAlias, 1)}})
	c.publishSync(mqMessage{qos: 1, props: mqProps{mqShort(mqAlias, 1)}})
	for range 2 {
		if m := watch.receive(); m.topic != s.topic("new") {
			s.Errorf("unexpected message %+v after reassigning the alias", m)
		}
	}
}

// overlap publishes a message that matches four subscriptions of one client. LeaseMQ must deliver a single copy, which
// carries the identifiers of all those subscriptions. The specification also allows one copy per subscription, so other
// brokers may fail this test.
func (s *spec) overlap() {
	c := s.connect(specConnect{})
	c.subscribe(s.topic("x"), 0, pick(s, mqSubID(1), ""))
	c.subscribe(s.topic("+"), 2, pick(s, mqSubID(200), ""))
	c.subscribe(s.topic("#"), 1)
	c.subscribe(s.topic("x/#"), 0, pick(s, mqSubID(268435455), ""))
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2})
	m := c.receive()
	if m.qos != 2 || m.payload != "a" {
		s.Errorf("got message %+v, want payload \"a\" at QoS 2", m)
	}
	want := []string{mqSubID(1), mqSubID(200), mqSubID(268435455)}
	if got := slices.Sorted(slices.Values(m.props.all(mqSubscriptionID))); s.v == 5 && !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		s.Errorf("unexpected subscription identifiers %q", got)
	}
	c.expectSilence()
	s.put(mqMessage{topic: s.topic("x"), payload: "b"})
	if m := c.receive(); m.qos != 0 || m.payload != "b" || s.v == 5 && len(m.props.all(mqSubscriptionID)) != 3 {
		s.Errorf("got message %+v, want payload \"b\" at QoS 0, with 3 subscription identifiers in MQTT 5", m)
	}
	c.expectSilence()
}

func (s *spec) receiveMaximumOfClient() {
	c := s.connect(specConnect{props: []string{mqShort(mqReceiveMax, 3)}})
	c.subscribe(s.topic("x"), 2)
	for i := range 8 {
		s.put(mqMessage{topic: s.topic("x"), payload: fmt.Sprint(i), qos: byte(1 + i%2)})
	}
	a, b, _ := c.message(), c.message(), c.message()
	c.expectSilence()
	c.ping()
	c.subscribe(s.topic("y"), 0)
	c.publishSync(mqMessage{topic: s.topic("z"), qos: 2})
	s.put(mqMessage{topic: s.topic("y"), payload: "loose"})
	if m := c.message(); m.payload != "loose" {
		s.Errorf("got message %+v, want payload \"loose\"", m)
	}
	c.send(mqAck(mqPUBACK, a.pid))
	if m := c.message(); m.payload != "3" {
		s.Errorf("got message %+v, want payload 3", m)
	}
	c.send(mqAck(mqPUBREC, b.pid))
	c.expectAck(mqPUBREL, b.pid)
	// No new message may arrive yet. The QoS 2 message counts toward the client's Receive Maximum until the client
	// sends PUBCOMP.
	c.expectSilence()
	c.send(mqAck(mqPUBCOMP, b.pid))
	if m := c.message(); m.payload != "4" {
		s.Errorf("got message %+v, want payload 4", m)
	}
	c.expectSilence()
}

// quotaIsRestored tests Receive Maximum, a client's limit on unacknowledged deliveries:
//   - A message stops counting toward the limit when the client rejects it.
//   - After a reconnect, the broker applies the limit of the new connection.
func (s *spec) quotaIsRestored() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true, props: []string{mqShort(mqReceiveMax, 2)}})
	c.subscribe(s.topic("x"), 2)
	for i := range 10 {
		s.put(mqMessage{topic: s.topic("x"), payload: fmt.Sprint(i), qos: byte(1 + i%2)})
	}
	a, b := c.message(), c.message()
	c.send(mqAck(mqPUBACK, a.pid, 0x80), mqAck(mqPUBREC, b.pid, 0x80))
	if c.message().payload+c.message().payload != "23" {
		s.Error("after the client rejected two messages, want the broker to deliver the next two, with payloads 2 and 3")
	}
	c.expectSilence()
	c.drop()
	c = s.connect(specConnect{id: id, persistent: true, props: []string{mqShort(mqReceiveMax, 4)}})
	for i := range 4 {
		if m := c.message(); m.payload != fmt.Sprint(i+2) || m.dup != (i < 2) {
			s.Errorf("got message %+v, want payloads 2 to 5 in order, with DUP set only on 2 and 3", m)
		}
	}
	c.expectSilence()
	c.drop()
	c = s.connect(specConnect{id: id, persistent: true, props: []string{mqShort(mqReceiveMax, 1)}})
	c.message()
	c.expectSilence()
}

func (s *spec) ackReasonCodes() {
	c := s.connect(specConnect{})
	check := func(got byte, allowed ...byte) {
		s.Helper()
		if !slices.Contains(allowed, got) {
			s.Errorf("got reason code %#x, want one of %#x", got, allowed)
		}
	}
	pid := c.publish(mqMessage{topic: s.topic("nobody"), qos: 1})
	check(c.expectAck(mqPUBACK, pid), 0, mqNoMatch)
	pid = c.publish(mqMessage{topic: s.topic("nobody"), qos: 2})
	check(c.expectAck(mqPUBREC, pid), 0, mqNoMatch)
	c.send(mqAck(mqPUBREL, pid))
	check(c.expectAck(mqPUBCOMP, pid), 0)
	c.send(mqAck(mqPUBREL, pid))
	check(c.expectAck(mqPUBCOMP, pid), mqNoIdentifier)
	c.subscribe(s.topic("x"), 2)
	s.put(mqMessage{topic: s.topic("x"), qos: 2})
	m := c.message()
	c.send(mqAck(mqPUBREC, m.pid))
	check(c.expectAck(mqPUBREL, m.pid), 0)
	c.send(mqAck(mqPUBCOMP, m.pid))
	c.send(mqAck(mqPUBREC, 31999)) // unknown packet identifier
	check(c.expectAck(mqPUBREL, 31999), mqNoIdentifier)
}

// unauthorizedPublish publishes to a $SYS topic, which clients may not write to. The broker must either acknowledge the
// PUBLISH or close the connection.
func (s *spec) unauthorizedPublish() {
	watch := s.connect(specConnect{})
	watch.subscribe("$SYS/"+s.topic("x"), 0)
	c := s.connect(specConnect{})
	c.publish(mqMessage{topic: "$SYS/" + s.topic("x"), qos: 1, pid: 5})
	p, err := c.read(responseTimeout)
	if err == nil && (p.kind() != mqPUBACK || p.pid() != 5) {
		s.Errorf("unexpected packet %#x %x", p.head, p.body)
	}
	watch.expectSilence()
}

func (s *spec) retained() {
	for qos := range byte(3) {
		topic := s.topic(fmt.Sprint(qos))
		s.put(mqMessage{topic: topic, payload: "old", qos: qos, retain: true}, mqMessage{topic: topic, payload: "new", qos: qos, retain: true})
		c := s.subscriber(topic, 2)
		if m := c.receive(); m.payload != "new" || m.qos != qos || !m.retain || m.dup {
			s.Errorf("got message %+v, want the newest retained message with RETAIN, the expected QoS and no DUP", m)
		}
		c.expectSilence()
	}
	all := s.subscriber(s.topic("#"), 1)
	got := []string{}
	for range 3 {
		m := all.receive()
		got = append(got, fmt.Sprint(m.topic[len(m.topic)-1:], m.qos))
	}
	slices.Sort(got)
	if strings.Join(got, " ") != "00 11 21" {
		s.Errorf("got %q, want 00, 11 and 21 (the first digit identifies the topic, and the second is the QoS)", got)
	}
	all.expectSilence()
}

func (s *spec) retainedByQoS0() {
	s.put(mqMessage{topic: s.topic("x"), payload: "old", qos: 2, retain: true}, mqMessage{topic: s.topic("x"), payload: "new", retain: true})
	if m := s.subscriber(s.topic("x"), 2).receive(); m.payload != "new" || m.qos != 0 || !m.retain {
		s.Errorf("got message %+v, want retained payload \"new\" at QoS 0", m)
	}
}

func (s *spec) retainedIsRemoved() {
	c := s.subscriber(s.topic("x"), 1)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1, retain: true})
	c.expect("a")
	s.put(mqMessage{topic: s.topic("x"), qos: 1, retain: true})
	if m := c.receive(); m.payload != "" || m.retain {
		s.Errorf("got message %+v, want an empty payload without RETAIN", m)
	}
	s.subscriber(s.topic("x"), 1).expectSilence()
	// An empty payload deletes the topic's retained message. Doing so again, when the topic has none, must be harmless.
	s.put(mqMessage{topic: s.topic("x"), qos: 1, retain: true})
	s.subscriber(s.topic("x"), 1).expectSilence()
}

func (s *spec) notRetained() {
	s.put(mqMessage{topic: s.topic("x"), payload: "a"}, mqMessage{topic: s.topic("y"), payload: "kept", retain: true},
		mqMessage{topic: s.topic("y"), payload: "b", qos: 1}, mqMessage{topic: s.topic("y"), qos: 1})
	s.subscriber(s.topic("x"), 1).expectSilence()
	s.subscriber(s.topic("y"), 1).expect("kept")
}

func (s *spec) retainHandling0() {
	s.put(mqMessage{topic: s.topic("x"), payload: "a", retain: true, qos: 1})
	c := s.subscriber(s.topic("x"), 1)
	c.expect("a")
	c.subscribe(s.topic("x"), 1)
	c.expect("a")
	c.expectSilence()
}

func (s *spec) retainHandling1() {
	s.put(mqMessage{topic: s.topic("x"), payload: "a", retain: true, qos: 1})
	c := s.subscriber(s.topic("x"), 0x11)
	c.expect("a")
	c.subscribe(s.topic("x"), 0x11)
	c.expectSilence()
	c.unsubscribe(s.topic("x"))
	c.subscribe(s.topic("x"), 0x11)
	c.expect("a")
}

func (s *spec) retainHandling2() {
	s.put(mqMessage{topic: s.topic("x"), payload: "a", retain: true, qos: 1})
	c := s.subscriber(s.topic("x"), 0x21)
	c.expectSilence()
	c.subscribe(s.topic("x"), 0x21)
	c.expectSilence()
	s.put(mqMessage{topic: s.topic("x"), payload: "b", qos: 1})
	c.expect("b")
}

func (s *spec) retainFlagIsCleared() {
	for qos := range byte(3) {
		c := s.subscriber(s.topic("x"), qos|pick[byte](s, 0x20, 0))
		if s.v < 5 && qos > 0 {
			c.expect("a") // consume the retained message that the previous iteration published
		}
		s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2, retain: true})
		if m := c.receive(); m.retain {
			s.Errorf("got message %+v, want the RETAIN flag cleared", m)
		}
	}
}

func (s *spec) retainAsPublished() {
	c := s.subscriber(s.topic("x"), 8|1)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1, retain: true}, mqMessage{topic: s.topic("x"), payload: "b", qos: 1},
		mqMessage{topic: s.topic("x"), payload: "c", retain: true})
	for range 3 {
		if m := c.receive(); m.retain == (m.payload == "b") {
			s.Errorf("got message %+v, want the RETAIN flag as published", m)
		}
	}
	if m := s.subscriber(s.topic("x"), 8|1).receive(); !m.retain {
		s.Errorf("got message %+v, want the RETAIN flag set", m)
	}
}
