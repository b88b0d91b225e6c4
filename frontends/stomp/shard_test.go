package stomp

import (
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestConformanceThroughAnotherShard(t *testing.T) {
	tier.SlowRace(t)
	t.Parallel()
	suite := conformanceSuite()
	suite.Shards = routertest.EntryAndOwner
	suite.Run(t)
}

func TestTranscriptsThroughAnotherShard(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	runTranscripts(t, func(t *testing.T, tune func(*core.Options)) (engine, home *core.Engine) {
		c := routertest.New(t, 2, frontendtest.WithPlugins(New()), tune)
		return c.Shard(1).Engine, c.Shard(0).Engine
	})
}

// shardedPeer is a client that is connected to shard 1 of three.
type shardedPeer struct {
	*peer
	*routertest.Cluster
	t *testing.T
}

func newShardedPeer(t *testing.T) shardedPeer {
	t.Parallel()
	return newShardedPeerOf(t, newPlugin(t))
}

func newShardedPeerOf(t *testing.T, plugin *Plugin) shardedPeer {
	c := routertest.New(t, 3, frontendtest.WithPlugins(New()))
	p, err := dialPeer(serveTCP(t, plugin, c.Shard(1).Engine))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.HangUp)
	return shardedPeer{p, c, t}
}

func (p shardedPeer) subscribe(extra ...string) error {
	p.subs["q"] = true
	return p.do(&frame.Frame{Command: frame.Subscribe, Headers: headers(append(extra, "id", "q", "destination", "/queue/q")...)})
}

// take subscribes with cumulative acknowledgements, and returns the last of n messages.
func (p shardedPeer) take(n int) (last frontendtest.Message) {
	p.t.Helper()
	p.want(p.subscribe("ack", "client"), "")
	for range n {
		var ok bool
		var err error
		if last, ok, err = p.Receive("q", time.Minute); !ok {
			p.t.Fatalf("no message arrived: %v", err)
		}
	}
	return last
}

// want checks that err contains the text, or is nil if the text is empty.
func (p shardedPeer) want(err error, text string) {
	p.t.Helper()
	if (err == nil) != (text == "") || err != nil && !strings.Contains(err.Error(), text) {
		p.t.Fatalf("got error %v, want %q", err, text)
	}
}

func (p shardedPeer) wantStored(queue string, shard int, want int64) {
	p.t.Helper()
	if stats, err := p.Client(shard).Local().Stats(p.t.Context(), queue); err != nil || stats.Messages != want {
		p.t.Errorf("shard %d has %d messages of %s (%v), want %d", shard, stats.Messages, queue, err, want)
	}
}

func TestCumulativeAckCoversAllShards(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{0, 1, 2}, "a", "b", "c", "d", "e", "f")
	p.want(p.Ack(p.take(6)), "")
	for shard := range 3 {
		p.wantStored("q", shard, 0)
	}
}

func TestCumulativeAckGetsNoReceiptIfOnePartIsLost(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{0, 1, 2}, "a", "b", "c")
	last := p.take(3)
	p.Network.Pause(1, 2)
	p.want(p.write(&frame.Frame{Command: frame.Ack, Headers: headers("id", last.Token)}), "")
	p.want(p.do(&frame.Frame{Command: frame.Disconnect}), "shard 2")
}

func TestLostShardEndsSessionWithoutCountingFailures(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{0, 1, 2}, "a", "b", "c")
	p.take(3)
	p.Network.Cut(1, 2)
	_, _, err := p.Receive("q", time.Minute)
	p.want(err, "EOF") // an ERROR frame would keep some clients from reconnecting
	for shard := range 3 {
		if n := p.AwaitRequeued(shard, "q"); n != 0 {
			t.Errorf("shard %d counted %d failed deliveries, want 0", shard, n)
		}
	}
}

func TestCrashCountsFailureOnAnotherShard(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{2}, "a", "b")
	p.take(2)
	p.HangUp()
	if n := p.AwaitRequeued(2, "q"); n != 1 {
		t.Errorf("got %d failed deliveries, want 1", n)
	}
}

func TestSubscriptionWaitsForItsShard(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{2}, "a")
	_, err := p.Client(1).Queue(t.Context(), "q")
	p.want(err, "")
	p.Network.Cut(1, 2)
	p.AwaitLink(1, 2, false)
	p.want(p.subscribe(), "")
	p.Network.Heal(1, 2)
	if _, ok, err := p.Receive("q", time.Minute); !ok {
		t.Errorf("no message arrived: %v", err)
	}
}

func TestPartitionedQueueRefusesExclusiveSubscription(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{0, 2})
	p.want(p.subscribe("activemq.exclusive", "true"), "cannot have exclusive or priority consumers")
}

func TestAutoDeleteThroughAnotherShard(t *testing.T) {
	tier.SlowRace(t)
	p := newShardedPeer(t)
	p.want(p.subscribe("auto-delete", "true"), "")
	p.want(p.do(&frame.Frame{Command: frame.Unsubscribe, Headers: headers("id", "q")}), "")
	_, err := p.Client(0).Queue(t.Context(), "q")
	p.want(err, core.ErrNoQueue.Error())
}

func TestRefusedSendStopsPipelinedSendsOnAnotherShard(t *testing.T) {
	p := newShardedPeer(t)
	cfg := settings.DefaultQueueConfig(settings.KindFIFO)
	cfg.Shards.List, cfg.MaxMessageBytes = []int{2}, 1024
	_, _, err := p.Client(1).Declare(t.Context(), "q.fifo", cfg)
	p.want(err, "")
	var burst []byte
	for i, size := range []int{1, 2000, 1, 1, 1} {
		burst = appendFrame(burst, &frame.Frame{Command: frame.Send, Body: make([]byte, size), Headers: headers(
			"destination", "/queue/q.fifo", "JMSXGroupID", "g", "_AMQ_DUPL_ID", strconv.Itoa(i))})
	}
	burst = append(burst, "BEGIN\ntransaction:t\n\n\x00"+
		"SEND\ntransaction:t\ndestination:/queue/q.fifo\nJMSXGroupID:g\n_AMQ_DUPL_ID:t\n\n\x00COMMIT\ntransaction:t\n\n\x00"...)
	_, err = p.conn.Write(burst)
	p.want(err, "")
	_, err = p.read()
	p.want(err, "Message is too large")
	// This send follows the connection's sends on the link, so they have all been decided when it returns.
	_, err = p.Client(1).Publish(t.Context(), "q.fifo", []core.Message{{Group: "other", DedupID: "last"}}, nil)
	p.want(err, "")
	p.wantStored("q.fifo", 2, 2)
}

// commit acknowledges a message and sends one to the queue "out", in one transaction.
func (p shardedPeer) commit(m frontendtest.Message) error {
	p.want(p.do(&frame.Frame{Command: frame.Begin, Headers: headers("transaction", "t")}), "")
	p.want(p.do(&frame.Frame{Command: frame.Send, Headers: headers("transaction", "t", "destination", "/queue/out")}), "")
	p.want(p.do(&frame.Frame{Command: frame.Ack, Headers: headers("transaction", "t", "id", m.Token)}), "")
	return p.do(&frame.Frame{Command: frame.Commit, Headers: headers("transaction", "t")})
}

func TestTransactionRunsOnTheShardOfItsMessage(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{0, 2}, "a")
	p.Fill("out", []int{0, 1, 2})
	p.want(p.commit(p.take(1)), "")
	p.wantStored("q", 0, 0)
	p.wantStored("out", 0, 1)
}

func TestTransactionWithSeveralAcksOfAPartitionedQueueAppliesNothing(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{0, 2}, "a", "b")
	p.Fill("out", []int{0, 2})
	p.want(p.commit(p.take(2)), "commit after each message")
	for _, shard := range []int{0, 2} {
		p.wantStored("q", shard, 1)
		p.wantStored("out", shard, 0)
	}
}

func TestCompositeSendStaysOnOneShard(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("all", []int{0, 1, 2})
	p.Fill("zero", []int{0})
	p.Fill("two", []int{2})
	p.want(p.Send("all,/queue/two", nil), "")
	p.want(p.Send("zero,/queue/two", nil), "Not supported across shards")
	p.wantStored("all", 2, 1)
	p.wantStored("two", 2, 1)
	p.wantStored("zero", 0, 0)
}

func TestLargeMessageFromAnotherShardWaitsForEarlierOutput(t *testing.T) {
	t.Parallel()
	host := plugintest.NewHost()
	host.Memory = budget.NewPool(16<<20, slog.New(slog.DiscardHandler))
	slow := host.Memory.Open(0, func() {})
	slow.Charge(budget.Output, 12<<20)
	plugin := newPlugin(t)
	if err := plugin.Init(host); err != nil {
		t.Fatal(err)
	}
	p := newShardedPeerOf(t, plugin)
	bodies := []string{strings.Repeat("x", 100<<10), "small", strings.Repeat("y", 400<<10)}
	p.Fill("q", []int{2}, bodies...)
	p.want(p.subscribe("ack", "client"), "")
	if _, ok, err := p.Receive("q", 500*time.Millisecond); ok || err != nil {
		t.Fatalf("the delivery did not wait (%v)", err)
	}
	slow.Close()
	for i, body := range bodies {
		if m, _, err := p.Receive("q", time.Minute); string(m.Body) != body {
			t.Fatalf("message %d has %d bytes (%v), want %d", i, len(m.Body), err, len(body))
		}
	}
}
