package amqp_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

// overflowCount messages of 4 MiB exceed every default limit of a memory queue.
const overflowCount = 40

func largeMessage() []byte { return amqptest.Text(strings.Repeat("x", 4<<20)) }

func TestOverflowClosesOnlyReceiversThatSettle(t *testing.T) {
	f := start(t)
	settling, presettled, sender := f.connect(), f.connect(), f.connect()
	settling.attach(amqptest.Receiver("topic://t"))
	a := amqptest.Receiver("topic://t")
	a.SenderMode = wire.Some(wire.ModeSettled)
	link := presettled.attach(a)

	out := sender.attach(amqptest.Sender("topic://t"))
	for range overflowCount {
		sender.sendOn(out, nil, largeMessage())
	}
	settling.wantClose(wire.ResourceLimitExceeded)
	check(t, presettled.Flow(link, 1, false))
	presettled.next(link)
}

func TestSenderThatOverflowsItselfIsRefused(t *testing.T) {
	c := start(t).connect()
	link := c.attach(amqptest.Receiver("topic://t"))
	out := c.attach(amqptest.Sender("topic://t"))
	var state wire.State
	for i := 0; i < overflowCount && state.Outcome != wire.TypeRejected; i++ {
		var err error
		state, err = c.Send(out, nil, largeMessage())
		check(t, err)
	}
	if state.Error.Condition != wire.ResourceLimitExceeded {
		t.Fatalf("the last send ended with %+v, want a refusal", state)
	}
	check(t, c.Flow(link, 1, false))
	c.next(link)
}
