package openwire_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func (f *fixture) declareQueue(queue string, config settings.QueueConfig) wire.Destination {
	f.t.Helper()
	if _, _, err := f.core.Declare(f.t.Context(), queue, config); err != nil {
		f.t.Fatal(err)
	}
	return openwiretest.Queue(queue)
}

// redeliveryDelay returns the property of that name, or nil.
func redeliveryDelay(d *wire.MessageDispatch) any {
	properties, _ := wire.DecodeMap(d.Message.Properties)
	return properties.Get("redeliveryDelay")
}

func TestPoisonFollowsRedeliverySettingsOnAnotherShard(t *testing.T) {
	f, _ := startOnShard(t)
	c := f.connect()
	for queue, test := range map[string]struct {
		policy settings.Redelivery
		delays []any // of each delivery
		dead   string
	}{
		"none":    {settings.Redelivery{}, []any{nil}, "ActiveMQ.DLQ"},
		"once":    {settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "once-dead"}, []any{nil}, "once-dead"},
		"limit":   {settings.Redelivery{MaxReceives: 2}, []any{nil, int64(0)}, "ActiveMQ.DLQ"},
		"endless": {settings.Redelivery{InitialDelay: time.Millisecond}, []any{nil, int64(1), int64(1)}, ""},
		"backoff": {
			settings.Redelivery{MaxReceives: 3, DeadLetterQueue: "dead", InitialDelay: 2 * time.Millisecond, Multiplier: 3},
			[]any{nil, int64(2), int64(6)},
			"dead",
		},
	} {
		q := f.declareQueue(queue, settings.QueueConfig{Redelivery: test.policy, Shards: settings.ShardSet{List: []int{2}}})
		c.consume(q, 10)
		c.send(q, queue)
		for i, want := range test.delays {
			d := c.expect(queue)[0]
			if got := redeliveryDelay(d); got != want || int(d.RedeliveryCounter) != i || d.Destination != q {
				t.Fatalf("%s: redelivery %d from %s has the delay %v, want redelivery %d with %v", queue, d.RedeliveryCounter, d.Destination, got, i, want)
			}
			c.do(openwiretest.NewAck(d, wire.AckPoison))
		}
		if test.dead == "" {
			c.do(openwiretest.NewAck(c.expect(queue)[0], wire.AckStandard))
			continue
		}
		f.wantMessages(queue, 0, 0)
		id := c.consume(openwiretest.Queue(test.dead), 10)
		c.do(openwiretest.NewAck(c.expect(queue)[0], wire.AckStandard))
		c.do(&wire.RemoveInfo{ObjectID: id})
	}
}

func TestRefusedDuplicateIsNotRetried(t *testing.T) {
	f := start(t)
	c, q := f.connect(), f.declareQueue("q", settings.QueueConfig{Redelivery: settings.Redelivery{InitialDelay: time.Hour}})
	c.send(q, "m")
	id := c.consume(q, 10)
	c.expect("m")
	c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	c.consume(q, 10)
	d := c.expect("m")[0]
	if got := redeliveryDelay(d); got != int64(0) {
		t.Errorf("a redelivery without a failure has the delay %v, want 0, so that the client does not refuse it", got)
	}
	ack := openwiretest.NewAck(d, wire.AckPoison)
	ack.PoisonCause = wire.Exception{Class: "java.lang.Throwable", Message: "Suppressing duplicate delivery on connection, consumer c"}
	c.do(ack)
	f.wantMessages("ActiveMQ.DLQ", 1, 0)
}

func TestPrefetchSettingOfZeroMakesDefaultConsumersPull(t *testing.T) {
	f := start(t)
	var config settings.QueueConfig
	config.SetExplicit("prefetch")
	c, q := f.connect(), f.declareQueue("q", config)
	id := c.consume(q, 1000)
	c.send(q, "a", "b", "c")
	listener := f.connect()
	listener.consume(q, 1) // a client that chooses its prefetch may never pull
	listener.expect("a")
	c.do(&wire.MessagePull{ConsumerID: id, Destination: q})
	c.expect("b")
	f.wantMessages("q", 3, 2)
}

func TestLostConnectionsRaiseOnlyTheOldestDeliveryCount(t *testing.T) {
	f, _ := startOnShard(t)
	q := f.declareQueue("q", settings.QueueConfig{Shards: settings.ShardSet{List: []int{2}}})
	f.connect().send(q, "a", "b")
	expectCounts := func(c client, want [2]int32) {
		t.Helper()
		all := c.expect("a", "b")
		if got := [2]int32{all[0].RedeliveryCounter, all[1].RedeliveryCounter}; got != want {
			t.Fatalf("the redelivery counters are %v, want %v", got, want)
		}
	}
	for lost := range int32(8) {
		c := f.connect()
		c.consume(q, 10)
		expectCounts(c, [2]int32{lost, min(lost, 1)})
		c.Close()
	}

	// Closing a consumer still counts for every message that the application has seen.
	c := f.connect()
	for closed := range int32(3) {
		id := c.consume(q, 10)
		expectCounts(c, [2]int32{8 + closed, 1 + closed})
		c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	}
	f.wantMessages("q", 2, 0)

	c.subscribe(wire.ConsumerInfo{Destination: q, PrefetchSize: 10, Browser: true, Selector: "JMSXDeliveryCount = 5"})
	c.expect("b")
}

// TestOrderlyCloseCountsOnlySeenMessages closes a connection whose second consumer has seen the latest message.
func TestOrderlyCloseCountsOnlySeenMessages(t *testing.T) {
	f := start(t)
	type dispatches = []*wire.MessageDispatch
	none := wire.TransactionID{}
	inTx := func(end wire.TransactionOperation, i int) func(client, dispatches) {
		return func(c client, got dispatches) {
			c.do(c.tx(1, wire.TxBegin))
			c.do(rangeAck(wire.AckStandard, c.txID(1), got[i]))
			c.do(c.tx(1, end))
		}
	}
	ack := func(kind wire.AckType, i int) func(client, dispatches) {
		return func(c client, got dispatches) { c.do(rangeAck(kind, none, got[i])) }
	}
	for name, test := range map[string]struct {
		durable bool
		work    func(client, dispatches) // on the messages a, b and c, of which c has a higher priority
		want    string                   // the remaining messages and their redelivery counters
		later   string                   // the same after idle consumers have closed, if it differs
	}{
		"idle":               {work: func(client, dispatches) {}, want: "a0 b0 c0"},
		"acknowledged":       {work: ack(wire.AckStandard, 0), want: "b0 c0"},
		"committed":          {work: inTx(wire.TxCommitOnePhase, 0), want: "b0 c0"},
		"rolled-back":        {work: inTx(wire.TxRollback, 0), want: "a1 b0 c0"},
		"delivered":          {work: ack(wire.AckDelivered, 1), want: "a1 b1 c0"},
		"recovered":          {work: ack(wire.AckRedelivered, 0), want: "a1 b0 c0"},
		"individual":         {work: ack(wire.AckIndividual, 1), want: "a1 c0"},
		"refused-on-arrival": {work: ack(wire.AckPoison, 1), want: "a0 c0"},
		"overtaken":          {work: inTx(wire.TxCommitOnePhase, 2), want: "a0 b0"},
		"overtaken-rollback": {work: inTx(wire.TxRollback, 2), want: "a0 b0 c1"},
		"durable-committed":  {durable: true, work: inTx(wire.TxCommitOnePhase, 0), want: "b0 c0", later: "b1 c1"},
		"durable-idle":       {durable: true, work: func(client, dispatches) {}, want: "a1 b1 c1"},
	} {
		t.Run(name, func(t *testing.T) {
			info := wire.ConsumerInfo{Destination: openwiretest.Queue(name), PrefetchSize: 10}
			if test.durable {
				info.Destination.Kind, info.SubscriptionName = wire.Topic, name
			}
			connect := func() client {
				c := client{f.connectAs(wire.ConnectionInfo{ClientID: name}).Client, t}
				c.subscribe(info)
				return c
			}
			closeAfterOtherMessage := func(c client) {
				other := openwiretest.Queue(name + ".other")
				c.consume(other, 10)
				c.send(other, "other")
				d := c.expect("other")[0]
				c.do(openwiretest.NewAck(d, wire.AckStandard))
				c.do(&wire.RemoveInfo{ObjectID: c.Producer.ConnectionID, LastDeliveredSequenceID: d.Message.MessageID.BrokerSequenceID})
			}
			c := connect()
			for i, text := range []string{"a", "b", "c"} {
				m := c.Text(info.Destination, text)
				m.Priority = []int8{4, 4, 9}[i]
				c.do(m)
			}
			test.work(c, c.expect("a", "b", "c"))
			closeAfterOtherMessage(c)

			for restart := range 3 { // these consumers see nothing
				c = connect()
				var got []string
				for range strings.Fields(test.want) {
					d := c.next()
					text, _ := wire.DecodeText(d.Message.Content)
					got = append(got, fmt.Sprintf("%s%d", text, d.RedeliveryCounter))
				}
				if strings.Join(got, " ") != test.want {
					t.Fatalf("after %d restarts, got %v, want %s", restart+1, got, test.want)
				}
				closeAfterOtherMessage(c)
				test.want = cmp.Or(test.later, test.want)
			}
		})
	}
}
