package mqttspec

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/coder/websocket"
)

// specQoS returns the test cases for delivery: acknowledgements, resends and order.
func specQoS() []specCase {
	return []specCase{
		{"3.3.1-1 4.3.2-3 4.3.3-3 4.4.0-1", "3.3.1-1 4.3.2-1 4.4.0-1", (*spec).resendOnReconnect},
		{"4.4.0-1", "4.4.0-1", (*spec).notSentAgainWhileConnected},
		{"4.4.0-2", "", (*spec).refusedIsNotSentAgain},
		{"4.3.2-5", "4.3.2-2", (*spec).identifierIsFreeAfterPuback},
		{"4.3.3-4 4.3.3-5 4.3.3-6", "4.3.3-1", (*spec).pubrelIsSentAgain},
		{"4.3.3-7", "", (*spec).sentDoesNotExpire},
		{"4.3.3-9", "", (*spec).identifierIsFreeAfterRefusal},
		{"4.3.3-10", "4.3.3-2", (*spec).qos2Twice},
		{"4.3.3-10", "4.3.3-2", (*spec).qos2TwiceAfterResume},
		{"4.3.3-12", "4.3.3-2", (*spec).identifierIsFreeAfterPubcomp},
		{"4.3.3-13", "", (*spec).qos2CompletesAfterExpiry},
		{"4.6.0-2 4.6.0-3", "4.6.0-2 4.6.0-3", (*spec).acksInOrder},
		{"4.6.0-1 4.6.0-4", "4.6.0-1 4.6.0-4", (*spec).resendsInOrder},
		{"4.6.0-5 4.6.0-6", "4.6.0-5 4.6.0-6", (*spec).messagesInOrder},
	}
}

// specTransport returns the test cases for the TCP and WebSocket transports.
func specTransport() []specCase {
	return []specCase{
		{"4.2-1", "7.1.1-1", (*spec).anySegments},
		{"6.0.0-1", "6.0.0-1", (*spec).textFrame},
		{"6.0.0-2", "6.0.0-2", (*spec).anyFrames},
		{"6.0.0-3 6.0.0-4", "6.0.0-3 6.0.0-4", (*spec).subprotocol},
	}
}

// persistent connects a client with a persistent session and subscribes it to topic "x" at QoS 2.
func (s *spec) persistent(id string) *specClient {
	s.Helper()
	c := s.connect(specConnect{id: s.id(id), persistent: true})
	c.subscribe(s.topic("x"), 2)
	return c
}

// reconnect resumes a session.
func (s *spec) reconnect(id string) *specClient {
	s.Helper()
	c := s.connect(specConnect{id: s.id(id), persistent: true})
	if !c.present {
		s.Error("the session was not resumed")
	}
	return c
}

func (s *spec) resendOnReconnect() {
	c := s.persistent("same")
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1}, mqMessage{topic: s.topic("x"), payload: "b", qos: 2})
	for round := range 4 {
		for i, want := range []string{"a", "b"} {
			m := c.message()
			if m.payload != want || m.qos != byte(i+1) || m.dup != (round > 0) {
				s.Errorf("got message %+v after %d reconnects, want the original payload and QoS, with DUP set only on a resend", m, round)
			}
			if round == 0 {
				c.last = m.pid
			}
			if i == 1 && m.pid != c.last {
				s.Errorf("the broker resent message %+v, want it to keep its original packet identifier %d", m, c.last)
			}
		}
		last := c.last
		c.drop()
		if round == 2 { // add a message that has never been delivered
			s.put(mqMessage{topic: s.topic("x"), payload: "c", qos: 1})
		}
		c = s.reconnect("same")
		c.last = last
	}
	c.expect("a", "b", "c")
	c.ping()
	c.drop()
	s.reconnect("same").expectSilence()
}

func (s *spec) notSentAgainWhileConnected() {
	c := s.persistent("same")
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1}, mqMessage{topic: s.topic("x"), payload: "b", qos: 2})
	c.message()
	m := c.message()
	time.Sleep(time.Second)
	c.expectSilence()
	c.send(mqAck(mqPUBREC, m.pid))
	c.expectAck(mqPUBREL, m.pid)
	c.expectSilence()
}

func (s *spec) refusedIsNotSentAgain() {
	c := s.persistent("same")
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1}, mqMessage{topic: s.topic("x"), payload: "b", qos: 2})
	a, b := c.message(), c.message()
	c.send(mqAck(mqPUBACK, a.pid, 0x80), mqAck(mqPUBREC, b.pid, 0x99))
	c.ping()
	c.disconnect()
	s.reconnect("same").expectSilence()
}

func (s *spec) identifierIsFreeAfterPuback() {
	watch := s.subscriber(s.topic("x"), 1)
	c := s.connect(specConnect{})
	for _, dup := range []bool{false, true, true} {
		c.publishSync(mqMessage{topic: s.topic("x"), payload: "a", qos: 1, pid: 7, dup: dup})
	}
	watch.expect("a", "a", "a")
	watch.expectSilence()
}

func (s *spec) pubrelIsSentAgain() {
	c := s.persistent("same")
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 2}, mqMessage{topic: s.topic("x"), payload: "b", qos: 2})
	a, b := c.message(), c.message()
	c.send(mqAck(mqPUBREC, a.pid), mqAck(mqPUBREC, b.pid))
	c.expectAck(mqPUBREL, a.pid)
	c.expectAck(mqPUBREL, b.pid)
	for range 2 {
		c.drop()
		c = s.reconnect("same")
		c.expectAck(mqPUBREL, a.pid)
		c.expectAck(mqPUBREL, b.pid)
		c.expectSilence()
	}
	c.send(mqAck(mqPUBREC, a.pid)) // a client may repeat PUBREC
	c.expectAck(mqPUBREL, a.pid)
	c.send(mqAck(mqPUBCOMP, a.pid), mqAck(mqPUBCOMP, b.pid))
	c.ping()
	c.disconnect()
	s.reconnect("same").expectSilence()
}

// sentDoesNotExpire checks that expiry does not interrupt a QoS 2 delivery. Two messages expire after the broker has
// sent them, and their acknowledgement handshakes must still complete.
//
// For the second message, the client reconnects before it sends any acknowledgement. Two responses are valid after the
// reconnect. The broker may resend the PUBLISH. Or, if it has already deleted the expired message, it may skip to the
// PUBREL.
func (s *spec) sentDoesNotExpire() {
	c := s.persistent("same")
	for _, payload := range []string{"a", "b"} {
		s.put(mqMessage{topic: s.topic("x"), payload: payload, qos: 2, props: mqProps{mqLong(mqMessageExpiry, 3)}})
	}
	a, b := c.message(), c.message()
	time.Sleep(3500 * time.Millisecond)
	c.send(mqAck(mqPUBREC, a.pid))
	c.expectAck(mqPUBREL, a.pid)
	c.send(mqAck(mqPUBCOMP, a.pid))
	c.ping()
	c.drop()
	c = s.reconnect("same")
	p := c.packet()
	if p.kind() == mqPUBLISH {
		if m := s.decodeMessage(p); m.pid != b.pid || m.payload != "b" || !m.dup {
			s.Errorf("got message %+v, want payload \"b\" resent with DUP and its original packet identifier", m)
		}
		c.send(mqAck(mqPUBREC, b.pid))
		p = c.packet()
	}
	if p.kind() != mqPUBREL || p.pid() != b.pid {
		s.Errorf("got packet %#x %x, want PUBREL", p.head, p.body)
	}
	c.send(mqAck(mqPUBCOMP, b.pid))
	c.expectSilence()
}

// identifierIsFreeAfterRefusal checks that a client can reuse the packet identifier of a rejected message. To cause the
// rejection, the test publishes to a $SYS topic. The test is skipped if the broker accepts that publish.
func (s *spec) identifierIsFreeAfterRefusal() {
	watch := s.subscriber(s.topic("x"), 2)
	c := s.connect(specConnect{})
	c.publish(mqMessage{topic: "$SYS/" + s.topic("x"), qos: 2, pid: 9})
	if reason := c.expectAck(mqPUBREC, 9); reason < 0x80 {
		s.Skip("the broker did not reject the message")
	}
	c.publishSync(mqMessage{topic: s.topic("x"), payload: "a", qos: 2, pid: 9})
	watch.expect("a")
	watch.expectSilence()
}

func (s *spec) qos2Twice() {
	watch := s.subscriber(s.topic("x"), 2)
	c := s.connect(specConnect{})
	m := mqMessage{topic: s.topic("x"), payload: "a", qos: 2, pid: 3}
	for range 4 {
		c.publish(m)
		if reason := c.expectAck(mqPUBREC, 3); reason >= 0x80 {
			s.Errorf("PUBREC has the error code %#x, want success", reason)
		}
		m.dup = true
	}
	watch.expect("a")
	watch.expectSilence()
	for range 2 {
		c.send(mqAck(mqPUBREL, 3))
		c.expectAck(mqPUBCOMP, 3)
	}
	watch.expectSilence()
}

func (s *spec) qos2TwiceAfterResume() {
	watch := s.subscriber(s.topic("x"), 2)
	c := s.connect(specConnect{id: s.id("same"), persistent: true})
	m := mqMessage{topic: s.topic("x"), payload: "a", qos: 2, pid: 3}
	for range 3 {
		c.publish(m)
		c.expectAck(mqPUBREC, 3)
		c.drop()
		c = s.reconnect("same")
		m.dup = true
	}
	c.send(mqAck(mqPUBREL, 3))
	c.expectAck(mqPUBCOMP, 3)
	watch.expect("a")
	m.payload = "b"
	c.publishSync(m) // The packet identifier is free again, so this is a new message regardless of DUP.
	watch.expect("b")
	watch.expectSilence()
}

func (s *spec) identifierIsFreeAfterPubcomp() {
	watch := s.subscriber(s.topic("x"), 2)
	c := s.connect(specConnect{})
	for _, payload := range []string{"a", "b", "b"} {
		c.publishSync(mqMessage{topic: s.topic("x"), payload: payload, qos: 2, pid: 3})
	}
	watch.expect("a", "b", "b")
	watch.expectSilence()
}

func (s *spec) qos2CompletesAfterExpiry() {
	id := s.id("away")
	away := s.connect(specConnect{id: id, persistent: true})
	away.subscribe(s.topic("x"), 2)
	away.disconnect()
	c := s.connect(specConnect{})
	m := mqMessage{topic: s.topic("x"), qos: 2, pid: 3, props: mqProps{mqLong(mqMessageExpiry, 1)}}
	c.publish(m)
	c.expectAck(mqPUBREC, 3)
	time.Sleep(1500 * time.Millisecond)
	m.dup = true
	c.publish(m)
	c.expectAck(mqPUBREC, 3)
	c.send(mqAck(mqPUBREL, 3))
	if reason := c.expectAck(mqPUBCOMP, 3); reason != 0 {
		s.Errorf("PUBCOMP reason code = %#x, want Success", reason)
	}
}

// acksInOrder checks that pipelined publishes are acknowledged in order.
func (s *spec) acksInOrder() {
	const messages = 100
	c := s.connect(specConnect{})
	for i := range messages {
		c.publish(mqMessage{topic: s.topic("x"), qos: 1, pid: uint16(i*7 + 1)})
	}
	for i := range messages {
		c.expectAck(mqPUBACK, uint16(i*7+1))
	}
	for i := range messages / 10 {
		c.publish(mqMessage{topic: s.topic("x"), qos: 2, pid: uint16(i*7 + 1)})
	}
	for i := range messages / 10 {
		c.expectAck(mqPUBREC, uint16(i*7+1))
	}
	for i := range messages / 10 {
		c.send(mqAck(mqPUBREL, uint16(i*7+1)))
	}
	for i := range messages / 10 {
		c.expectAck(mqPUBCOMP, uint16(i*7+1))
	}
}

func (s *spec) resendsInOrder() {
	const messages = 18
	c := s.persistent("same")
	for i := range messages {
		s.put(mqMessage{topic: s.topic("x"), payload: fmt.Sprint(i), qos: byte(1 + i%2)})
	}
	var sent []mqMessage
	for range messages {
		sent = append(sent, c.message())
	}
	c.send(mqAck(mqPUBREC, sent[1].pid), mqAck(mqPUBREC, sent[3].pid), mqAck(mqPUBACK, sent[4].pid))
	c.expectAck(mqPUBREL, sent[1].pid)
	c.expectAck(mqPUBREL, sent[3].pid)
	c.ping()
	c.drop()
	c = s.reconnect("same")
	c.expectAck(mqPUBREL, sent[1].pid)
	c.expectAck(mqPUBREL, sent[3].pid)
	for i, want := range sent {
		if i == 1 || i == 3 || i == 4 {
			continue
		}
		if m := c.message(); m.payload != want.payload || m.pid != want.pid || m.qos != want.qos || !m.dup {
			s.Errorf("got message %+v, want %+v again", m, want)
		}
	}
	c.expectSilence()
}

func (s *spec) messagesInOrder() {
	const messages = 100
	all := []*specClient{s.subscriber(s.topic("+"), 0), s.subscriber(s.topic("x"), 1), s.subscriber(s.topic("#"), 2)}
	for qos := range byte(3) {
		p := s.connect(specConnect{})
		for i := range messages {
			m := mqMessage{topic: s.topic("x"), payload: fmt.Sprint(i), qos: qos}
			if qos == 2 {
				p.publishSync(m)
			} else {
				p.publish(m)
			}
		}
		for _, c := range all {
			for i := range messages {
				if m := c.receive(); m.payload != fmt.Sprint(i) {
					s.Fatalf("got payload %q at QoS %d, want payload %d", m.payload, qos, i)
				}
			}
		}
	}
}

// anySegments checks that TCP segmentation does not matter. It sends packets one byte at a time, and also
// sends many packets in one write.
func (s *spec) anySegments() {
	c := s.dial()
	all := s.connectPacket(specConnect{id: s.id("a")}) + s.subscribe(1, "", mqFilter(s.topic("x"), 0)) +
		s.publish(mqMessage{topic: s.topic("x"), payload: strings.Repeat("x", 200)})
	for i := range len(all) {
		c.send(all[i : i+1])
	}
	c.connack()
	c.suback(1)
	c.expect(strings.Repeat("x", 200))
	c.send(strings.Repeat(s.publish(mqMessage{topic: s.topic("x"), payload: "y"}), 50))
	for range 50 {
		c.expect("y")
	}
}

// web opens a WebSocket connection to the broker and offers the given subprotocols. It sends no MQTT packet.
func (s *spec) web(protocols ...string) (*websocket.Conn, error) {
	s.Helper()
	if s.server.web == "" {
		s.Skip("the address for WebSocket is not known")
	}
	ws, _, err := websocket.Dial(s.Context(), "ws://"+s.server.web+"/mqtt", &websocket.DialOptions{Subprotocols: protocols})
	if err == nil {
		s.Cleanup(func() { _ = ws.CloseNow() })
	}
	return ws, err
}

// webClient connects over WebSocket and logs in.
func (s *spec) webClient() (*websocket.Conn, *specClient) {
	s.Helper()
	ws, err := s.web("mqtt")
	if err != nil {
		s.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(s.Context(), 4*responseTimeout)
	s.Cleanup(cancel)
	c := s.over(websocket.NetConn(ctx, ws, websocket.MessageBinary))
	c.send(s.connectPacket(specConnect{id: s.id("web")}))
	if code := c.connack(); code != 0 {
		s.Fatalf("unexpected CONNACK reason code %#x", code)
	}
	return ws, c
}

func (s *spec) textFrame() {
	ws, c := s.webClient()
	if err := ws.Write(s.Context(), websocket.MessageText, []byte("\xc0\x00")[:0]); err != nil {
		s.Fatal(err)
	}
	if err := ws.Write(s.Context(), websocket.MessageText, []byte("00")); err != nil {
		s.Log(err) // The broker may already have closed the connection.
	}
	if _, err := io.ReadAll(c.conn); err != nil && s.Context().Err() != nil {
		s.Errorf("the connection was not closed: %v", err)
	}
}

func (s *spec) anyFrames() {
	_, c := s.webClient() // each c.send call becomes one WebSocket frame
	c.send(s.subscribe(1, "", mqFilter(s.topic("x"), 1)) + mqRaw(mqPINGREQ<<4) + "\x30")
	c.suback(1)
	c.want(mqPINGRESP)
	rest := s.publish(mqMessage{topic: s.topic("x"), payload: "a"})[1:]
	for i := range len(rest) {
		c.send(rest[i : i+1])
	}
	c.expect("a")
}

func (s *spec) subprotocol() {
	if ws, err := s.web("other", "mqtt"); err != nil {
		s.Error(err)
	} else if ws.Subprotocol() != "mqtt" {
		s.Errorf("the subprotocol is %q, want mqtt", ws.Subprotocol())
	}
	ws, err := s.web("other")
	if err == nil && ws.Subprotocol() != "" {
		s.Errorf("the subprotocol is %q, want none", ws.Subprotocol())
	}
}
