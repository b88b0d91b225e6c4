package openwire_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestConformanceThroughAnotherShard(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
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

// storedOn returns the number of messages in a queue's partitions on the given shards.
func storedOn(t *testing.T, c *routertest.Cluster, queue string, shards ...int) (n int64) {
	t.Helper()
	for _, shard := range shards {
		stats, err := c.Client(shard).Local().Stats(t.Context(), queue)
		if err != nil {
			t.Fatal(err)
		}
		n += stats.Messages
	}
	return n
}

func TestRefusedCommitOnAnotherShardKeepsItsDeliveries(t *testing.T) {
	f, shards := startOnShard(t)
	shards.Fill("in", []int{0, 2}, "m", "m")
	shards.Fill("out", []int{0, 2})
	tiny := settings.QueueConfig{Shards: settings.ShardSet{All: true}, MaxMessageBytes: 1}
	if _, _, err := f.core.Declare(t.Context(), "tiny", tiny); err != nil {
		t.Fatal(err)
	}
	c := f.connect()
	c.consume(openwiretest.Queue("in"), 10)
	got := c.expect("m", "m")
	commit := func(to string, acked ...*wire.MessageDispatch) error {
		c.do(c.tx(1, wire.TxBegin))
		m := c.Text(openwiretest.Queue(to), "result")
		m.TransactionID = c.txID(1)
		c.do(m)
		c.do(rangeAck(wire.AckStandard, m.TransactionID, acked...))
		return c.Request(c.tx(1, wire.TxCommitOnePhase))
	}
	for _, refused := range []struct {
		err  error
		text string
	}{{commit("out", got...), "commit after each message"}, {commit("tiny", got[0]), "too large"}} {
		wantException(t, refused.err, "javax.jms.TransactionRolledBackException")
		if !strings.Contains(refused.err.Error(), refused.text) {
			t.Errorf("got %v, want an exception that says %q", refused.err, refused.text)
		}
	}
	if err := errors.Join(commit("out", got[0]), commit("out", got[1])); err != nil {
		t.Fatal(err)
	}
	if in, out := storedOn(t, shards, "in", 0, 2), storedOn(t, shards, "out", 0, 2); in != 0 || out != 2 {
		t.Errorf("the queues hold %d and %d messages, want 0 and 2", in, out)
	}
}

func TestReplayThroughAnotherShardIsStoredOnce(t *testing.T) {
	first, shards := startOnShard(t)
	shards.Fill("q", []int{0, 1, 2})
	p := conformanceSuite().New()
	plugintest.Init(t, p)
	addresses, _ := frontendtest.Serve(t, p, shards.Shard(2).Engine)
	second := &fixture{t: t, address: addresses["openwire"]}
	for i := range 6 {
		info := wire.ConnectionInfo{ConnectionID: wire.ConnectionID(fmt.Sprint("ID:app", i)), ClientID: fmt.Sprint("app", i), FaultTolerant: true}
		old := first.connectAs(info)
		m := old.Text(openwiretest.Queue("q"), "m")
		old.do(m)
		second.connectAs(info).do(m)
	}
	if n := storedOn(t, shards, "q", 0, 1, 2); n != 6 {
		t.Errorf("the queue holds %d messages, want 6", n)
	}
}

// sendAsync sends a message to each queue without asking for responses. The link to shard 2 holds the calls for a moment,
// so that they are in flight together.
func (c client) sendAsync(shards *routertest.Cluster, queues ...string) {
	c.t.Helper()
	shards.Network.Pause(1, 2)
	defer shards.Network.Heal(1, 2)
	for _, queue := range queues {
		if err := c.Write(c.Text(openwiretest.Queue(queue), "async")); err != nil {
			c.t.Fatal(err)
		}
	}
	time.Sleep(20 * time.Millisecond)
}

func (f *fixture) declare(queue string, cfg settings.QueueConfig) {
	f.t.Helper()
	if _, _, err := f.core.Declare(f.t.Context(), queue, cfg); err != nil {
		f.t.Fatal(err)
	}
}

func TestRefusedAsynchronousSendDoesNotStopLaterSends(t *testing.T) {
	f, shards := startOnShard(t)
	for _, shard := range []int{1, 2} { // the client's own shard, and another
		tiny, q := fmt.Sprint("tiny", shard), fmt.Sprint("q", shard)
		f.declare(tiny, settings.QueueConfig{Shards: settings.ShardSet{List: []int{shard}}, MaxMessageBytes: 1})
		shards.Fill(q, []int{shard})
		for _, failover := range []bool{false, true} {
			c := f.connectAs(wire.ConnectionInfo{FaultTolerant: failover})
			c.sendAsync(shards, tiny, q)
			_, err := c.Receive(openwiretest.Timeout)
			wantException(t, err, "javax.jms.MessageFormatException")
			c.send(openwiretest.Queue(q), "sync")
		}
		if n := storedOn(t, shards, q, shard); n != 4 {
			t.Errorf("shard %d holds %d messages, want 4", shard, n)
		}
	}
}

// A failover client is not told that a shard was unavailable. Its connection closes, as if the primary had stopped.
func TestFailoverClientStoresNothingAfterAnUnavailableSend(t *testing.T) {
	f, shards := startOnShard(t)
	// Shard 2 refuses the sends to this queue as unavailable, because its forwarding target is on shard 0.
	f.declare("misrouted", settings.QueueConfig{Shards: settings.ShardSet{List: []int{2}}, Forwarding: settings.Forwarding{ForwardTo: "home.fifo"}})
	f.declare("home.fifo", settings.DefaultQueueConfig(settings.KindFIFO))
	shards.Fill("q", []int{2})
	c := f.connectAs(wire.ConnectionInfo{FaultTolerant: true})
	c.sendAsync(shards, "misrouted", "q")
	if _, err := c.Receive(openwiretest.Timeout); !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("got %v, want only a closed connection", err)
	}
	f.connect().send(openwiretest.Queue("q"), "last") // follows the earlier sends on the link
	if n := storedOn(t, shards, "q", 2); n != 1 {
		t.Errorf("the queue holds %d messages, want only the last", n)
	}
}

func TestDestinationInUseOnAnotherShardIsNotDestroyed(t *testing.T) {
	user, shards := startOnShard(t)
	shards.Fill("q", []int{0})
	p := conformanceSuite().New()
	plugintest.Init(t, p)
	addresses, _ := frontendtest.Serve(t, p, shards.Shard(2).Engine)
	testDestroyInUse(t, user, &fixture{t: t, core: shards.Client(0), address: addresses["openwire"]})
}
