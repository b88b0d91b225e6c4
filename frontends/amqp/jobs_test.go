package amqp_test

import (
	"testing"

	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

func TestDelayedMessagesAreBrowsedAndRemoved(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.serve(f.newEngine())
	c := f.connect()
	link := c.attach(amqptest.Sender("q"))
	const hour = "3600000"
	annotation := amqptest.Described(wire.TypeMessageAnnotations, wire.Map(wire.Symbol("x-opt-delivery-delay"), amqptest.String(hour)))
	c.sendOn(link, nil, amqptest.Text("a", annotation, properties(fieldID, amqptest.String("ID:a"))))
	c.sendOn(link, nil, amqptest.Text("b", annotation, properties(fieldID, amqptest.String("b"))))
	c.sendOn(link, nil, amqptest.Text("c", annotation, properties(fieldID, amqptest.String("c"))))
	c.sendOn(link, nil, amqptest.Text("no ID", property("AMQ_SCHEDULED_DELAY", amqptest.String(hour))))

	management := c.attach(amqptest.Sender("topic://ActiveMQ.Scheduler.Management"))
	const action = "AMQ_SCHEDULER_ACTION"
	c.sendOn(management, nil, amqptest.Text("", properties(fieldReplyTo, amqptest.String("replies")), property(action, amqptest.String("BROWSE"))))
	replies := c.expect(c.consume("replies", 4), "a", "b", "c", "no ID")
	generated := string(replies[3].Section(wire.TypeApplicationProperties).Lookup("scheduledJobId").Content())

	for i, id := range []string{"ID:a", "b", "ID:AMQP_NO_PREFIX:c", generated} { // the third is Qpid JMS's form
		request := wire.Map(amqptest.String(action), amqptest.String("REMOVE"), amqptest.String("scheduledJobId"), amqptest.String(id))
		c.sendOn(management, nil, amqptest.Text("", amqptest.Described(wire.TypeApplicationProperties, request)))
		f.wantMessages("q", int64(3-i), 0)
	}
}
