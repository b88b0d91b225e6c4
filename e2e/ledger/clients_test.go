package ledger

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/mqtttest"
	"github.com/leasemq/broker/internal/wait"
)

// idleTime is how long a consumer waits for another message before it disconnects.
const idleTime = time.Second

// A client connects for each call. A refusal fails the test, because the traffic is within all limits.
type client interface {
	// send returns when the broker has acknowledged the message.
	send(to address, m message)
	// consume receives until no message is left. It creates a subscription that does not exist.
	consume(from address, process handler)
}

// A handler reports whether to acknowledge a message. The STOMP, MQTT and AMQP clients always acknowledge.
type handler func(body string) bool

// An address is a queue, a topic, or a topic with the name of a durable subscription.
type address struct {
	name, topic string
	selector    string // STOMP only
}

type message struct {
	id      string
	content any           // if set, the body is a JSON object with the ID and this value
	header  string        // STOMP only
	delay   time.Duration // not SQS or MQTT; sent as an absolute time, except with REST
	ttl     time.Duration // REST and STOMP only; STOMP sends an absolute time
}

func (m message) body() string {
	if m.content == nil {
		return m.id
	}
	return toJSON(object{"id": m.id, "items": m.content})
}

func millisAfter(d time.Duration) int64 { return time.Now().Add(d).UnixMilli() }

func choose[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}

type stompClient struct{ *site }

func (c stompClient) connect(a address) (conn *harness.STOMPClient, destination string) {
	conn, err := harness.ConnectSTOMP(c.dial("61613", "61614"), "login", c.user, "passcode", c.password, "client-id", "stomp")
	check(c.t, err)
	return conn, choose(a.topic != "", "/topic/"+a.topic, "/queue/"+a.name)
}

func (c stompClient) send(to address, m message) {
	conn, destination := c.connect(to)
	defer conn.Conn.Close()
	headers := []string{"destination", destination, "persistent", "true", "note", cmp.Or(m.header, "none")}
	if m.delay > 0 {
		headers = append(headers, "AMQ_SCHEDULED_TIME", fmt.Sprint(millisAfter(m.delay)))
	}
	if m.ttl > 0 {
		headers = append(headers, "expires", fmt.Sprint(millisAfter(m.ttl)))
	}
	check(c.t, cmp.Or(conn.Do("SEND", m.body(), headers...), conn.Do("DISCONNECT", "")))
}

func (c stompClient) consume(from address, process handler) {
	conn, destination := c.connect(from)
	defer conn.Conn.Close()
	headers := []string{"id", "1", "destination", destination, "ack", "client-individual", "selector", from.selector}
	if from.topic != "" {
		headers = append(headers, "activemq.subscriptionName", from.name)
	}
	err := conn.Do("SUBSCRIBE", "", headers...)
	for err == nil {
		var m harness.STOMPFrame
		if len(conn.Buffered) > 0 {
			m = conn.Next(c.t)
		} else {
			idle := time.AfterFunc(idleTime, func() { _ = conn.Conn.SetReadDeadline(time.Now()) })
			m, err = conn.Read()
			idle.Stop()
		}
		if err == nil {
			process(m.Body)
			err = conn.Do("ACK", "", "id", m.Headers["ack"])
		}
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		c.t.Errorf("STOMP consumer of %s: %v", from.name, err)
	}
}

type openWireClient struct{ *site }

func (c openWireClient) connect(a address) (*openwiretest.Client, openwire.Destination) {
	conn, err := openwiretest.Connect(c.dial("61616", "61617"), openwire.ConnectionInfo{ClientID: "openwire", UserName: c.user, Password: c.password})
	check(c.t, err)
	return conn, choose(a.topic != "", openwiretest.Topic(a.topic), openwiretest.Queue(a.name))
}

func (c openWireClient) send(to address, m message) {
	conn, destination := c.connect(to)
	defer conn.Close()
	cmd := conn.Text(destination, m.body())
	var err error
	if m.delay > 0 {
		cmd.Properties, err = openwire.AppendMap(nil, openwire.Map{{Name: "AMQ_SCHEDULED_TIME", Value: millisAfter(m.delay)}})
	}
	check(c.t, cmp.Or(err, conn.Request(cmd)))
}

func (c openWireClient) consume(from address, process handler) {
	conn, destination := c.connect(from)
	defer conn.Close()
	_, err := conn.Subscribe(openwire.ConsumerInfo{Destination: destination, PrefetchSize: 1000, SubscriptionName: choose(from.topic != "", from.name, "")})
	for err == nil {
		var d *openwire.MessageDispatch
		if d, err = conn.Receive(idleTime); d == nil {
			break
		}
		ack := openwiretest.NewAck(d, openwire.AckStandard)
		if !process(string(d.Message.Content)) {
			ack.AckType, ack.PoisonCause = openwire.AckPoison, openwire.Exception{Class: "java.lang.Throwable", Message: "Delivery[7] exceeds redelivery policy limit"}
		}
		err = conn.Request(ack)
	}
	if err != nil {
		c.t.Errorf("OpenWire consumer of %s: %v", from.name, err)
	}
}

type amqpClient struct{ *site }

func (c amqpClient) connect(a address) (conn *amqptest.Client, node string) {
	conn, err := amqptest.Connect(c.dial("5672", "5671"), amqptest.Options{
		SASL: choose(c.user != "", amqptest.Plain(c.user, c.password), nil), Open: amqp.Open{ContainerID: "amqp"},
	})
	check(c.t, err)
	return conn, choose(a.topic != "", "topic://"+a.topic, a.name)
}

func (c amqpClient) send(to address, m message) {
	conn, node := c.connect(to)
	defer conn.Close()
	link, err := conn.Attach(amqptest.Sender(node))
	check(c.t, err)
	var annotations amqp.Value
	if m.delay > 0 {
		at := amqp.AppendNumber(nil, amqp.CodeLong, uint64(millisAfter(m.delay)))
		annotations = amqptest.Described(amqp.TypeMessageAnnotations, amqp.Map(amqp.Symbol("x-opt-delivery-time"), at))
	}
	_, err = conn.Send(link.Handle, nil, amqptest.Text(m.body(), annotations))
	check(c.t, err)
}

func (c amqpClient) consume(from address, process handler) {
	conn, node := c.connect(from)
	defer conn.Close()
	done := make(chan struct{})
	defer close(done)
	go func() {
		const heartbeat = "\x00\x00\x00\x08\x02\x00\x00\x00"
		for wait.For(done, 10*time.Second) {
			_ = conn.WriteBytes([]byte(heartbeat)) // the next settlement fails too
		}
	}()
	attach := amqptest.Receiver(node)
	if from.topic != "" {
		attach.Name, attach.Source.Durable = from.name, 2
	}
	link, err := conn.Attach(attach)
	check(c.t, err)
	err = conn.Flow(link.Handle, 1000, false)
	for err == nil {
		var d *amqptest.Delivery
		if d, err = conn.Receive(link.Handle, idleTime); d == nil {
			break
		}
		process(d.Body())
		err = conn.Settle(d, amqp.State{Outcome: amqp.TypeAccepted})
	}
	if err != nil {
		c.t.Errorf("AMQP consumer of %s: %v", from.name, err)
	}
}

// mqttClient uses QoS 1.
type mqttClient struct {
	*site
	version byte
	clean   bool // consumers have no persistent session
}

type mqttConn struct {
	net.Conn
	client mqttClient
	in     *bufio.Reader
}

func (c mqttClient) connect(options string) *mqttConn {
	socket := c.dial("1883", "8883")
	conn := &mqttConn{socket, c, bufio.NewReader(socket)}
	conn.write("CONNECT v=%d %s %s", c.version, options, choose(c.user != "", "user="+c.user+" pass="+c.password, ""))
	if pk, body := conn.read(time.Minute); pk == nil || body[1] != 0 {
		c.t.Fatalf("MQTT login failed: %x", body)
	}
	return conn
}

func (c *mqttConn) write(format string, args ...any) {
	b, err := mqtttest.Encode(fmt.Sprintf(format, args...), &c.client.version)
	check(c.client.t, err)
	_, err = c.Write(b)
	check(c.client.t, err)
}

// read returns the next packet with only its fixed header decoded, or nil after the timeout.
func (c *mqttConn) read(timeout time.Duration) (pk *packets.Packet, body []byte) {
	_ = c.SetReadDeadline(time.Now().Add(timeout)) // if this fails, so does the read
	head, err := c.in.ReadByte()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, nil
	}
	n, _, lengthErr := packets.DecodeLength(c.in)
	pk, body = &packets.Packet{ProtocolVersion: c.client.version}, make([]byte, n)
	_, bodyErr := io.ReadFull(c.in, body)
	check(c.client.t, cmp.Or(err, lengthErr, bodyErr, pk.FixedHeader.Decode(head)))
	return pk, body
}

func (c mqttClient) send(to address, m message) {
	conn := c.connect("id=sender clean")
	defer conn.Close()
	conn.write("PUBLISH %s qos=1 id=1 p=%s", cmp.Or(to.topic, "$queue/"+to.name), m.body())
	if pk, body := conn.read(time.Minute); pk == nil || pk.FixedHeader.Type != packets.Puback || len(body) > 2 && body[2] >= 0x80 {
		c.t.Fatalf("MQTT publish to %v failed: %x", to, body)
	}
	conn.write("DISCONNECT")
}

// consume acknowledges every message. Like most libraries, it processes only those whose topic matches its filter.
func (c mqttClient) consume(from address, process handler) {
	conn := c.connect("id=" + from.name + choose(c.clean, " clean", " expiry=31536000"))
	defer conn.Close()
	filter := cmp.Or(from.topic, "$queue/"+from.name)
	conn.write("SUBSCRIBE 1 %s:qos=1", filter)
	if strings.HasPrefix(filter, "$share/") {
		filter = strings.SplitN(filter, "/", 3)[2]
	}
	for pk, body := conn.read(idleTime); pk != nil; pk, body = conn.read(idleTime) {
		if pk.FixedHeader.Type == packets.Publish {
			check(c.t, pk.PublishDecode(body))
			if pk.TopicName == filter {
				process(string(pk.Payload))
			}
			conn.write("PUBACK %d", pk.PacketID)
		} else if pk.FixedHeader.Type != packets.Suback || body[len(body)-1] != 1 {
			c.t.Fatalf("MQTT consumer of %s: unexpected packet of type %d: %x", from.name, pk.FixedHeader.Type, body)
		}
	}
	conn.write("DISCONNECT")
}
