package limits

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"net"
	"strconv"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	amqpwire "github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/wait"
)

const defaultPrefetch = 1000 // of the JMS clients

// A mixClient is a client that hands each message to its caller.
type mixClient interface {
	client
	// attach subscribes with the options of k.
	attach(from destination, k consumer)
	// next waits for a message. Its acknowledgement asks for no response, as in most client libraries.
	next(k consumer) (body string, ack func(), err error)
}

// takeFirst calls read until a message has been received or the connection has failed.
func takeFirst[T any](received *[]T, e *firstError, read func()) (first T, err error) {
	for len(*received) == 0 && e.err == nil {
		read()
	}
	if e.err == nil {
		first = (*received)[0]
		*received = (*received)[1:]
	}
	return first, e.err
}

func (c *sqsClient) attach(from destination, _ consumer) { c.subscribe(subscription{from: from}) }

func (c *sqsClient) next(consumer) (string, func(), error) {
	url := sqsURL(c.source.from.name)
	m, err := takeFirst(&c.received, &c.firstError, func() {
		var out struct{ Messages []harness.SQSMessage }
		c.call("ReceiveMessage", harness.ReceiveInput(url, 10, 20), &out)
		c.received = out.Messages
	})
	ack := func() {
		c.call("DeleteMessage", map[string]any{"QueueUrl": url, "ReceiptHandle": m.ReceiptHandle}, nil)
	}
	return m.Body, ack, err
}

func (c *stompClient) attach(from destination, k consumer) {
	headers := []string{"id", "s", "destination", stompDestination(from)}
	if !k.auto {
		headers = append(headers, "ack", "client-individual")
	}
	if k.prefetch > 0 {
		headers = append(headers, "prefetch-count", strconv.Itoa(k.prefetch))
	}
	if k.durable {
		headers = append(headers, "activemq.subscriptionName", "s")
	}
	c.write("SUBSCRIBE", "", headers...)
}

func (c *stompClient) next(k consumer) (string, func(), error) {
	m, err := takeFirst(&c.received, &c.firstError, c.read)
	return m.Body, func() {
		if !k.auto {
			c.try(func() error { return c.conn.Write(harness.EncodeSTOMP("ACK", "", "id", m.Headers["ack"])) })
		}
	}, err
}

func (c *mqttClient) attach(from destination, k consumer) {
	qos := byte(1)
	if k.auto {
		qos = 0
	}
	c.try(func() error { return c.conn.TrySubscribe(mqttTopic(from), qos) })
	c.received = c.conn.Buffered
}

func (c *mqttClient) next(consumer) (string, func(), error) {
	m, err := takeFirst(&c.received, &c.firstError, c.read)
	if err != nil {
		return "", nil, err
	}
	return string(m.Payload), func() {
		if m.QoS == 1 {
			c.write(harness.MQTTAck(packets.PUBACK, m.PacketID))
		}
	}, nil
}

func (c *openWireClient) attach(from destination, k consumer) {
	c.consumers++
	info := &wire.ConsumerInfo{
		ConsumerID: c.consumer(), Destination: c.resolve(from), PrefetchSize: int32(cmp.Or(k.prefetch, defaultPrefetch)),
	}
	if k.durable {
		info.SubscriptionName = "s"
	}
	c.write(info)
}

func (c *openWireClient) next(consumer) (string, func(), error) {
	d, err := takeFirst(&c.received, &c.firstError, c.read)
	if err != nil {
		return "", nil, err
	}
	body := d.Message.Content
	if d.Message.Kind == wire.TypeTextMessage {
		body, err = wire.DecodeText(body)
	}
	return string(body), func() {
		c.try(func() error { return c.conn.Write(openwiretest.NewAck(d, wire.AckIndividual)) })
	}, err
}

// An amqpConsumer renews a credit for each message that it has processed.
type amqpConsumer struct {
	*amqpClient
	processed uint32
}

func (c *amqpConsumer) attach(from destination, k consumer) {
	a := amqptest.Receiver(c.address(from))
	if k.auto {
		a.SenderMode = amqpwire.Some(amqpwire.ModeSettled)
	}
	if k.durable {
		a.Name = "s"
		a.Source.Durable = 2
	}
	c.receiver = c.amqpClient.attach(a)
	c.grantCredit(k)
}

func (c *amqpConsumer) grantCredit(k consumer) {
	c.write(amqpwire.Frame{Body: &amqpwire.Flow{
		Window: openWindow(), Handle: amqpwire.Some(c.receiver), DeliveryCount: amqpwire.Some(c.processed),
		Credit: amqpwire.Some(uint32(cmp.Or(k.prefetch, defaultPrefetch))),
	}})
}

func (c *amqpConsumer) next(k consumer) (string, func(), error) {
	d, err := takeFirst(&c.received, &c.firstError, c.read)
	if err != nil {
		return "", nil, err
	}
	return d.Body(), func() {
		if !k.auto {
			accepted := amqpwire.State{Outcome: amqpwire.TypeAccepted}
			c.write(amqpwire.Frame{Body: &amqpwire.Disposition{Receiver: true, First: d.ID, Settled: true, State: accepted}})
		}
		c.processed++
		c.grantCredit(k)
	}, nil
}

// A pacedLink reads at a steady rate, if one is set, until released is closed.
type pacedLink struct {
	net.Conn
	bytesPerSecond int
	released       <-chan struct{}
}

func (l *pacedLink) Read(p []byte) (int, error) {
	if l.bytesPerSecond == 0 {
		return l.Conn.Read(p)
	}
	n, err := l.Conn.Read(p[:min(len(p), l.bytesPerSecond/4)])
	if !wait.For(l.released, time.Duration(n)*time.Second/time.Duration(l.bytesPerSecond)) {
		l.bytesPerSecond = 0
	}
	return n, err
}

// heartBeatInterval is what clients with heart-beats agree to. They send them much more often.
const heartBeatInterval = 3 * time.Second

// A heartBeatConn adds a request for heart-beats to a driver's first frame. AMQP has the broker's idle timeout instead.
type heartBeatConn struct {
	net.Conn
	protocol string
	greeted  bool
}

func (c *heartBeatConn) Write(p []byte) (int, error) {
	if c.greeted {
		return c.Conn.Write(p)
	}
	c.greeted = true
	first := bytes.Clone(p)
	switch c.protocol {
	case "stomp":
		header := "\nheart-beat:" + strconv.FormatInt(heartBeatInterval.Milliseconds(), 10) + ",0\n"
		first = bytes.Replace(first, []byte("\n"), []byte(header), 1)
	case "mqtt":
		_, rest, _ := bytes.Cut(first, []byte("MQTT"))
		binary.BigEndian.PutUint16(rest[2:], uint16(heartBeatInterval.Seconds())) // after the version and the flags
	case "openwire":
		offer := wire.Offer(heartBeatInterval, 64<<20)
		offer.MaxInactivityInitialDelay = 0
		first, _ = wire.Append(nil, offer, wire.MaxVersion) // a valid command
	}
	_, err := c.Conn.Write(first)
	return len(p), err
}

// sendHeartBeats runs until conn fails or k freezes. A socket writes only whole frames, so no heart-beat splits one.
func sendHeartBeats(done <-chan struct{}, conn net.Conn, k consumer) {
	keepAlive, _ := wire.Append(nil, new(wire.KeepAliveInfo), wire.MaxVersion) // a valid command
	beat := map[string][]byte{
		"stomp": {'\n'}, "mqtt": {packets.PINGREQ << 4, 0}, "openwire": keepAlive, "amqp": {0, 0, 0, 8, 2, 0, 0, 0},
	}[k.protocol()]
	began := time.Now()
	for wait.For(done, heartBeatInterval/10) {
		if k.behavior == frozen && time.Since(began) > heartBeatInterval { // its last ones arrived with a full buffer
			return
		}
		if _, err := conn.Write(beat); err != nil {
			return
		}
	}
}

// A mixConn is a client with the layers below it.
type mixConn struct {
	mixClient
	socket *socket
	link   *pacedLink
}

// dial logs in as the writer. The connection is closed when the run ends.
func (r *mixRun) dial(k consumer, id string) (*mixConn, error) {
	node := r.primary.Node
	if k.standby {
		node = r.standby
	}
	var dialer net.Dialer
	if k.behavior != fast {
		dialer.Control = limitKernelBuffers
	}
	tcp, err := dialer.DialContext(r.ctx, "tcp", node.Listeners[k.listener])
	if err != nil {
		return nil, err
	}
	context.AfterFunc(r.ctx, func() { _ = tcp.Close() })
	l := listenerNamed(k.listener)
	link := &pacedLink{Conn: tcp, released: r.released}
	conn, err := l.layer(link, true)
	if err != nil {
		return nil, err
	}
	sock := &socket{Conn: conn, timeout: func() time.Duration { return mixTimeout }, sent: new(traffic)}
	if k.heartBeats {
		sock.Conn = &heartBeatConn{Conn: conn, protocol: l.driver.name}
	}
	c, err := l.driver.login(sock, session{
		user: writer, password: abusePassword, id: id, persistent: k.durable, receiveMax: uint16(k.prefetch),
	})
	if err != nil {
		return nil, err
	}
	if k.heartBeats {
		r.goroutines.Go(func() { sendHeartBeats(r.ctx.Done(), conn, k) })
	}
	if amqp, ok := c.(*amqpClient); ok {
		c = &amqpConsumer{amqpClient: amqp}
	}
	return &mixConn{mixClient: c.(mixClient), socket: sock, link: link}, nil
}
