package amqp_test

import (
	"net"
	"testing"

	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestSendReceiveSettle(t *testing.T) {
	check := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	p := amqp.New()
	p.Config().(*amqp.Config).Listen = ":0"
	plugintest.Init(t, p)
	addresses, _ := frontendtest.Serve(t, p, frontendtest.NewEngine(t, frontendtest.WithPlugins(p)))
	socket, err := net.Dial("tcp", addresses["amqp"])
	check(err)
	defer socket.Close()
	c, err := amqptest.Connect(socket, amqptest.Options{SASL: amqptest.Plain("ann", "secret")})
	check(err)
	sender, err := c.Attach(amqptest.Sender("q"))
	check(err)
	_, err = c.Send(sender.Handle, nil, amqptest.Text("hello"))
	check(err)
	receiver, err := c.Attach(amqptest.Receiver("q"))
	check(err)
	check(c.Flow(receiver.Handle, 1, false))
	d, err := c.Receive(receiver.Handle, amqptest.Timeout)
	if d == nil || d.Body() != "hello" {
		t.Fatalf("received %+v, %v", d, err)
	}
	check(c.Settle(d, wire.State{Outcome: wire.TypeAccepted}))
}
