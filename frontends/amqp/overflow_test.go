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
	var err error
	for i := 0; i < overflowCount && err == nil; i++ {
		_, err = c.Send(out, nil, largeMessage())
	}
	wantCondition(t, err, wire.ResourceLimitExceeded)
	check(t, c.Flow(link, 1, false))
	c.next(link)
}
