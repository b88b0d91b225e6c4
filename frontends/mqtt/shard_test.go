package mqtt

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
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

func TestPublishToQueueOnAnotherShard(t *testing.T) {
	t.Parallel()
	plugin := New()
	plugintest.Init(t, plugin)
	shards := routertest.New(t, 2, frontendtest.WithPlugins(plugin))
	cfg := settings.DefaultQueueConfig(settings.KindFIFO)
	cfg.Shards.List, cfg.MaxMessages = []int{1}, 2
	_, _, err := shards.Client(0).Declare(t.Context(), "q.fifo", cfg)
	must(t, err)
	addresses, _ := frontendtest.Serve(t, plugin, shards.Shard(0).Engine)
	p := dialPeer(t, addresses[plugin.Listeners()[0].Name])
	must(t, p.connect("v=5 id=device expiry=60"))
	for _, step := range []struct {
		publish  string
		response byte
		want     packets.Code
	}{
		{"qos=2 id=1 p=a", packets.Pubrec, packets.ErrImplementationSpecificError}, // the session and the queue are on different shards
		{"qos=1 id=2 p=b", packets.Puback, packets.CodeSuccess},
		{"qos=1 id=3 p=b", packets.Puback, packets.CodeSuccess},
		{"qos=1 id=4 p=c", packets.Puback, packets.ErrQuotaExceeded},
		{"qos=1 id=5 p=d", packets.Puback, packets.ErrQuotaExceeded},
	} {
		must(t, p.write("PUBLISH $queue/q.fifo "+step.publish))
		if ack, err := p.await(step.response, testTimeout); err != nil || ack.ReasonCode != step.want.Code {
			t.Fatalf("%s: got reason code %#x, error %v; want %#x", step.publish, ack.ReasonCode, err, step.want.Code)
		}
	}
	got, err := shards.Client(1).Receive(t.Context(), "q.fifo", core.ReceiveOptions{Max: 10, Visibility: time.Minute}, nil)
	must(t, err)
	if len(got) != 2 {
		t.Fatalf("got %d messages, want 2", len(got))
	}
	for _, m := range got {
		if string(m.Body) != "b" || string(m.Group) != "device" {
			t.Errorf("got body %q in group %q, want b in the group of the client ID", m.Body, m.Group)
		}
	}
}

func TestQueueSubscriptionOnAnotherShard(t *testing.T) {
	t.Parallel()
	plugin := New()
	plugintest.Init(t, plugin)
	shards := routertest.New(t, 2, frontendtest.WithPlugins(plugin))
	shards.Fill("q", []int{1}, "a", "b")
	addresses, _ := frontendtest.Serve(t, plugin, shards.Shard(0).Engine)
	dial := func() *peer {
		p := dialPeer(t, addresses[plugin.Listeners()[0].Name])
		must(t, p.connect("v=5 clean rm=1"))
		return p
	}
	receive := func(p *peer, want string, redelivered bool) frontendtest.Message {
		t.Helper()
		m, ok, err := p.Receive("q", testTimeout)
		if !ok || string(m.Body) != want || m.Redelivered != redelivered {
			t.Fatalf("got %+v, %v; want %q with redelivered=%v", m, err, want, redelivered)
		}
		return m
	}
	first := dial()
	must(t, first.Ack(receive(first, "a", false)))
	receive(first, "b", false)

	shards.Network.Cut(0, 1)
	_, _, err := first.Receive("q", testTimeout)
	if !errors.Is(err, io.EOF) {
		t.Fatalf("got %v, want the connection to close without a DISCONNECT", err)
	}
	if n := shards.AwaitRequeued(1, "q"); n != 0 {
		t.Errorf("got %d failed deliveries, want 0", n)
	}

	// A client can subscribe while the shard is down.
	second := dial()
	must(t, second.write("SUBSCRIBE 1 $queue/q:qos=1"))
	ack, err := second.await(packets.Suback, testTimeout)
	second.subs["q"] = true
	if err != nil || ack.ReasonCodes[0] != 1 {
		t.Fatalf("subscribe while the shard is down: got reason codes %v, error %v", ack.ReasonCodes, err)
	}
	shards.Network.Heal(0, 1)
	receive(second, "b", true)
}

func TestBatchOfAcknowledgementsCoversSeveralShards(t *testing.T) {
	t.Parallel()
	plugin := New()
	plugintest.Init(t, plugin)
	shards := routertest.New(t, 3, frontendtest.WithPlugins(plugin))
	shards.Fill("q", []int{0, 1, 2}, "a", "b", "c", "d", "e", "f")
	addresses, _ := frontendtest.Serve(t, plugin, shards.Shard(0).Engine)
	p := dialPeer(t, addresses[plugin.Listeners()[0].Name])
	must(t, p.connect("v=5 clean"))
	var acks []string
	for range 6 {
		m, ok, err := p.Receive("q", testTimeout)
		if !ok {
			t.Fatalf("no message arrived: %v", err)
		}
		acks = append(acks, "PUBACK "+m.Token)
	}
	must(t, p.write(strings.Join(acks, "; ")))
	for shard, began := 0, time.Now(); shard < 3; time.Sleep(time.Millisecond) {
		stats, err := shards.Client(shard).Local().Stats(t.Context(), "q")
		must(t, err)
		if stats.Messages == 0 {
			shard++
		} else if time.Since(began) > testTimeout {
			t.Fatalf("shard %d still has %d messages", shard, stats.Messages)
		}
	}
}

func TestPipelinedSubscribesOnEachShard(t *testing.T) {
	t.Parallel()
	const n = 50
	for shard := range 2 {
		plugin := New()
		plugintest.Init(t, plugin)
		shards := routertest.New(t, 2, frontendtest.WithPlugins(plugin))
		addresses, _ := frontendtest.Serve(t, plugin, shards.Shard(shard).Engine)
		p := dialPeer(t, addresses[plugin.Listeners()[0].Name])
		must(t, p.connect("v=5 id=device expiry=60"))
		must(t, p.write(numbered(n, "SUBSCRIBE %[1]d t/%[1]d:qos=1;")+"PINGREQ"))
		for id := range uint16(n) {
			ack, err := p.await(packets.Suback, testTimeout)
			must(t, err)
			equal(t, "packet ID", ack.PacketID, id+1)
			equal(t, "reason codes", ack.ReasonCodes, []byte{1})
		}
		bindings, err := shards.Client(0).Bindings(t.Context(), "", "", 2*n)
		must(t, err)
		equal(t, "stored bindings", len(bindings), n)
	}
}
