package openwire_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestTopicPoisonIsDeadLettered(t *testing.T) {
	f, topic := start(t), openwiretest.Topic("t")
	c := f.connect()
	c.consume(topic, 10)
	c.send(topic, "good", "bad", "worse")
	got := c.expect("good", "bad", "worse")
	c.do(openwiretest.NewAck(got[0], wire.AckStandard))
	c.do(rangeAck(wire.AckDelivered, wire.TransactionID{}, got[1:]...))
	c.do(c.tx(1, wire.TxBegin))
	c.do(rangeAck(wire.AckStandard, c.txID(1), got[1:]...))
	c.do(c.tx(1, wire.TxRollback))
	c.do(rangeAck(wire.AckPoison, wire.TransactionID{}, got[1:]...))
	c.consume(openwiretest.Queue("ActiveMQ.DLQ"), 10)
	c.expect("bad", "worse")
	c.expectNothing()
}

func TestLazyTopicConsumerKeepsReceiving(t *testing.T) {
	f := start(t, func(c *configs.Config) {
		c.AckTimeout = time.Millisecond
		c.Policies = []configs.Policy{{Match: "t", Queue: configs.Queue{MaxSize: new(int64(16 << 10))}}}
	})
	c, topic, text := f.connect(), openwiretest.Topic("t"), strings.Repeat("x", 1000)
	c.consume(topic, 1000)
	var last *wire.MessageDispatch
	for range 100 {
		c.send(topic, text)
		last = c.expect(text)[0]
	}
	c.do(openwiretest.NewAck(last, wire.AckPoison))
	f.wantMessages("ActiveMQ.DLQ", 1, 0)
}

func TestPendingMessageLimitDropsTheOldest(t *testing.T) {
	f := start(t, func(c *configs.Config) { // the consumer's lower limit wins
		c.Policies = []configs.Policy{{Match: "t", Queue: configs.Queue{MaxMessages: new(int64(50)), Overflow: "close"}}}
	})
	topic := openwiretest.Topic("t")
	c := f.connect()
	c.subscribe(wire.ConsumerInfo{Destination: topic, PrefetchSize: 1, MaximumPendingMessageLimit: 2})
	c.send(topic, "1")
	d := c.expect("1")[0]
	c.send(topic, "2", "3", "4", "5")
	c.do(openwiretest.NewAck(d, wire.AckStandard))
	c.do(openwiretest.NewAck(c.expect("4")[0], wire.AckStandard))
	c.expect("5")
}

func TestRetainProperty(t *testing.T) {
	f, topic := start(t), openwiretest.Topic("t")
	c := f.connect()
	retained := func(to wire.Destination, value any) *wire.Message {
		m := c.Text(to, "retained")
		m.Properties, _ = wire.AppendMap(nil, wire.Map{{Name: "ActiveMQ.Retain", Value: value}})
		return m
	}
	c.do(retained(topic, true))
	c.send(topic, "not retained")
	c.consume(topic, 10)
	c.expect("retained")
	if c.Request(retained(openwiretest.Queue("q"), true)) == nil || c.Request(retained(topic, "maybe")) == nil {
		t.Error("the broker accepted an ActiveMQ.Retain property that cannot take effect")
	}
}

func TestQueuePrefetchLowersTheClientsDefault(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Prefetch = 2
	if _, _, err := f.core.Declare(context.Background(), "q", cfg); err != nil {
		t.Fatal(err)
	}
	c := f.connect()
	c.send(q, "1", "2", "3")
	id := c.consume(q, 1000)
	got := c.expect("1", "2")
	if err := c.Write(&wire.ConsumerControl{ConsumerID: id, Prefetch: 1000}); err != nil {
		t.Fatal(err)
	}
	cmd, err := c.Read(time.Now().Add(openwiretest.Timeout))
	if control, ok := cmd.(*wire.ConsumerControl); !ok || control.Prefetch != 2 || control.ConsumerID != id {
		t.Fatalf("received %+v, %v; want a ConsumerControl with prefetch 2", cmd, err)
	}
	c.expectNothing()
	c.do(openwiretest.NewAck(got[0], wire.AckStandard))
	c.expect("3")
}

func TestClientsOwnPrefetchOverridesTheQueues(t *testing.T) {
	f := start(t)
	for queue, prefetch := range map[string]int32{"own": 50, "default-of-durable-subscribers": 100} {
		q := f.declareQueue(queue, settings.QueueConfig{Prefetch: 1})
		c := f.connect()
		c.send(q, "1", "2", "3")
		c.consume(q, prefetch)
		c.expect("1", "2", "3")
	}
}
