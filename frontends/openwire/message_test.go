package openwire_test

import (
	"context"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestQueueSizeLimitCoversBodyAndProperties(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	config := settings.DefaultQueueConfig(settings.KindStandard)
	config.MaxMessageBytes = 1024
	if _, _, err := f.core.Declare(context.Background(), "q", config); err != nil {
		t.Fatal(err)
	}
	c := f.connect()
	for _, size := range []int{900, 1100} {
		text := strings.Repeat("x", size)
		messages := []*wire.Message{c.Text(q, text)}
		for _, value := range []any{text, []any{text}, wire.Map{{Name: "k", Value: text}}} {
			m := c.Text(q, "body")
			m.Properties, _ = wire.AppendMap(nil, wire.Map{{Name: "p", Value: value}})
			messages = append(messages, m)
		}
		for i, m := range messages {
			if err := c.Request(m); (err != nil) != (size > 1024) {
				t.Errorf("message %d with %d bytes: got error %v", i, size, err)
			}
		}
	}
	f.wantMessages("q", 4, 0)
}

func TestDeadLetteredCopiesAreNotDuplicates(t *testing.T) {
	f, topic, dlq := start(t), openwiretest.Topic("t"), openwiretest.Queue("ActiveMQ.DLQ")
	c := f.connectAs(wire.ConnectionInfo{ClientID: "app"})
	for _, name := range []string{"a", "b"} {
		c.subscribe(wire.ConsumerInfo{Destination: topic, PrefetchSize: 10, SubscriptionName: name})
	}
	sent := c.Text(topic, "poison")
	c.do(sent)
	for _, d := range c.expect("poison", "poison") {
		c.do(openwiretest.NewAck(d, wire.AckPoison))
	}
	audited := func(d *wire.MessageDispatch) wire.MessageID { // the fields by which Java clients detect duplicates
		return wire.MessageID{ProducerID: d.Message.MessageID.ProducerID, ProducerSequenceID: d.Message.MessageID.ProducerSequenceID}
	}
	id := c.consume(dlq, 10)
	first := c.expect("poison", "poison")
	if audited(first[0]) == audited(first[1]) {
		t.Errorf("both copies have the ID %v", audited(first[0]))
	}
	c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	c.consume(dlq, 10)
	for i, d := range c.expect("poison", "poison") {
		if audited(d) != audited(first[i]) {
			t.Errorf("a redelivery changed the ID from %v to %v", audited(first[i]), audited(d))
		}
		if got, want := d.Message.MessageID.String(), sent.MessageID.String(); got != want {
			t.Errorf("the JMSMessageID is %s, want %s", got, want)
		}
		c.do(openwiretest.NewAck(d, wire.AckIndividual))
	}
	f.wantMessages("ActiveMQ.DLQ", 0, 0)
}

func TestDeadLetterNamesItsQueue(t *testing.T) {
	c := start(t).connect()
	temp := wire.Destination{Kind: wire.TempQueue, Name: string(c.Producer.ConnectionID) + ":1"}
	c.do(&wire.DestinationInfo{Destination: temp})
	c.consume(openwiretest.Queue("ActiveMQ.DLQ"), 10)
	for from, to := range map[wire.Destination]wire.Destination{
		openwiretest.Queue("Consumer.A.VirtualTopic.v"): openwiretest.Topic("VirtualTopic.v"),
		openwiretest.Topic("t"):                         openwiretest.Topic("t"),
		temp:                                            temp,
	} {
		c.consume(from, 1)
		c.send(to, "poison")
		c.do(openwiretest.NewAck(c.expect("poison")[0], wire.AckPoison))
		if got := c.expect("poison")[0].Message.OriginalDestination; got != from {
			t.Errorf("the original destination is %v, want %v", got, from)
		}
	}
}

func TestGroupFirstForConsumer(t *testing.T) {
	c, q, topic := start(t).connectAs(wire.ConnectionInfo{ClientID: "app"}), openwiretest.Queue("q"), openwiretest.Topic("t")
	check := func(to wire.Destination, subscribe func(), want ...bool) {
		t.Helper()
		for _, sequence := range []int32{0, -1, 0, 0} {
			m := c.Text(to, "m")
			m.GroupID, m.GroupSequence = "g", sequence
			c.do(m)
		}
		subscribe()
		for i, d := range c.expect("m", "m", "m", "m") {
			if d.Message.GroupFirstForConsumer != want[i] {
				t.Errorf("message %d to %v: JMSXGroupFirstForConsumer is %v", i, to, !want[i])
			}
		}
	}
	check(q, func() { c.consume(q, 10) }, true, false, true, false)
	durable := wire.ConsumerInfo{Destination: topic, PrefetchSize: 10, SubscriptionName: "s"}
	c.do(&wire.RemoveInfo{ObjectID: c.subscribe(durable)})
	check(topic, func() { c.subscribe(durable) }, false, false, false, false)
}

func TestBrowserCountsOnlyEarlierDeliveries(t *testing.T) {
	c, q := start(t).connect(), openwiretest.Queue("q")
	c.send(q, "m")
	browse := func(want int32) {
		t.Helper()
		c.subscribe(wire.ConsumerInfo{Destination: q, PrefetchSize: 10, Browser: true})
		if got := c.expect("m", "")[0].RedeliveryCounter; got != want {
			t.Errorf("the browser sees the redelivery counter %d, want %d", got, want)
		}
	}
	for failures := range int32(3) {
		browse(failures)
		id := c.consume(q, 1)
		c.expect("m")
		browse(failures)
		c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	}
}
