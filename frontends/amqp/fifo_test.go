package amqp_test

import (
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

// startWithGroup starts a broker whose queue q.fifo holds A, B and C in one group.
func startWithGroup(t *testing.T) *fixture {
	f := start(t)
	f.declare("q.fifo", func(c *settings.QueueConfig) { *c = settings.DefaultQueueConfig(settings.KindFIFO) })
	for _, body := range []string{"A", "B", "C"} {
		_, err := f.core.Publish(t.Context(), "q.fifo", []core.Message{{Body: []byte(body), Group: "g", DedupID: body}}, nil)
		check(t, err)
	}
	return f
}

func TestFIFOGroupArrivesSinglyByDefault(t *testing.T) {
	c := startWithGroup(t).connect()
	link := c.consume("q.fifo", 1000)
	check(t, c.Settle(c.expect(link, "A")[0], wire.State{Outcome: wire.TypeModified, Failed: true}))
	for _, want := range []string{"A+", "B", "C"} {
		c.accept(nil, c.expect(link, want)...)
	}
}

func TestLazyReceiverGetsTheRestOfItsGroupAndReturnsIt(t *testing.T) {
	f := startWithGroup(t)
	c := f.connect()
	link := c.consume("q.fifo", 1000)
	held := c.expect(link, "A", "B", "C")
	check(t, c.Settle(held[0], wire.State{Outcome: wire.TypeModified, Failed: true}))
	c.accept(nil, held[1:]...)
	c.expect(link, "A+", "B+", "C+")
	check(t, c.Detach(link, true))
	f.wantFailures("q.fifo", 1, 0, 0)
}

func TestTransactionTakesAGroupMessageByMessage(t *testing.T) {
	f := startWithGroup(t)
	c := f.connect()
	coordinator := c.attach(amqptest.Coordinator())
	tx := c.declare(coordinator)
	link := c.consume("q.fifo", 1000)
	for _, want := range []string{"A", "B", "C"} {
		c.accept(tx, c.expect(link, want)...)
	}
	check(t, c.Discharge(coordinator, tx, false))
	f.wantMessages("q.fifo", 0, 0)
}
