package openwire_test

import (
	"errors"
	"io"
	"testing"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestConformanceThroughAnotherShard(t *testing.T) {
	t.Parallel()
	suite := conformanceSuite()
	suite.Shards = routertest.EntryAndOwner
	suite.Run(t)
}

// startOnShard serves OpenWire on shard 1 of three.
func startOnShard(t *testing.T) (*fixture, *routertest.Cluster) {
	t.Parallel()
	p := conformanceSuite().New()
	plugintest.Init(t, p)
	shards := routertest.New(t, 3, frontendtest.WithPlugins(p))
	addresses, _ := frontendtest.Serve(t, p, shards.Shard(1).Engine)
	return &fixture{t: t, core: shards.Client(1), address: addresses["openwire"]}, shards
}

func TestLostShardEndsConnectionWithoutCountingFailures(t *testing.T) {
	f, shards := startOnShard(t)
	shards.Fill("q", []int{1, 2}, "m", "m", "m", "m")
	shards.Fill("other", []int{1, 2}, "m", "m")
	plain, failover := f.connect(), f.connectAs(wire.ConnectionInfo{FaultTolerant: true})
	plain.consume(openwiretest.Queue("q"), 10)
	plain.expect("m", "m", "m", "m")
	failover.consume(openwiretest.Queue("other"), 10)
	failover.expect("m", "m")
	shards.Network.Cut(1, 2)
	_, err := plain.Receive(openwiretest.Timeout)
	wantException(t, err, "javax.jms.JMSException")
	if _, err := failover.Receive(openwiretest.Timeout); !errors.Is(err, io.EOF) {
		t.Errorf("the failover client got %v, want only a closed connection", err)
	}
	for _, shard := range []int{1, 2} {
		if n := shards.AwaitRequeued(shard, "q") + shards.AwaitRequeued(shard, "other"); n != 0 {
			t.Errorf("shard %d counted %d failed deliveries, want 0", shard, n)
		}
	}
}

func TestRefusedExclusiveConsumerLeavesConnectionUsable(t *testing.T) {
	f, shards := startOnShard(t)
	shards.Fill("q", []int{0, 2}, "m")
	c := f.connect()
	_, err := c.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Queue("q"), PrefetchSize: 1, Exclusive: true})
	wantException(t, err, "javax.jms.JMSException")
	c.consume(openwiretest.Queue("q"), 1)
	c.expect("m")
}

func TestPriorityAndExclusiveConsumersOfAnotherShard(t *testing.T) {
	f, shards := startOnShard(t)
	shards.Fill("q", []int{2})
	q := openwiretest.Queue("q")
	low, high, exclusive := f.connect(), f.connect(), f.connect()
	low.consume(q, 10)
	high.subscribe(wire.ConsumerInfo{Destination: q, PrefetchSize: 2, Priority: 1})
	id := exclusive.subscribe(wire.ConsumerInfo{Destination: q, PrefetchSize: 1, Exclusive: true})
	low.send(q, "a", "b", "c")
	exclusive.expect("a")
	high.expectNothing()
	exclusive.do(&wire.RemoveInfo{ObjectID: id})
	high.expect("a", "b")
	low.expect("c")
}
