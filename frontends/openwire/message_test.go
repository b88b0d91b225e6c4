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
