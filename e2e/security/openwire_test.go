package security

import (
	"net"
	"os"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

type openWireClient struct{ *openwiretest.Client }

func loginOpenWire(_ *testing.T, conn net.Conn, user, password string) (client, error) {
	c, err := openwiretest.Connect(conn, wire.ConnectionInfo{UserName: user, Password: password})
	return openWireClient{c}, err
}

func openWireTopic(topic string) wire.Destination {
	return openwiretest.Topic(strings.NewReplacer("/", ".", "#", ">").Replace(topic))
}

func (c openWireClient) create(queue string) error { return c.send(queue) }

func (c openWireClient) send(queue string) error {
	return c.Send(openwiretest.Queue(queue), messageBody)
}

func (c openWireClient) consume(queue string) error { return c.listen(openwiretest.Queue(queue)) }

func (c openWireClient) subscribe(topic string) error { return c.listen(openWireTopic(topic)) }

func (c openWireClient) listen(from wire.Destination) error {
	_, err := c.Subscribe(wire.ConsumerInfo{Destination: from, PrefetchSize: 1000})
	return err
}

func (c openWireClient) publish(topic, body string, _ bool) error {
	return c.Send(openWireTopic(topic), body)
}

func (c openWireClient) next() error {
	d, err := c.Receive(timeout)
	if d == nil && err == nil {
		return os.ErrDeadlineExceeded
	}
	return err
}
