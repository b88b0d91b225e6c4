package sharding

import (
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// session is an OpenWire, AMQP or MQTT connection that either produces for one destination or consumes from it.
type session interface {
	// send waits until the broker has confirmed a message.
	send(history.Op) error
	// receive waits for a message, and returns a function that acknowledges it. A session holds one message at a time.
	receive() (body string, acknowledge func() error, err error)
}

// openSession logs in, and subscribes if the session is a consumer's.
type openSession func(conn net.Conn, queue string, consumes bool) (session, error)

// useSession opens a session, and calls step until that fails or the client should move to another broker. A step that takes
// longer than callTimeout fails.
func (c *client) useSession(open openSession, queue string, consumes bool, step func(session) error) {
	conn, err := net.DialTimeout("tcp", c.chooseBroker(strings.ToLower(c.protocol)), callTimeout)
	if err != nil {
		return
	}
	defer conn.Close()
	idle := time.AfterFunc(callTimeout, func() { _ = conn.Close() })
	defer idle.Stop()
	s, err := open(conn, queue, consumes)
	for steps := 0; err == nil && steps < connectionUses; steps++ {
		idle.Reset(callTimeout)
		err = step(s)
	}
	if err != nil {
		c.load.noteError(c.protocol, err)
	}
}

// produce sends some messages on a new connection. It repeats none, and starts a new FIFO group after a failure.
func (c *client) produce(open openSession, queue string) {
	c.useSession(open, queue, false, func(s session) (err error) {
		time.Sleep(flowPause)
		for _, o := range c.newSends(queue, 1) {
			o.Outcome = history.OK
			if err = s.send(o); err != nil {
				o.Outcome = history.Unknown
				c.groupLeft = 0
			}
			c.record(o)
		}
		return err
	})
}

// consume receives and acknowledges some messages on a new connection.
func (c *client) consume(open openSession, queue string) {
	recorder := c.load.recorder
	credit := recorder.Now() // the broker can lease a message only after the client has made room for it
	c.useSession(open, queue, true, func(s session) error {
		body, acknowledge, err := s.receive()
		if err != nil {
			return err
		}
		d, _ := c.delivered(history.Op{Queue: queue, Receipt: fmt.Sprint(c.r.Uint64()), Session: true, Call: credit}, body)
		credit = recorder.Now()
		d.Call = credit
		d.Outcome = history.OK
		err = acknowledge()
		if confirms := c.protocol != "MQTT"; err != nil || !confirms {
			d.Outcome = history.Unknown
		}
		c.record(d)
		return err
	})
}

type openWireSession struct {
	*openwiretest.Client
	queue openwire.Destination
}

func openOpenWire(conn net.Conn, queue string, consumes bool) (session, error) {
	c, err := openwiretest.Connect(conn, openwire.ConnectionInfo{})
	s := openWireSession{c, openwiretest.Queue(queue)}
	if err == nil && consumes {
		_, err = c.Subscribe(openwire.ConsumerInfo{Destination: s.queue, PrefetchSize: 1})
	}
	return s, err
}

func (s openWireSession) send(o history.Op) error {
	m := s.Text(s.queue, bodyOf(o))
	m.GroupID = o.Group
	return s.Request(m)
}

func (s openWireSession) receive() (string, func() error, error) {
	d, err := s.Receive(waitTimeout) // useSession closes the connection earlier
	if err != nil {
		return "", nil, err
	}
	body, _ := openwire.DecodeText(d.Message.Content) // the checks report a body that was never sent
	return string(body), func() error { return s.Ack(d) }, nil
}

type amqpSession struct {
	*amqptest.Client
	link uint32
}

func openAMQP(conn net.Conn, queue string, consumes bool) (session, error) {
	c, err := amqptest.Connect(conn, amqptest.Options{})
	if err != nil {
		return nil, err
	}
	link := amqptest.Sender(queue)
	if consumes {
		link = amqptest.Receiver(queue)
	}
	attached, err := c.Attach(link)
	if err != nil {
		return nil, err
	}
	return amqpSession{c, attached.Handle}, nil
}

func (s amqpSession) send(o history.Op) error {
	const messageID, groupID = 0, 10 // positions in the properties section
	properties := make([]amqp.Value, groupID+1)
	properties[messageID] = amqptest.String(o.ID)
	if o.FIFO() {
		properties[groupID] = amqptest.String(o.Group)
	}
	message := amqptest.Text(bodyOf(o), amqptest.Described(amqp.TypeProperties, amqptest.List(properties...)))
	state, err := s.Send(s.link, nil, message)
	if err == nil && state.Outcome != amqp.TypeAccepted {
		err = fmt.Errorf("outcome %v", state.Outcome)
	}
	return err
}

func (s amqpSession) receive() (string, func() error, error) {
	if err := s.Flow(s.link, 1, false); err != nil {
		return "", nil, err
	}
	d, err := s.Receive(s.link, waitTimeout) // useSession closes the connection earlier
	if err != nil {
		return "", nil, err
	}
	return d.Body(), func() error { return s.Settle(d, amqp.State{Outcome: amqp.TypeAccepted}) }, nil
}

type mqttSession struct {
	*harness.MQTTClient
	topic string
}

func openMQTTQueue(conn net.Conn, queue string, consumes bool) (session, error) {
	return openMQTTTopic(conn, "$queue/"+queue, consumes)
}

// openMQTTTopic gives a consumer a persistent session.
func openMQTTTopic(conn net.Conn, topic string, consumes bool) (session, error) {
	options := harness.MQTTSession{CleanStart: true}
	if consumes {
		options = harness.MQTTSession{ID: strings.TrimPrefix(topic, "$queue/"), Expiry: 3600, ReceiveMax: 1}
	}
	c, err := harness.ConnectMQTT(conn, options)
	if err == nil && consumes {
		err = c.TrySubscribe(topic, 1)
	}
	return mqttSession{c, topic}, err
}

func (s mqttSession) send(o history.Op) error {
	return s.Publish(harness.Publication{Topic: s.topic, Body: bodyOf(o)})
}

func (s mqttSession) receive() (string, func() error, error) {
	var m *packets.Publish
	if len(s.Buffered) > 0 {
		m = s.Buffered[0]
		s.Buffered = s.Buffered[1:]
	} else {
		p, err := s.Await(packets.PUBLISH)
		if err != nil {
			return "", nil, err
		}
		m = p.Content.(*packets.Publish)
	}
	return string(m.Payload), func() error { return s.Write(harness.MQTTAck(packets.PUBACK, m.PacketID)) }, nil
}
