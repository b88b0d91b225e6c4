package openwire_test

import (
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestPoisonMessagesCanSkipRetries(t *testing.T) {
	f := start(t, func(c *configs.Config) { c.PoisonMessages = "dead-letter" })
	q := f.declareQueue("q", settings.QueueConfig{Redelivery: settings.Redelivery{MaxReceives: 5, DeadLetterQueue: "dead"}})
	crashed, c := f.connect(), f.connect()
	crashed.consume(q, 1)
	c.send(q, "m")
	crashed.expect("m")
	_ = crashed.Close()

	c.consume(q, 1)
	d := c.expect("m")[0]
	if delay := redeliveryDelay(d); delay != nil {
		t.Errorf("the redelivery has the delay %v, which would turn off the client's own limit", delay)
	}
	c.do(openwiretest.NewAck(d, wire.AckPoison))
	dead := f.connect()
	dead.consume(openwiretest.Queue("dead"), 1)
	dead.expect("m")
}
