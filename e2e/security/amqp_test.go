package security

import (
	"net"
	"os"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

type amqpClient struct {
	*amqptest.Client
	senders  map[string]uint32 // by address; a link stays open, so that it outlives a change of permissions
	receiver uint32            // the latest
}

func loginAMQP(_ *testing.T, conn net.Conn, user, password string) (client, error) {
	var o amqptest.Options
	if user != "" {
		o.SASL = amqptest.Plain(user, password)
	}
	c, err := amqptest.Connect(conn, o)
	return &amqpClient{Client: c, senders: map[string]uint32{}}, err
}

func amqpTopic(topic string) string {
	return "topic://" + strings.NewReplacer("/", ".", "#", ">").Replace(topic)
}

func (c *amqpClient) create(queue string) error { return c.send(queue) }

func (c *amqpClient) send(queue string) error { return c.sendTo(queue, messageBody) }

func (c *amqpClient) publish(topic, body string, _ bool) error {
	return c.sendTo(amqpTopic(topic), body)
}

func (c *amqpClient) sendTo(address, body string) error {
	if c.senders[address] == 0 {
		link, err := c.Attach(amqptest.Sender(address))
		if err != nil {
			return err
		}
		c.senders[address] = link.Handle
	}
	_, err := c.Send(c.senders[address], nil, amqptest.Text(body))
	return err
}

func (c *amqpClient) consume(address string) error {
	link, err := c.Attach(amqptest.Receiver(address))
	if err != nil {
		return err
	}
	c.receiver = link.Handle
	return c.Flow(c.receiver, 1000, false)
}

func (c *amqpClient) subscribe(topic string) error { return c.consume(amqpTopic(topic)) }

func (c *amqpClient) next() error {
	d, err := c.Receive(c.receiver, timeout)
	if d == nil && err == nil {
		return os.ErrDeadlineExceeded
	}
	return err
}

func amqpDriver() driver {
	return driver{
		name: "amqp", login: loginAMQP, has: topics | queueCreation,
		badLogin: wire.UnauthorizedAccess, denied: wire.UnauthorizedAccess, revoked: wire.UnauthorizedAccess,
		overQuota: wire.ResourceLimitExceeded, throttled: wire.ResourceLimitExceeded,
	}
}
