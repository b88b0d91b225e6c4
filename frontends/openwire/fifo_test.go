package openwire_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

var fifoQueue = wire.Destination{Kind: wire.Queue, Name: "q.fifo"}

func retryEverything(c *configs.Config) {
	retries := configs.Queue{Redelivery: configs.Redelivery{Delay: new(time.Millisecond)}}
	c.Policies = []configs.Policy{{Match: ">", Queue: retries}}
}

func (c client) sendGroup(texts ...string) {
	for _, text := range texts {
		m := c.Text(fifoQueue, text)
		m.GroupID = "g"
		c.do(m)
	}
}

func TestTransactionTakesALargeBatchFromOneFIFOGroup(t *testing.T) {
	f := start(t)
	c := f.connect()
	var texts []string
	for i := range 100 {
		texts = append(texts, strconv.Itoa(i))
	}
	c.sendGroup(texts[:80]...)
	c.consume(fifoQueue, 1000)
	c.sendGroup(texts[80:]...)
	c.do(c.tx(1, wire.TxBegin))
	c.do(rangeAck(wire.AckStandard, c.txID(1), c.expect(texts...)...))
	c.do(c.tx(1, wire.TxCommitOnePhase))
	f.wantMessages("q.fifo", 0, 0)
}

func TestRetryingFIFOQueueDeliversSinglyByDefault(t *testing.T) {
	c := start(t, retryEverything).connect()
	c.sendGroup("A", "B", "C")
	c.consume(fifoQueue, 1000)
	c.do(openwiretest.NewAck(c.expect("A")[0], wire.AckPoison))
	for _, text := range []string{"A", "B", "C"} {
		c.do(openwiretest.NewAck(c.expect(text)[0], wire.AckStandard))
	}
}

func TestPoisonReturnsThePrefetchedRestOfAGroup(t *testing.T) {
	f := start(t, retryEverything)
	c := f.connect()
	c.sendGroup("A", "B", "C")
	c.consume(fifoQueue, 10)
	held := c.expect("A", "B", "C")
	c.do(openwiretest.NewAck(held[0], wire.AckPoison))
	c.expect("A", "B", "C")
	c.do(openwiretest.NewAck(held[1], wire.AckStandard))
	f.wantMessages("q.fifo", 3, 3)

	c.do(c.tx(1, wire.TxBegin))
	c.do(rangeAck(wire.AckStandard, c.txID(1), held[2]))
	if err := c.Request(c.tx(1, wire.TxCommitOnePhase)); err == nil {
		t.Fatal("a transaction consumed C before A")
	}
	next := f.connect()
	next.consume(fifoQueue, 10)
	next.expect("A", "B", "C")
}

func TestOpenTransactionGetsMoreOfItsGroupWithinASecond(t *testing.T) {
	c := start(t, retryEverything).connect()
	c.sendGroup("A", "B")
	c.consume(fifoQueue, 1000)
	c.expect("A")
	c.do(c.tx(1, wire.TxBegin))
	if d, err := c.Receive(time.Second); d == nil {
		t.Fatalf("the second message of the batch did not arrive: %v", err)
	}
}
