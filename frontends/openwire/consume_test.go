package openwire_test

import (
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestAcknowledgementsControlPrefetch(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "1", "2", "3", "4", "5")
	c.consume(q, 2)
	got := c.expect("1", "2")
	c.expectNothing()
	c.do(rangeAck(wire.AckDelivered, wire.TransactionID{}, got...))
	got = append(got, c.expect("3", "4")...)
	f.wantMessages("q", 5, 4)
	c.do(openwiretest.NewAck(got[1], wire.AckIndividual))
	c.expectNothing() // the delivered acknowledgement has already returned this message's credit
	f.wantMessages("q", 4, 3)
	c.do(rangeAck(wire.AckStandard, wire.TransactionID{}, got[0], got[2]))
	c.expect("5")
	f.wantMessages("q", 2, 2)
	c.do(openwiretest.NewAck(got[0], wire.AckStandard)) // a repeated acknowledgement is ignored
	f.wantMessages("q", 2, 2)
}

func TestRangeNeverDeletesMessagesThatTheClientSkipped(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "1", "2", "3")
	id := c.consume(q, 10)
	got := c.expect("1", "2", "3")
	c.do(rangeAck(wire.AckStandard, wire.TransactionID{}, got[0], got[2]))
	c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	c.consume(q, 10)
	c.expect("1", "2")
	c.expectNothing()
}

func TestRangeFromAnEarlierConnectionNeverDeletesUnseenMessages(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	other, old := f.connect(), f.connect()
	other.send(q, "unseen", "1", "2")
	held := other.consume(q, 0)
	other.do(&wire.MessagePull{ConsumerID: held})
	other.expect("unseen")
	id := old.consume(q, 10)
	before := old.expect("1", "2")
	old.do(openwiretest.NewAck(before[0], wire.AckIndividual))
	old.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	other.do(&wire.RemoveInfo{ObjectID: held, LastDeliveredSequenceID: -2})

	c := f.connect()
	ack := rangeAck(wire.AckStandard, wire.TransactionID{}, before...)
	ack.ConsumerID = c.consume(q, 10)
	c.expect("unseen", "2")
	c.do(ack)
	f.wantMessages("q", 1, 1)
}

func TestPoisonAndExpiredAcknowledgements(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "poison", "expired")
	c.consume(q, 10)
	got := c.expect("poison", "expired")
	c.do(openwiretest.NewAck(got[0], wire.AckPoison))
	c.do(openwiretest.NewAck(got[1], wire.AckExpired))
	f.wantMessages("q", 0, 0)
	f.wantMessages("ActiveMQ.DLQ", 1, 0)
	c.consume(openwiretest.Queue("ActiveMQ.DLQ"), 10)
	if m := c.expect("poison")[0].Message; m.OriginalDestination != q {
		t.Errorf("the original destination is %v, want %v", m.OriginalDestination, q)
	}
}

func TestClosingAConsumerCountsOnlySeenMessages(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "seen", "prefetched")
	id := c.consume(q, 10)
	seen := c.expect("seen", "prefetched")[0].Message.MessageID.BrokerSequenceID
	c.do(&wire.RemoveInfo{ObjectID: wire.SessionID{ConnectionID: id.ConnectionID, Value: id.SessionID}, LastDeliveredSequenceID: seen})
	c.consume(q, 10)
	if got := c.expect("seen", "prefetched"); got[0].RedeliveryCounter != 1 || got[1].RedeliveryCounter != 0 {
		t.Errorf("the redelivery counters are %d and %d, want 1 and 0", got[0].RedeliveryCounter, got[1].RedeliveryCounter)
	}
}

func TestPrefetchZeroDeliversOnlyOnRequest(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	id := c.consume(q, 0)
	for _, timeout := range []int64{-1, 5, -1} {
		c.do(&wire.MessagePull{ConsumerID: id, Timeout: timeout})
		c.expect("")
	}
	c.do(&wire.MessagePull{ConsumerID: id})
	c.send(q, "1", "2", "3")
	c.expect("1")
	c.expectNothing()
	c.do(&wire.MessagePull{ConsumerID: id, Timeout: time.Minute.Milliseconds()})
	c.expect("2")
	c.do(&wire.ConsumerControl{ConsumerID: id, Prefetch: 10})
	c.expect("3")
}

func TestBrowserEndsWithoutConsuming(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "1", "2")
	c.subscribe(wire.ConsumerInfo{Destination: q, PrefetchSize: 1, Browser: true})
	c.do(openwiretest.NewAck(c.expect("1")[0], wire.AckStandard))
	c.do(openwiretest.NewAck(c.expect("2")[0], wire.AckStandard))
	c.expect("")
	f.wantMessages("q", 2, 0)
}

func TestExclusiveConsumerHandsOverInOrder(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	first, second := f.connect(), f.connect()
	first.subscribe(wire.ConsumerInfo{Destination: q, PrefetchSize: 1, Exclusive: true})
	second.consume(q, 10)
	second.send(q, "1", "2")
	first.expect("1")
	second.expectNothing()
	_ = first.Close()
	second.expect("1", "2")
}

func TestTopicSubscriptions(t *testing.T) {
	f, topic := start(t), openwiretest.Topic("prices.eur")
	sender, wildcard, durable := f.connect(), f.connect(), f.connectAs(wire.ConnectionInfo{ClientID: "app"})
	wildcard.subscribe(wire.ConsumerInfo{Destination: openwiretest.Topic("prices.>"), PrefetchSize: 1, Selector: "JMSPriority = 4"})
	info := wire.ConsumerInfo{Destination: topic, PrefetchSize: 10, SubscriptionName: "all"}
	durable.do(&wire.RemoveInfo{ObjectID: durable.subscribe(info)})
	urgent := sender.Text(topic, "urgent")
	urgent.Priority = 9
	sender.do(urgent)
	sender.send(topic, "1", "2")
	d := wildcard.expect("1")[0]
	if d.Message.Destination != topic {
		t.Errorf("the message's destination is %v, want %v", d.Message.Destination, topic)
	}
	wildcard.do(openwiretest.NewAck(d, wire.AckDelivered))
	wildcard.expect("2")
	id := durable.subscribe(info)
	durable.expect("urgent", "1", "2")
	remove := &wire.RemoveSubscriptionInfo{SubscriptionName: "all"}
	wantException(t, durable.Request(remove), "javax.jms.JMSException")
	durable.do(&wire.RemoveInfo{ObjectID: id})
	durable.do(remove)
	wantException(t, durable.Request(remove), "javax.jms.InvalidDestinationException")
}

func TestSilentConsumerIsDisconnected(t *testing.T) {
	f, q := start(t, func(c *configs.Config) { c.AckTimeout = time.Millisecond }), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "1")
	c.consume(q, 1)
	c.expect("1")
	_, err := c.Receive(openwiretest.Timeout)
	wantException(t, err, "javax.jms.JMSException")
	other := f.connect()
	other.consume(q, 1)
	other.expect("1")
}
