package openwire_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func limitBuffersToTwo(c *configs.Config) {
	limit := configs.Queue{MaxMessages: new(int64(2))}
	c.Policies = []configs.Policy{{Match: ">", ApplyTo: []string{"non-durable", "temporary"}, Queue: limit}}
}

// fullDestination returns a topic or a temporary queue for which two messages wait.
func fullDestination(c client, temporary bool) wire.Destination {
	to := wire.Destination{Kind: wire.Topic, Name: "t"}
	if temporary {
		to = wire.Destination{Kind: wire.TempQueue, Name: string(c.Producer.ConnectionID) + ":1"}
		c.do(&wire.DestinationInfo{ConnectionID: c.Producer.ConnectionID, Destination: to})
	} else {
		c.consume(to, 0)
	}
	c.send(to, "a", "b")
	return to
}

func TestOverflowDisconnectsTheReceiverButNoSender(t *testing.T) {
	for name, temporary := range map[string]bool{"topic": false, "temporary queue": true} {
		t.Run(name, func(t *testing.T) {
			f := start(t, limitBuffersToTwo)
			receiver, sender := f.connect(), f.connect()
			to := fullDestination(receiver, temporary)

			if err := receiver.Request(receiver.Text(to, "own")); err == nil {
				t.Error("the receiver's own send to its full queue was confirmed")
			}
			receiver.do(&wire.FlushCommand{})

			sender.send(to, "c")
			_, err := receiver.Receive(openwiretest.Timeout)
			if err == nil || !strings.Contains(err.Error(), "faster than the client consumed them") {
				t.Errorf("the receiver got %v, want the reason for its disconnection", err)
			}
			sender.do(&wire.FlushCommand{})
		})
	}
}
