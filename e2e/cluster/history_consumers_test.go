package cluster

import (
	"errors"
	"net"
	"strconv"
	"sync"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	amqpwire "github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// orderBatch is the number of unacknowledged orders that a consumer can hold. SQS allows no more in one receive.
const orderBatch = 10

// An order is a message with the attribute "color".
type order struct{ body, color string }

// nextOrder waits for a consumer's next message. Several ack functions may run concurrently, but not with nextOrder.
type nextOrder func() (_ order, ack func() error, _ error)

// orderConsumers connects a consumer to a queue, by protocol.
var orderConsumers = map[string]func(t *testing.T, n *harness.Node, queue string) nextOrder{
	"sqs": sqsOrders, "stomp": stompOrders, "mqtt": mqttOrders, "openwire": openWireOrders, "amqp": amqpOrders,
}

// locked makes an acknowledgement take its turn on a connection.
func locked(mu *sync.Mutex, ack func() error) func() error {
	return func() error {
		mu.Lock()
		defer mu.Unlock()
		return ack()
	}
}

func dialTCP(t *testing.T, address string) net.Conn {
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func sqsOrders(t *testing.T, n *harness.Node, queue string) nextOrder {
	c := harness.DialSQS(t, n)
	var batch []harness.SQSMessage
	return func() (_ order, _ func() error, err error) {
		if len(batch) == 0 {
			batch, err = c.Receive(queue, orderBatch, 20)
		}
		if len(batch) == 0 {
			return order{}, nil, errors.Join(errors.New("no message"), err)
		}
		m := batch[0]
		batch = batch[1:]
		return order{m.Body, m.MessageAttributes["color"].StringValue}, func() error {
			own, err := harness.TryDialSQS(t, n.SQS) // so that deletions can overlap
			if err != nil {
				return err
			}
			return own.Delete(queue, m.ReceiptHandle)
		}, nil
	}
}

func stompOrders(t *testing.T, n *harness.Node, queue string) nextOrder {
	c := harness.DialSTOMP(t, n.STOMP)
	c.Subscribe(t, queue, "client-individual", "prefetch-count", strconv.Itoa(orderBatch))
	var mu sync.Mutex
	return func() (order, func() error, error) {
		if len(c.Buffered) == 0 {
			f, err := c.Read()
			if err != nil {
				return order{}, nil, err
			}
			c.Buffered = append(c.Buffered, f)
		}
		f := c.Next(t)
		ack := func() error { return c.Do("ACK", "", "id", f.Headers["ack"]) }
		return order{f.Body, f.Headers["color"]}, locked(&mu, ack), nil
	}
}

func mqttOrders(t *testing.T, n *harness.Node, queue string) nextOrder {
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: queue, ReceiveMax: orderBatch, NoKeepAlive: true})
	c.Subscribe(t, "$queue/"+queue, 1)
	var mu sync.Mutex
	return func() (order, func() error, error) {
		if len(c.Buffered) == 0 {
			p, err := c.Await(packets.PUBLISH)
			if err != nil {
				return order{}, nil, err
			}
			c.Buffered = append(c.Buffered, p.Content.(*packets.Publish))
		}
		m := c.NextUnacked(t)
		o := order{body: string(m.Payload)}
		for _, p := range m.Properties.User {
			if p.Key == "color" {
				o.color = p.Value
			}
		}
		return o, locked(&mu, func() error { return c.Write(harness.MQTTAck(packets.PUBACK, m.PacketID)) }), nil
	}
}

func openWireOrders(t *testing.T, n *harness.Node, queue string) nextOrder {
	c, err := openwiretest.Connect(dialTCP(t, n.OpenWire), openwire.ConnectionInfo{ClientID: queue})
	must(t, err)
	_, err = c.Subscribe(openwire.ConsumerInfo{Destination: openwiretest.Queue(queue), PrefetchSize: orderBatch})
	must(t, err)
	var mu sync.Mutex
	return func() (order, func() error, error) {
		d, err := c.Receive(clusterTimeout)
		if d == nil {
			return order{}, nil, errors.Join(errors.New("no message"), err)
		}
		body, bodyErr := openwire.DecodeText(d.Message.Content)
		properties, err := openwire.DecodeMap(d.Message.Properties)
		color, _ := properties.Get("color").(string)
		ack := func() error { return c.Request(openwiretest.NewAck(d, openwire.AckIndividual)) }
		return order{string(body), color}, locked(&mu, ack), errors.Join(bodyErr, err)
	}
}

func amqpOrders(t *testing.T, n *harness.Node, queue string) nextOrder {
	c, err := amqptest.Connect(dialTCP(t, n.AMQP), amqptest.Options{Open: amqpwire.Open{ContainerID: queue}})
	must(t, err)
	link, err := c.Attach(amqptest.Receiver(queue))
	must(t, err)
	var mu sync.Mutex
	return func() (order, func() error, error) {
		if err := c.Flow(link.Handle, 1, false); err != nil {
			return order{}, nil, err
		}
		d, err := c.Receive(link.Handle, clusterTimeout)
		if d == nil {
			return order{}, nil, errors.Join(errors.New("no message"), err)
		}
		color := d.Section(amqpwire.TypeApplicationProperties).Lookup("color")
		ack := func() error { return c.Settle(d, amqpwire.State{Outcome: amqpwire.TypeAccepted}) }
		return order{d.Body(), string(color.Content())}, locked(&mu, ack), nil
	}
}
