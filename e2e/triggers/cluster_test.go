//go:build unix

package triggers

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	totalMessages = 10_000
	maxReceives   = 3
)

// startLoad starts a cluster whose triggers name their node in a header, and sends totalMessages to the worker's queues.
// It returns when the worker has handled some of them, and holds further calls.
func startLoad(t *testing.T, shards int) (*harness.Cluster, *worker) {
	w := startWorker(t)
	c := harness.StartShardsWith(t, shards, func(m *harness.Member) {
		queues := "queues:\n"
		triggers := "triggers:\n"
		for queue := range w.queues {
			queues += declare(queue, maxReceives, "shards: all, visibility_timeout: 1s, redelivery: {delay: 10ms}")
			triggers += fmt.Sprintf("  - {queue: %s, url: %q, format: lambda, concurrency: 4, headers: Node=%s}\n",
				queue, w.url+"/"+queue, m.Name)
		}
		m.Args = append(m.Args, "--config", writeConfig(t, queues+triggers))
	})
	primary := c.Shards[0].Primary().Name
	w.expectCaller(primary)
	for queue := range w.queues {
		for _, s := range c.Shards {
			await(t, "the queue", func() bool { return s.Primary().Get("/api/v1/queues/"+queue, nil) == nil })
		}
		messages := numbered(queue, totalMessages/len(w.queues))
		share := len(messages) / shards
		for i, s := range c.Shards { // a standard queue prefers the producer's shard
			send(t, s.Primary().Node, queue, messages[i*share:(i+1)*share])
		}
	}
	w.allow(totalMessages / 4)
	await(t, "a long call", func() bool { return w.progress() >= totalMessages/4 && w.heldCallsOf(primary) > 0 })
	return c, w
}

// killUnderLoad kills the node while calls and settlements are in flight, and lets the worker finish.
func killUnderLoad(t *testing.T, w *worker, m *harness.Member) {
	w.allow(totalMessages * 3 / 4)
	await(t, "half of the messages", func() bool { return w.progress() >= totalMessages/2 })
	m.Kill()
	w.allow(100 * totalMessages)
}

func TestTriggerSurvivesHandoverAndKill(t *testing.T) {
	tier.Slow(t)
	c, w := startLoad(t, 1)
	shard := c.Shards[0]
	first := shard.Primary()

	w.expectCaller("")
	w.expectNoAttemptForCallsOf(first.Name)
	began := time.Now()
	harness.CLI(t, first.Node, "cluster", "handover")
	second := shard.Primary(first)
	await(t, "the former primary to end its calls", func() bool { return w.heldCallsOf(first.Name) == 0 })
	t.Logf("the long calls ended within %v of the handover's start", time.Since(began))
	w.expectNoAttemptForCallsOf("")
	w.expectCaller(second.Name)
	shard.AwaitHealthy()

	w.allow(totalMessages * 2 / 5)
	await(t, "calls from the new primary", func() bool { return w.progress() >= totalMessages*2/5 })
	w.expectCaller("")
	killUnderLoad(t, w, second)
	w.verify(shard.Primary().Node)
}

func TestTriggerSurvivesKillOnAnotherShard(t *testing.T) {
	tier.Slow(t)
	c, w := startLoad(t, 2)
	killUnderLoad(t, w, c.Shards[1].Primary())
	c.AwaitActive(c.Shards...)
	w.verify(c.Shards[0].Primary().Node)
}

func TestWorkerOutageCausesNoDeadLetters(t *testing.T) {
	tier.Slow(t)
	const (
		outage   = 2 * time.Minute
		messages = 200
	)
	address := clustertest.FreeAddresses(t, 1)[0]
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	forward.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	proxy := httptest.NewServer(forward)
	t.Cleanup(proxy.Close)

	urls := map[string]string{
		"refused": "http://" + address, "refused.fifo": "http://" + address, "proxied": proxy.URL, "proxied.fifo": proxy.URL,
	}
	queues := "queues:\n"
	triggers := "triggers:\n"
	for queue, base := range urls {
		queues += declare(queue, 1, "visibility_timeout: 1s")
		triggers += fmt.Sprintf("  - {queue: %s, url: %q, concurrency: 4}\n", queue, base+"/"+queue)
	}
	shard := harness.StartShards(t, 1, "--config", writeConfig(t, queues+triggers)).Shards[0]
	for queue := range urls {
		send(t, shard.Primary().Node, queue, numbered(queue, messages))
	}
	time.Sleep(outage)

	var mu sync.Mutex
	received := map[string]bool{}
	listener, err := net.Listen("tcp", address)
	noError(t, err)
	server := &httptest.Server{Listener: listener, Config: &http.Server{
		Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			received[r.URL.Path+r.Header.Get("Leasemq-Message-Id")] = true
		}),
	}}
	server.Start()
	t.Cleanup(server.Close)

	n := shard.Primary().Node
	for queue := range urls {
		awaitEmpty(t, n, queue)
		if dead := deadLetters(t, n, queue); len(dead) > 0 {
			t.Errorf("%s has %d dead letters", queue, len(dead))
		}
		refusals := metric(t, n, fmt.Sprintf(`broker_trigger_calls_total{queue=%q,result="unavailable"}`, queue))
		t.Logf("%s: %d calls during the outage", queue, refusals)
		if refusals == 0 {
			t.Errorf("%s: the trigger did not notice the outage", queue)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	if len(received) != messages*len(urls) {
		t.Errorf("the worker received %d messages, want %d", len(received), messages*len(urls))
	}
}
