package openwire_test

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/openwiretest"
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
