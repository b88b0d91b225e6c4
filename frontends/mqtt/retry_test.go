package mqtt

import (
	"fmt"
	"io"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/mqtttest"
	"github.com/leasemq/broker/plugins/plugintest"
)

// startScripted starts a node in fake time, and returns a function that runs one line of a script; see TestScripts.
func startScripted(t *testing.T) (w *testNode, run func(format string, args ...any)) {
	w = &testNode{t: t, plugin: newTestPlugin(), fs: vfs.NewCrashableMem(), peers: map[string]*scriptPeer{}}
	w.start()
	t.Cleanup(w.stop)
	return w, func(format string, args ...any) {
		t.Helper()
		line := fmt.Sprintf(format, args...)
		if err := w.line(line); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
	}
}

func TestWaitingPublishesAreChargedAndBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1_000_000
		w, run := startScripted(t)
		run("declare q bound=t")
		run("disk full")
		for _, client := range []string{"d", "bystander"} {
			run("%s> CONNECT id=%[1]s clean", client)
			run("%s< CONNACK 0x00", client)
		}
		run("bystander> PUBLISH t qos=1 id=1 p=1")
		for id := range maxWaitingBytes / size {
			run("d> PUBLISH t qos=1 id=%d big=%d", id+1, size)
		}
		run("d< nothing")
		if used := w.plugin.host.Memory.Stats().Used; used < maxWaitingBytes-size {
			t.Errorf("the clients are charged %d bytes, want about %d", used, maxWaitingBytes)
		}
		run("d> PUBLISH t qos=1 id=100 big=%d", size)
		run("d< closed")
		if used := w.plugin.host.Memory.Stats().Used; used > size {
			t.Errorf("the clients are still charged %d bytes", used)
		}
		run("disk free")
		run("advance 3s")
		run("bystander< PUBACK 1")
		run("queue q 1")
	})
}

func TestLargeWaitingQueuesLeaveMemoryForOthers(t *testing.T) {
	const capacity = 4 << 20
	pool := budget.NewPool(capacity, discardLogger())
	var total atomic.Int64
	m := &core.TopicPublish{Topic: "t", Messages: []core.Message{{Body: make([]byte, 10<<10)}}}
	fill := func() int {
		q := newWaitingQueue(pool.Open(0, func() {}), &total)
		for q.add(publishRequest{qos: 1}, m) {
		}
		return q.bytes
	}
	if got := fill(); got > capacity/4 || got < capacity/5 {
		t.Errorf("the first client holds %d bytes, want a quarter of %d", got, capacity)
	}
	if got := fill(); got == 0 || got > budget.SmallBytes {
		t.Errorf("the second client holds %d bytes, want up to %d", got, budget.SmallBytes)
	}
	for fill() > 0 {
	}
	if stats := pool.Stats(); stats.Used > stats.Limit {
		t.Errorf("waiting publishes have caused a shortage: %+v", stats)
	}
}

func TestWaitingPublishesOfAFleetLeaveMemoryForDeliveries(t *testing.T) {
	const capacity = 16 << 20
	pool := budget.NewPool(capacity, discardLogger())
	var total atomic.Int64
	m := &core.TopicPublish{Topic: "t", Messages: []core.Message{{Body: make([]byte, 100)}}}
	for device := range 500 {
		q := newWaitingQueue(pool.Open(0, func() {}), &total)
		for q.add(publishRequest{qos: 1}, m) {
		}
		if q.first() == nil {
			t.Fatalf("the first publish of device %d may not wait", device)
		}
	}
	healthy := pool.Open(0, func() {})
	if !healthy.MayPrefetch(budget.Output, 2*budget.SmallBytes) {
		t.Errorf("a healthy client may not prefetch while waiting publishes take %d of %d bytes", total.Load(), capacity)
	}

	healthy.Add(capacity / 2)
	q := newWaitingQueue(pool.Open(0, func() {}), &total)
	if !q.add(publishRequest{qos: 1}, m) || q.add(publishRequest{qos: 1}, m) {
		t.Errorf("%d publishes wait while memory is short, want 1", len(q.publishes))
	}
}

// attemptCounter is a core.Tracer that counts publishes.
type attemptCounter struct{ atomic.Int64 }

func (c *attemptCounter) TracePublish(core.Principal, core.Target, *core.Message) func(error) {
	c.Add(1)
	return nil
}

func (*attemptCounter) TraceDelivery(core.Principal, string, *core.Delivery) {}

func TestOnlyTheOldestPublishIsRetriedEveryFewSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := new(attemptCounter)
		w, run := startScripted(t)
		w.tracers = []core.Tracer{attempts}
		run("restart")
		run("declare q bound=t")
		run("disk full")
		run("d> CONNECT id=d clean")
		run("d> %s", numbered(100, "PUBLISH t qos=1 id=%d;")+"PINGREQ")
		run("advance 10s")
		attempts.Store(0)
		run("advance 60s")
		if n := attempts.Load(); n < 20 || n > 40 {
			t.Errorf("got %d attempts in a minute, want 20 to 40", n)
		}
	})
}

func TestPipelinedPublishesWaitForAQueueOnAnotherShard(t *testing.T) {
	t.Parallel()
	const n = 8
	plugin := New()
	plugintest.Init(t, plugin)
	shards := routertest.New(t, 2, frontendtest.WithPlugins(plugin))
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Shards.List = []int{1}
	cfg.MaxMessages = 2
	_, _, err := shards.Client(0).Declare(t.Context(), "q", cfg)
	must(t, err)
	addresses, _ := frontendtest.Serve(t, plugin, shards.Shard(0).Engine)
	conn, err := net.Dial("tcp", addresses[plugin.Listeners()[0].Name])
	must(t, err)
	defer conn.Close()
	must(t, conn.SetDeadline(time.Now().Add(testTimeout)))
	version := byte(4)
	stream, err := mqtttest.Encode("CONNECT id=d clean;"+numbered(n, "PUBLISH $queue/q qos=1 id=%[1]d p=%[1]d;")+"PINGREQ", &version)
	must(t, err)
	_, err = conn.Write(stream)
	must(t, err)

	const connackBytes, pubackBytes, pingrespBytes = 4, 4, 2
	_, err = io.ReadFull(conn, make([]byte, connackBytes+2*pubackBytes+pingrespBytes)) // the third publish has been refused
	must(t, err)
	consumer := shards.Client(1)
	for i := range n {
		got, err := consumer.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Visibility: time.Minute, Wait: 20 * time.Second}, nil)
		if err != nil || len(got) != 1 || string(got[0].Body) != strconv.Itoa(i+1) {
			t.Fatalf("got %v, error %v; want message %d", got, err, i+1)
		}
		_, err = consumer.Settle(t.Context(), "q", []core.Settlement{deletion(got[0].Receipt)}, nil)
		must(t, err)
	}
	for id := byte(3); id <= n; id++ {
		ack := make([]byte, pubackBytes)
		_, err = io.ReadFull(conn, ack)
		must(t, err)
		equal(t, "response", ack, []byte{0x40, 2, 0, id})
	}
}
