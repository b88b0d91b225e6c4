package mqttspec

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// specSubscribes returns the test cases for SUBSCRIBE and UNSUBSCRIBE.
func specSubscribes() []specCase {
	return []specCase{
		{"2.2.1-6 3.8.4-1 3.8.4-2 3.10.4-4 3.10.4-5", "2.3.1-7 3.8.4-1 3.8.4-2 3.10.4-4", (*spec).identifiersOfSubscribe},
		{"3.8.3-3", "", (*spec).noLocal},
		{"3.8.4-3", "3.8.4-3", (*spec).subscriptionIsReplaced},
		{"3.8.4-4", "3.8.4-3", (*spec).replacementLosesNothing},
		{"3.8.4-5 3.8.4-6 3.8.4-7 3.9.3-1 3.9.3-2", "3.8.4-4 3.8.4-5 3.9.3-1 3.9.3-2", (*spec).manyFilters},
		{"3.8.4-8", "3.8.4-6", (*spec).lowerQoS},
		{"3.10.4-1", "3.10.4-1", (*spec).unsubscribeIsExact},
		{"3.10.4-2", "3.10.4-2", (*spec).unsubscribed},
		{"3.10.4-3", "3.10.4-3", (*spec).deliveryCompletesAfterUnsubscribe},
		{"3.10.4-5 3.11.3-2", "3.10.4-5", (*spec).unsubscribeFromUnknown},
		{"3.10.4-6 3.11.3-1 3.11.3-2", "3.10.4-6", (*spec).unsubscribeFromMany},
	}
}

// specShared returns the test cases for shared subscriptions (MQTT 5 only).
func specShared() []specCase {
	return []specCase{
		{"4.8.2-1 4.8.2-2", "", (*spec).sharedFilters},
		{"4.8.2-3", "", (*spec).sharedQoS},
		{"4.8.2-4", "", (*spec).sharedCompletes},
		{"4.8.2-5", "", (*spec).sharedIsNotMoved},
		{"4.8.2-6", "", (*spec).sharedIsDiscarded},
	}
}

// specTopics returns the test cases for topics and filters.
func specTopics() []specCase {
	return []specCase{
		{"4.7.1-1", "3.8.3-2 4.7.1-2", (*spec).multiLevelWildcard},
		{"4.7.1-2", "4.7.1-3", (*spec).singleLevelWildcard},
		{"4.7.1-1 4.7.1-2", "4.7.1-2 4.7.1-3", (*spec).matching},
		{"4.7.2-1", "4.7.2-1", (*spec).dollarTopics},
		{"4.7.3-1", "4.7.3-1", (*spec).emptyTopics},
		{"4.7.3-3", "4.7.3-3", (*spec).longTopics},
		{"4.7.3-4", "4.7.3-4", (*spec).noNormalization},
	}
}

func (s *spec) identifiersOfSubscribe() {
	c := s.connect(specConnect{})
	for _, pid := range []uint16{1, 255, 256, 65535} {
		c.send(s.subscribe(pid, "", mqFilter(s.topic("x"), 1)))
		if codes := c.suback(pid); codes != "\x01" {
			s.Errorf("SUBACK codes = %x, want 01 (granted QoS 1)", codes)
		}
		c.send(s.unsubscribe(pid, s.topic("x")))
		if codes := c.codes(mqUNSUBACK, pid); codes != pick(s, "\x00", "") {
			s.Errorf("UNSUBACK codes = %x, want 00 (Success) in MQTT 5 and none in MQTT 3.1.1", codes)
		}
	}
}

func (s *spec) noLocal() {
	c, other := s.connect(specConnect{}), s.connect(specConnect{})
	for options := range byte(3) {
		c.subscribe(s.topic("x"), options|4)
		other.subscribe(s.topic("x"), options)
		for qos := range byte(3) {
			c.publishSync(mqMessage{topic: s.topic("x"), payload: "own", qos: qos})
			other.expect("own")
		}
		c.expectSilence()
		s.put(mqMessage{topic: s.topic("x"), payload: "other", qos: 1})
		c.expect("other")
		other.expect("other")
	}
}

func (s *spec) subscriptionIsReplaced() {
	c := s.connect(specConnect{})
	for _, granted := range []byte{2, 0, 1, 0, 2} {
		c.subscribe(s.topic("x"), granted, pick(s, mqSubID(int(granted)+1), ""))
		s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2})
		m := c.receive()
		if m.qos != granted {
			s.Errorf("got message %+v, want the subscription's QoS %d", m, granted)
		}
		if got := m.props.all(mqSubscriptionID); s.v == 5 && !slices.Equal(got, mqProps{mqSubID(int(granted) + 1)}) {
			s.Errorf("unexpected subscription identifiers %q", got)
		}
		c.expectSilence()
	}
}

// replacementLosesNothing checks that replacing a subscription loses no messages. It subscribes to the same filter
// repeatedly while messages are being published.
func (s *spec) replacementLosesNothing() {
	const messages = 100
	s.put(mqMessage{topic: s.topic("x"), payload: "kept", qos: 1, retain: true})
	c := s.subscriber(s.topic("x"), 1)
	c.expect("kept")
	p := s.connect(specConnect{})
	for i := range messages {
		p.publish(mqMessage{topic: s.topic("x"), payload: fmt.Sprint(i), qos: 1})
		if i%10 == 0 {
			c.send(s.subscribe(c.next(), "", mqFilter(s.topic("x"), 1)))
		}
	}
	for next, kept := 0, 0; next < messages || kept < messages/10; {
		packet := c.packet()
		if packet.kind() == mqSUBACK {
			continue
		}
		m := s.decodeMessage(packet)
		c.send(mqAck(mqPUBACK, m.pid))
		switch {
		case m.retain && m.payload == "kept":
			kept++
		case m.payload == fmt.Sprint(next) && !m.retain:
			next++
		default:
			s.Fatalf("got message %+v, want payload %d", m, next)
		}
	}
}

func (s *spec) manyFilters() {
	c := s.connect(specConnect{})
	c.send(s.subscribe(1, "", mqFilter(s.topic("a"), 2), mqFilter(s.topic("b"), 0), mqFilter(s.topic("c"), 1), mqFilter(s.topic("b"), 1), mqFilter(s.topic("d/#"), 2)))
	if codes := c.suback(1); codes != "\x02\x00\x01\x01\x02" {
		s.Errorf("SUBACK has reason codes %x, want the requested QoS levels 2, 0, 1, 1, 2", codes)
	}
	for topic, qos := range map[string]byte{"a": 2, "b": 1, "c": 1, "d/e": 2} {
		s.put(mqMessage{topic: s.topic(topic), payload: topic, qos: 2})
		if m := c.receive(); m.payload != topic || m.qos != qos {
			s.Errorf("got message %+v, want the published payload at the QoS granted for its filter", m)
		}
	}
	c.expectSilence()
}

func (s *spec) lowerQoS() {
	for granted := range byte(3) {
		c := s.subscriber(s.topic("x"), granted)
		for qos := range byte(3) {
			s.put(mqMessage{topic: s.topic("x"), qos: qos})
			if m := c.receive(); m.qos != min(qos, granted) {
				s.Errorf("got message %+v, want the lower of publish QoS %d and subscription QoS %d", m, qos, granted)
			}
		}
		c.disconnect()
	}
}

func (s *spec) unsubscribeIsExact() {
	c := s.connect(specConnect{})
	filters := []string{s.topic("x"), s.topic("+"), s.topic("#"), s.topic("x/")}
	for i, f := range filters {
		c.subscribe(f, byte(i%3))
	}
	c.unsubscribe(s.topic("X"), s.topic("y"), s.topic("x/#"), s.topic(""))
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1})
	c.expect("a")
	for i, f := range filters {
		c.unsubscribe(f)
		s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1})
		if i < 2 {
			c.expect("a")
		}
	}
	c.expectSilence()
}

func (s *spec) unsubscribed() {
	c := s.connect(specConnect{})
	for qos := range byte(3) {
		c.subscribe(s.topic("x"), qos)
		s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2})
		c.expect("a")
		if codes := c.unsubscribe(s.topic("x")); codes != pick(s, "\x00", "") {
			s.Errorf("UNSUBACK codes = %x, want 00 (Success) in MQTT 5 and none in MQTT 3.1.1", codes)
		}
		s.put(mqMessage{topic: s.topic("x"), payload: "b", qos: 2}, mqMessage{topic: s.topic("x"), payload: "c"})
		c.expectSilence()
	}
}

// deliveryCompletesAfterUnsubscribe checks that in-flight deliveries complete after an UNSUBSCRIBE and a
// reconnect.
func (s *spec) deliveryCompletesAfterUnsubscribe() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true})
	c.subscribe(s.topic("x"), 2)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2}, mqMessage{topic: s.topic("x"), payload: "b", qos: 1},
		mqMessage{topic: s.topic("x"), payload: "c", qos: 2})
	a, b, third := c.message(), c.message(), c.message()
	c.unsubscribe(s.topic("x"))
	c.send(mqAck(mqPUBREC, a.pid))
	c.expectAck(mqPUBREL, a.pid)
	c.send(mqAck(mqPUBCOMP, a.pid))
	c.ping()
	c.drop()
	c = s.connect(specConnect{id: id, persistent: true})
	for _, want := range []mqMessage{b, third} {
		if m := c.receive(); m.payload != want.payload || m.pid != want.pid || m.qos != want.qos || !m.dup {
			s.Errorf("got message %+v, want %+v again", m, want)
		}
	}
	c.expectSilence()
}

func (s *spec) unsubscribeFromUnknown() {
	c := s.connect(specConnect{})
	if codes := c.unsubscribe(s.topic("x")); codes != pick(s, "\x11", "") {
		s.Errorf("UNSUBACK has reason codes %x, want 0x11 (No subscription existed) in MQTT 5 and none in MQTT 3.1.1", codes)
	}
}

func (s *spec) unsubscribeFromMany() {
	c := s.connect(specConnect{})
	for _, topic := range []string{"a", "b", "c"} {
		c.subscribe(s.topic(topic), 1)
	}
	if codes := c.unsubscribe(s.topic("a"), s.topic("none"), s.topic("c"), s.topic("a")); codes != pick(s, "\x00\x11\x00\x11", "") {
		s.Errorf("UNSUBACK codes = %x, want 00 11 00 11 in MQTT 5 (11 is No subscription existed) and none in MQTT 3.1.1", codes)
	}
	for _, topic := range []string{"a", "b", "c"} {
		s.put(mqMessage{topic: s.topic(topic), payload: topic, qos: 1})
	}
	c.expect("b")
	c.expectSilence()
}

// badFilter subscribes to each of the given invalid topic filters. The broker must reject each one, either with an
// error code or by closing the connection.
func (s *spec) badFilter(filters ...string) {
	s.Helper()
	for _, f := range filters {
		c := s.connect(specConnect{})
		c.send(s.subscribe(1, "", mqFilter(f, 0)))
		p, err := c.read(responseTimeout)
		switch {
		case err != nil:
		case p.kind() == mqSUBACK:
			_, codes := s.decodeProps(string(p.body[2:]))
			if codes == "" || codes[0] < 0x80 {
				s.Errorf("invalid filter %q was accepted with reason codes %x", f, codes)
			}
		case s.v < 5 || p.kind() != mqDISCONNECT || !slices.Contains([]byte{mqMalformed, mqProtocolError, mqBadFilter}, p.reason()):
			s.Errorf("subscribe to invalid filter %q: unexpected response %#x %x", f, p.head, p.body)
		}
	}
}

func (s *spec) sharedFilters() {
	s.badFilter("$share", "$share/", "$share//", "$share/g", "$share/g/", "$share//x", "$share/+/x", "$share/#/x", "$share/g+/x", "$share/g#/x")
	c := s.subscriber("$share/g/"+s.topic("x"), 1)
	other := s.subscriber("$share/h/"+s.topic("+"), 1)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1})
	c.expect("a")
	other.expect("a")
	c.expectSilence()
}

// members returns n clients that have joined one shared subscription.
func (s *spec) members(n int, o specConnect, qos byte) []*specClient {
	s.Helper()
	var all []*specClient
	for i := range n {
		o.id = s.id(fmt.Sprintf("m%d", i))
		c := s.connect(o)
		c.subscribe("$share/g/"+s.topic("x"), qos)
		all = append(all, c)
	}
	return all
}

// first waits until one of the clients in a shared subscription receives a message. It returns that client's index and
// the message.
func (s *spec) first(members []*specClient) (int, mqMessage) {
	s.Helper()
	deadline := time.Now().Add(responseTimeout)
	for time.Now().Before(deadline) {
		for i, c := range members {
			if p, err := c.read(10 * time.Millisecond); err == nil {
				return i, s.decodeMessage(p)
			}
		}
	}
	s.Fatal("no member of the shared subscription received the message")
	return 0, mqMessage{}
}

func (s *spec) sharedQoS() {
	for qos := range byte(3) {
		all := s.members(2, specConnect{}, qos)
		s.put(mqMessage{topic: s.topic("x"), payload: fmt.Sprint(qos), qos: 2})
		i, m := s.first(all)
		if m.qos != qos || m.retain || m.payload != fmt.Sprint(qos) {
			s.Errorf("got message %+v, want this round's message at the granted QoS %d without RETAIN", m, qos)
		}
		all[i].acknowledge(m) // otherwise the broker redelivers a QoS 1 message to the members of the next round
		all[1-i].expectSilence()
		for _, c := range all {
			c.unsubscribe("$share/g/" + s.topic("x"))
		}
	}
}

// sharedCompletes checks that a QoS 2 delivery to a shared subscription completes although the receiving client loses
// its connection twice: once before it sends PUBREC, and once after.
func (s *spec) sharedCompletes() {
	all := s.members(2, specConnect{persistent: true}, 2)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2})
	i, m := s.first(all)
	if m.qos != 2 {
		s.Fatalf("got message %+v, want QoS 2", m)
	}
	all[i].drop()
	all[1-i].expectSilence()
	c := s.connect(specConnect{id: all[i].id, persistent: true})
	if again := c.message(); again.pid != m.pid || again.payload != "a" || !again.dup || again.qos != 2 {
		s.Errorf("got message %+v, want %+v again", again, m)
	}
	c.send(mqAck(mqPUBREC, m.pid))
	c.expectAck(mqPUBREL, m.pid)
	c.drop()
	c = s.connect(specConnect{id: all[i].id, persistent: true})
	c.expectAck(mqPUBREL, m.pid)
	c.send(mqAck(mqPUBCOMP, m.pid))
	c.expectSilence()
	all[1-i].expectSilence()
}

// sharedIsNotMoved connects two clients to a shared subscription. While one is receiving a QoS 2 message, the test ends
// that client's session. The broker must not send the message to the other client.
func (s *spec) sharedIsNotMoved() {
	all := s.members(2, specConnect{persistent: true}, 2)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2})
	i, m := s.first(all)
	if m.qos != 2 {
		s.Fatalf("got message %+v, want QoS 2", m)
	}
	all[i].send(mqRaw(mqDISCONNECT<<4, "\x00", s.block(mqLong(mqSessionExpiry, 0))))
	all[i].expectClosed()
	all[1-i].expectSilence()
}

func (s *spec) sharedIsDiscarded() {
	all := s.members(2, specConnect{}, 2)
	for _, qos := range []byte{1, 2} {
		s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: qos})
		i, m := s.first(all)
		all[i].send(mqAck(mqPUBACK+qos-1, m.pid, 0x97))
		all[1-i].expectSilence()
		all[i].expectSilence()
	}
}

func (s *spec) multiLevelWildcard() {
	s.badFilter("a#", "a/b#", "a/#/b", "#/a", "##", "a/##", "+#")
	c := s.subscriber(s.topic("a/#"), 1)
	for _, rest := range []string{"a", "a/", "a/b", "a/b/c"} {
		s.put(mqMessage{topic: s.topic(rest), payload: rest, qos: 1})
		c.expect(rest)
	}
	s.put(mqMessage{topic: s.topic("ab"), qos: 1}, mqMessage{topic: s.topic("b/a"), qos: 1})
	c.expectSilence()
}

func (s *spec) singleLevelWildcard() {
	s.badFilter("a+", "+a", "a/b+", "a/+b/c", "++", "a/++")
	c := s.subscriber("+/+/"+s.prefix, 1)
	c.subscribe(s.topic("+"), 1)
	for _, topic := range []string{"a/b/" + s.prefix, "//" + s.prefix, s.topic("x"), s.topic("")} {
		s.put(mqMessage{topic: topic, payload: topic, qos: 1})
		c.expect(topic)
	}
	s.put(mqMessage{topic: s.prefix, qos: 1}, mqMessage{topic: s.topic("x/y"), qos: 1}, mqMessage{topic: "a/" + s.prefix, qos: 1})
	c.expectSilence()
}

// matching checks which topics each topic filter matches.
func (s *spec) matching() {
	topics := []string{"a", "a/b", "a/b/c", "a//c", "/a", "a/", "b", "A", "a/$b", "$a"}
	for filter, want := range map[string]string{
		"a":     "a",
		"+":     "a b A $a",
		"a/+":   "a/b a/ a/$b",
		"a/+/c": "a/b/c a//c",
		"#":     strings.Join(topics, " "),
		"+/+":   "a/b /a a/ a/$b",
		"/+":    "/a",
		"+/b":   "a/b",
		"a/+/+": "a/b/c a//c",
		"a/b/#": "a/b a/b/c",
		"+/a/#": "/a",
		"a/$b":  "a/$b",
	} {
		c := s.subscriber(s.topic(filter), 1)
		c.subscribe(c.id, 1)
		for _, topic := range topics {
			s.put(mqMessage{topic: s.topic(topic), payload: topic, qos: 1})
		}
		s.put(mqMessage{topic: c.id, payload: "end", qos: 1})
		var got []string
		for m := c.receive(); m.payload != "end"; m = c.receive() {
			got = append(got, m.payload)
		}
		if !slices.Equal(got, strings.Fields(want)) {
			s.Errorf("filter %s matched topics %q, want %q", filter, got, strings.Fields(want))
		}
		c.disconnect()
	}
}

// dollarTopics checks that leading wildcards do not match $SYS topics.
func (s *spec) dollarTopics() {
	exact := s.subscriber("$SYS/broker/version", 0)
	if m := exact.receive(); m.topic != "$SYS/broker/version" || m.payload == "" {
		s.Errorf("got message %+v, want a nonempty payload on $SYS/broker/version", m)
	}
	s.subscriber("+/broker/version", 0).expectSilence()
	s.subscriber("+/broker/#", 0).expectSilence()
	all := s.subscriber("#", 0)
	deadline := time.Now().Add(specSilence)
	for {
		p, err := all.read(time.Until(deadline))
		if err != nil {
			break
		}
		if m := s.decodeMessage(p); strings.HasPrefix(m.topic, "$") {
			s.Fatalf("a leading wildcard matched %s, but must not match topics that start with $", m.topic)
		}
	}
	if s.v == 5 {
		s.subscriber("$share/g/+/broker/version", 0).expectSilence()
	}
}

func (s *spec) emptyTopics() {
	s.refused([]string{s.publish(mqMessage{topic: ""})}, mqMalformed, mqProtocolError, mqBadTopic, mqBadAlias)
	s.badFilter("")
}

// longTopics checks that a message with a long topic name is delivered. It then publishes to a topic of 65,535 bytes,
// the longest that MQTT can encode. A broker may accept or reject this second message.
func (s *spec) longTopics() {
	topic := s.topic(strings.Repeat("x", 200))
	c := s.subscriber(topic, 1)
	s.put(mqMessage{topic: topic, payload: "a", qos: 1})
	c.expect("a")
	c = s.connect(specConnect{})
	c.send(s.publish(mqMessage{topic: strings.Repeat("x", 65535), qos: 1, pid: 1}))
	p, err := c.read(responseTimeout)
	if err == nil && p.kind() != mqPUBACK && (s.v < 5 || p.kind() != mqDISCONNECT) {
		s.Errorf("unexpected packet %#x %x", p.head, p.body)
	}
	if s.v < 5 || err == nil && p.kind() == mqPUBACK {
		return
	}
	if err == nil && p.reason() != mqBadTopic && p.reason() != mqTooLarge {
		s.Errorf("DISCONNECT reason code = %#x, want Topic Name Invalid or Packet Too Large", p.reason())
	}
}

func (s *spec) noNormalization() {
	topics := []string{"a//b", "a/b", "A/b", "a/b/", "/a/b", "a/./b", "a/../b", "a/%62", "a/b ", "a/é", "a/e\u0301", "a/\u00c5", "a/\u212b", "a/\U0001f600", "a/\ufffd", "a.b"}
	var all []*specClient
	for _, topic := range topics {
		all = append(all, s.subscriber(s.topic(topic), 1))
	}
	for _, topic := range topics {
		s.put(mqMessage{topic: s.topic(topic), payload: topic, qos: 1})
	}
	for i, c := range all {
		if m := c.receive(); m.payload != topics[i] || m.topic != s.topic(topics[i]) {
			s.Errorf("unexpected message %+v for filter %q", m, topics[i])
		}
	}
	time.Sleep(specSilence)
	for _, c := range all {
		c.ping()
		if len(c.buffered) > 0 {
			s.Errorf("a client received %d extra messages", len(c.buffered))
		}
	}
}
