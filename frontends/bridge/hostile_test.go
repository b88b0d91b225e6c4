package bridge_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/bridge/internal/amqp"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/bridge/internal/mqtt"
	"github.com/leasemq/broker/plugins/plugintest"
)

const connack = "\x20\x03\x00\x00\x00"

func frames(channel uint16, bodies ...wire.Body) (b []byte) {
	for _, body := range bodies {
		b = new(wire.Encoder).Append(b, wire.Frame{Channel: channel, Body: body})
	}
	return b
}

// transfer returns the frames of a message on channel 0.
func transfer(id uint32, message []byte) (b []byte) {
	for t, first := (wire.Transfer{ID: wire.Some(id), Tag: []byte{1}}), true; first || t.More; first = false {
		b, message = new(wire.Encoder).AppendTransfer(b, 0, &t, message, wire.MaxFrameBytes)
	}
	return b
}

func data(body string) []byte {
	return wire.AppendBytes(wire.AppendDescriptor(nil, wire.TypeData), wire.CodeBinary, body)
}

// publish returns an MQTT PUBLISH packet.
func publish(p packets.Publish) []byte {
	var b bytes.Buffer
	p.Topic = "t/a"
	if p.Properties == nil {
		p.Properties = &packets.Properties{}
	}
	_, _ = p.WriteTo(&b)
	return b.Bytes()
}

// greet plays a remote that accepts a login and, for AMQP, a number of links. Until it has all links, it accepts
// every message that does not contain the word "forbidden" or "released".
func greet(c net.Conn, protocol string, links int) {
	if protocol == "mqtt" {
		_, _ = packets.ReadPacket(c)
		_, _ = io.WriteString(c, connack)
		return
	}
	_, _ = fmt.Fprintf(c, "%s%s%s%s", wire.SASLHeader, frames(0, &wire.SASLMechanisms{Mechanisms: []string{"PLAIN"}}, &wire.SASLOutcome{}),
		wire.Header, frames(0, &wire.Open{ContainerID: "remote"}))
	r := wire.NewReader(c, nil)
	_, _ = r.ReadHeader()
	_, _ = r.Read()
	_, _ = r.ReadHeader()
	for links > 0 {
		f, err := r.Read()
		if err != nil {
			return
		}
		if a, ok := f.Body.(*wire.Attach); ok {
			links, a.Receiver = links-1, !a.Receiver
			window := wire.Window{Incoming: 1000, Outgoing: 1000}
			_, _ = c.Write(frames(f.Channel, &wire.Begin{RemoteChannel: wire.Some(uint32(f.Channel)), Window: window}, a,
				&wire.Flow{Window: window, Handle: wire.Some(0), Credit: wire.Some(1000)}))
		} else if t, ok := f.Body.(*wire.Transfer); ok {
			state := wire.State{Outcome: wire.TypeAccepted}
			if bytes.Contains(f.Payload, []byte("forbidden")) {
				state = wire.State{Outcome: wire.TypeRejected, Error: wire.Error{Condition: wire.UnauthorizedAccess}}
			} else if bytes.Contains(f.Payload, []byte("released")) {
				state.Outcome = wire.TypeReleased
			}
			_, _ = c.Write(frames(f.Channel, &wire.Disposition{Receiver: true, First: t.ID.N, Settled: true, State: state}))
		}
	}
}

// acceptSubscription plays an MQTT remote that accepts a login and one subscription. It turns the keep-alive off, so the
// link has no reason to reconnect, however long a test takes.
func acceptSubscription(c net.Conn) {
	_, _ = packets.ReadPacket(c)
	_, _ = (&packets.Connack{Properties: &packets.Properties{ServerKeepAlive: new(uint16(0))}}).WriteTo(c)
	if p, err := packets.ReadPacket(c); err == nil {
		_, _ = (&packets.Suback{PacketID: p.PacketID(), Reasons: []byte{1}, Properties: &packets.Properties{}}).WriteTo(c)
	}
}

// attack starts an incoming link with a window of 2, to a remote that sends the input on every connection.
func attack(t *testing.T, protocol string, greets bool, input []byte) *site {
	return attackAfter(t, protocol, func(c net.Conn) {
		if greets {
			greet(c, protocol, 1)
		}
	}, input)
}

// attackAfter is like attack, but the remote runs handshake before it sends the input.
func attackAfter(t *testing.T, protocol string, handshake func(net.Conn), input []byte, edit ...func(*settings.QueueConfig)) *site {
	s, link := newSite(t, "local", smallBodies), bridge.Link{Direction: "in", Queue: "q", Window: 2}
	s.declare("q", edit...)
	if protocol == "mqtt" {
		link.Queue, link.Topic = "", "t/#"
		s.declare("bridge.remote.l0.in", edit...)
		check(t, s.client.Bind(t.Context(), core.Binding{Queue: "q", Filter: "t/#"}))
	}
	s.connect(remoteAt("remote", protocol, serve(t, func(c net.Conn) {
		handshake(c)
		var reading sync.WaitGroup
		reading.Go(func() { _, _ = io.Copy(io.Discard, c) })
		_, _ = c.Write(input)
		reading.Wait()
	}), link))
	return s
}

type hostileInput struct {
	protocol, name string
	greets         bool
	input, want    string
}

func (h hostileInput) String() string { return h.protocol + " " + h.name }

func TestHostileInputEndsTheConnection(t *testing.T) {
	each(t, []hostileInput{
		{"amqp", "other protocol", false, "HTTP/1.1 400 Bad Request\r\n", "check the URL's scheme and port"},
		{"amqp", "huge frame", true, "\x7f\xff\xff\xff\x02\x00\x00\x00", "connection lost"},
		{"amqp", "garbage", true, "\x00\x00\x00\x0c\x02\x00\x00\x00\xff\xff\xff\xff", "connection lost"},
		{"amqp", "unknown channel", true, string(frames(9, &wire.End{})), "unexpected frame"},
		{"amqp", "no delivery ID", true, string(frames(0, &wire.Transfer{})), "has no ID"},
		{"amqp", "control characters", true, string(frames(0, &wire.Close{Error: wire.Error{Condition: "a", Description: "\x1b[2J"}})), "[2J"},
		{"mqtt", "other protocol", false, "\x00TTP/1.1 400 Bad Request\r\n", "unknown packet type"},
		{"mqtt", "huge CONNACK", false, "\x20\xff\xff\xff\x7f", "size limit"},
		{"mqtt", "authentication method", false, "\x20\x07\x00\x00\x04\x15\x00\x01x", "enhanced authentication"},
		{"mqtt", "topic beyond the packet", true, "\x30\x02\xff\xff", "malformed"},
		{"mqtt", "endless length", true, "\x30\xff\xff\xff\xff\xff", "size limit"},
		{"mqtt", "no packet ID", true, string(publish(packets.Publish{QoS: 1})), "packet ID"},
		{"mqtt", "topic alias", true, string(publish(packets.Publish{Properties: &packets.Properties{TopicAlias: new(uint16(1))}})), "alias"},
		{"mqtt", "QoS 2", true, string(publish(packets.Publish{QoS: 2, PacketID: 1})), "QoS"},
	}, func(t *testing.T, h hostileInput) {
		s := attack(t, h.protocol, h.greets, []byte(h.input))
		if text := s.awaitState(bridge.StateDisconnected, h.want).LastError; strings.Contains(text, "\x1b") {
			t.Errorf("the error %q is not escaped", text)
		}
		s.stop()
		if s.host.Memory.Stats().Used != 0 {
			t.Errorf("memory = %+v", s.host.Memory.Stats())
		}
	})
}

// The MQTT client must not respond to a PUBREC on a connection that has closed while it decoded the packet. Here, the
// failure of its first PINGREQ closes the connection, and many properties make the decoding slow.
func TestMQTTConnectionClosesDuringAPacket(t *testing.T) {
	input := bytes.NewBufferString(connack)
	_, _ = (&packets.Pubrec{PacketID: 1, Properties: &packets.Properties{User: make([]packets.User, 10_000)}}).WriteTo(input)
	for range 50 {
		s := newSite(t, "local", smallBodies)
		s.connect(remoteAt("remote", "mqtt", serve(t, func(c net.Conn) {
			_, _ = packets.ReadPacket(c)
			_, _ = c.Write(input.Bytes())
			_, _ = c.(*net.TCPConn).SetLinger(0), c.Close()
		}), bridge.Link{Direction: "in", Topic: "t/#"}))
		s.await("an error", func() bool { links := s.links(); return len(links) > 0 && links[0].LastError != "" })
		s.stop()
	}
}

// joinParts returns the content of the dead letters, which must be the parts of one message.
func (s *site) joinParts() (content string) {
	s.t.Helper()
	parts := s.peek(dlq)
	for i, part := range parts {
		if label := valueOf(&part, "bridge_part"); !strings.HasSuffix(label, fmt.Sprintf(" %d/%d", i+1, len(parts))) {
			s.t.Errorf("part %d of %d has the label %q", i+1, len(parts), label)
		}
		content += string(part.Body)
	}
	return content
}

func TestPropertiesThatExceedADeadLetterAreStoredInParts(t *testing.T) {
	t.Parallel()
	properties := &packets.Properties{}
	for range core.MaxAttributeBytes/30_000 + 1 {
		properties.User = append(properties.User, packets.User{Key: "k", Value: strings.Repeat("v", 30_000)})
	}
	s := attackAfter(t, "mqtt", acceptSubscription, publish(packets.Publish{Payload: []byte("m"), Properties: properties}))
	s.awaitCounts(bridge.Counts{Poison: 1})
	line, body, _ := strings.Cut(s.joinParts(), "\n")
	if body != "m" || strings.Count(line, strings.Repeat("dnZ2", 10_000)) != len(properties.User) {
		t.Errorf("got the body %q and the properties %.200s", body, line)
	}
}

func TestMQTTMessageThatCannotBeReadIsStoredInParts(t *testing.T) {
	manyProperties := &packets.Properties{User: make([]packets.User, core.MaxAttributeBytes/2)}
	each(t, []hostileInput{
		{"mqtt", "large body", true, string(publish(packets.Publish{QoS: 1, PacketID: 1, Payload: bytes.Repeat([]byte("12345"), 1<<20)})), "5242880 bytes"},
		{"mqtt", "many properties", true, string(publish(packets.Publish{Properties: manyProperties})), "size limit"},
		{"mqtt", "unknown property", true, "\x30\x08\x00\x03t/a\x02\x7f\x00", "malformed"},
	}, func(t *testing.T, h hostileInput) {
		next := publish(packets.Publish{QoS: 1, PacketID: 2, Payload: []byte("next")})
		s := attackAfter(t, h.protocol, acceptSubscription, append([]byte(h.input), next...))
		s.expect("q", "next")
		if got := s.joinParts(); got != h.input {
			t.Fatalf("the parts have %d bytes, which differ from the packet's %d", len(got), len(h.input))
		}
		if status := s.links()[0]; status.Gaps != 0 || status.Poison != 1 || !strings.Contains(status.LastError, h.want) {
			t.Errorf("status = %+v, want one poison message and %q", status, h.want)
		}

		// A redrive delivers no part, and loses none.
		parts := len(s.peek(dlq))
		_, err := s.client.StartMove(t.Context(), core.MoveOptions{Source: dlq})
		check(t, err)
		s.awaitCounts(bridge.Counts{Forwarded: 1, Poison: int64(1 + parts)})
		s.holds(dlq, parts)
		s.expect("q", "next")
	})
}

func TestMalformedIncomingMessageIsPoison(t *testing.T) {
	s := attack(t, "amqp", true, append(transfer(0, []byte("\xffgarbage")), transfer(1, data("next"))...))
	s.expect("q", "next")
	if letter := s.expect(dlq, "\xffgarbage")[0]; len(letter.FailureCause()) == 0 || letter.DeadLetter.Source != "q" {
		t.Errorf("dead letter = %+v", letter)
	}
}

func TestRemoteThatIgnoresItsCreditTakesLimitedMemory(t *testing.T) {
	each(t, []string{"amqp", "mqtt"}, func(t *testing.T, protocol string) {
		const n, size = 100, 100 << 10
		var input []byte
		for i, body := 0, strings.Repeat("x", size); i < n; i++ {
			if protocol == "amqp" {
				input = append(input, transfer(uint32(i), data(body))...)
			} else {
				input = append(input, publish(packets.Publish{QoS: 1, PacketID: uint16(i + 1), Payload: []byte(body)})...)
			}
		}
		handshake := acceptSubscription
		if protocol == "amqp" {
			handshake = func(c net.Conn) { greet(c, protocol, 1) }
		}
		s := attackAfter(t, protocol, handshake, input, func(c *settings.QueueConfig) { c.MaxMessages = 1 })
		s.awaitState(bridge.StateBlocked, "full")
		refused := s.offered.Load()
		s.await("a retry", func() bool { return s.offered.Load() > refused }) // meanwhile, the remote sends what it can
		if used := s.host.Memory.Stats().Used; used < size || used > 20*size {
			t.Errorf("the link is charged %d bytes, want a few messages", used)
		}
		s.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
		if protocol == "mqtt" {
			s.configure("bridge.remote.l0.in", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
		}
		s.awaitCounts(bridge.Counts{Forwarded: n})
		s.await("free memory", func() bool { used := s.host.Memory.Stats().Used; return max(used, -used) < 2*size })
	})
}

func TestHostileSQSResponseBlocksTheLinkUntilAPollSucceeds(t *testing.T) {
	responses := map[string]string{
		"too many values":    `{"Messages":[` + strings.Repeat("{},", 30_000) + `{}]}`,
		"instead of at most": `{"Messages":[` + strings.Repeat(`{},`, 10) + `{}]}`,
		"deserialization":    `<html>`,
	}
	each(t, []string{"too many values", "instead of at most", "deserialization"}, func(t *testing.T, want string) {
		var polls atomic.Int32
		proceed := make(chan struct{})
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if polls.Add(1) == 1 {
				fmt.Fprint(w, responses[want])
				return
			}
			select {
			case <-proceed:
				fmt.Fprint(w, "{}")
			case <-r.Context().Done():
			}
		}))
		t.Cleanup(server.Close)
		s := newSite(t, "local")
		s.connect(remoteAt("remote", "sqs", server.Listener.Addr().String(), bridge.Link{Direction: "in", Queue: "q", Address: server.URL + "/1/q"}))
		s.await("a second poll", func() bool { return polls.Load() > 1 })
		s.awaitState(bridge.StateBlocked, want)
		close(proceed)
		s.awaitState(bridge.StateIdle, want)
		s.expect("q")
	})
}

// fuzzDriver feeds a driver that has a receiver and an unconfirmed message. The driver must not panic, and must end when
// the remote closes the connection.
func fuzzDriver(f *testing.F, protocol string, dial driver.Dial) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	check(f, err)
	f.Cleanup(func() { ln.Close() })
	pool := plugintest.NewHost().Memory
	f.Fuzz(func(t *testing.T, input []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		var remote sync.WaitGroup
		defer remote.Wait()
		sent := make(chan struct{})
		remote.Go(func() {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			if protocol == "amqp" { // the MQTT input includes the CONNACK
				greet(c, protocol, 2)
				<-sent
			}
			_, _ = c.Write(input)
			_, _ = c.(*net.TCPConn).CloseWrite(), c.(*net.TCPConn).SetLinger(0)
			_, _ = io.Copy(io.Discard, c)
		})
		account := pool.Open(0, cancel)
		defer account.Close()
		fail := func(error) { cancel() }
		conn, err := dial(ctx, driver.Options{
			ExpiryFromSender: func(at int64) int64 { return at },
			Recognized:       func(message.Trust) {}, Missed: func(string, error) {},
			Dropped: func(string, discard.Reason, error) {},
			URL:     &url.URL{Scheme: protocol, Host: ln.Addr().String()}, TLS: new(tls.Config), User: "ann", Filters: []string{"t/#"}, Window: 2,
			Account: account, MaxBodyBytes: 1 << 10, Now: func() int64 { return time.Now().UnixMilli() }, Fail: fail,
		})
		if err != nil {
			close(sent)
			return
		}
		defer conn.Close()
		receiver, err := conn.Receiver(ctx, driver.ReceiverOptions{
			Address: "t/#", Deliver: func(driver.Incoming) error { return nil }, Skip: func(error) {}, Working: func() {},
		}, fail)
		if err == nil {
			defer receiver.Close()
		}
		if sender, err := conn.Sender(ctx, "q", fail); err == nil {
			defer sender.Close()
			var results atomic.Int32
			_ = sender.Send([]*driver.Outgoing{{To: "t/a", Done: func(error) {
				if results.Add(1) > 1 {
					t.Error("a message has two results")
				}
			}}})
		}
		close(sent)
		<-ctx.Done()
		if ctx.Err() == context.DeadlineExceeded {
			t.Error("the driver has not noticed the end of the connection")
		}
	})
}

func FuzzAMQPRemote(f *testing.F) {
	f.Add(append(transfer(0, data("m")), transfer(1, data(strings.Repeat("x", 1100)))...))
	f.Add(frames(0, &wire.Transfer{ID: wire.Some(0), More: true}, &wire.Transfer{Aborted: true}, &wire.Detach{}, &wire.End{}, &wire.Close{}))
	f.Add(frames(1, &wire.Disposition{Receiver: true, Last: wire.Some(1 << 31), State: wire.State{Outcome: wire.TypeRejected}}, &wire.Flow{}, &wire.Begin{}))
	fuzzDriver(f, "amqp", amqp.Dial)
}

func FuzzMQTTRemote(f *testing.F) {
	properties := &packets.Properties{User: []packets.User{{Key: "k", Value: "v"}}, ResponseTopic: "r", MessageExpiry: new(uint32(1)), TopicAlias: new(uint16(1))}
	f.Add(append([]byte(connack), publish(packets.Publish{QoS: 1, PacketID: 1, Properties: properties})...))
	f.Add([]byte(connack + "\x90\x04\x00\x01\x00\x87\x40\x03\x00\x02\x97\x50\x02\x00\x01\x62\x02\x00\x01\x70\x02\x00\x02\xd0\x00\xf0\x02\x18\x00\xe0\x01\x8b"))
	f.Add([]byte("\xf0\x02\x18\x00\x20\x0e\x00\x00\x0b\x21\x00\x00\x27\x00\x00\x00\x01\x13\x00\x00"))
	fuzzDriver(f, "mqtt", new(mqtt.Dialer).Dial)
}
