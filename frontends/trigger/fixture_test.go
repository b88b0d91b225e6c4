package trigger

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testTimeout = time.Minute // only a hang should exceed it

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func await(t testing.TB, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(testTimeout); !condition(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// fixture is an engine with the plugin.
type fixture struct {
	t      *testing.T
	engine *core.Engine
	client *core.Client
	host   plugins.Host
	plugin *Plugin
	stop   func() // ends the plugin's term, and waits for it
}

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	return newSerialFixture(t)
}

func newSerialFixture(t *testing.T) *fixture {
	engine := frontendtest.NewEngine(t)
	return &fixture{t: t, engine: engine, client: engine.Client(core.Principal{Broker: true}), host: plugintest.NewHost()}
}

func (f *fixture) start(triggers ...Trigger) {
	f.plugin = New()
	f.plugin.config.Triggers = triggers
	must(f.t, f.plugin.config.Validate())
	must(f.t, f.plugin.Init(f.host))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = f.plugin.Run(ctx, f.engine) })
	f.stop = func() {
		cancel()
		running.Wait()
	}
	f.t.Cleanup(f.stop)
}

// declare creates a queue and its dead-letter queue. A failed message is retried at once.
func (f *fixture) declare(name string, maxReceives int, edits ...func(*settings.QueueConfig)) {
	kind := settings.KindStandard
	if strings.HasSuffix(name, ".fifo") {
		kind = settings.KindFIFO
	}
	config := settings.UnlimitedQueueConfig(kind)
	_, _, err := f.client.Declare(f.t.Context(), "dead-"+name, config)
	must(f.t, err)
	config.VisibilityTimeout = 0
	config.Redelivery = settings.Redelivery{DeadLetterQueue: "dead-" + name, MaxReceives: maxReceives}
	for _, edit := range edits {
		edit(&config)
	}
	_, _, err = f.client.Declare(f.t.Context(), name, config)
	must(f.t, err)
}

// send publishes messages. In a FIFO queue, the first letter of a body is its group.
func (f *fixture) send(queue string, bodies ...string) {
	var messages []core.Message
	for _, body := range bodies {
		m := core.Message{Body: []byte(body)}
		if strings.HasSuffix(queue, ".fifo") {
			m.Group = body[:1]
			m.DedupID = body
		}
		messages = append(messages, m)
	}
	f.publish(queue, messages...)
}

func (f *fixture) publish(queue string, messages ...core.Message) {
	_, err := f.client.Publish(f.t.Context(), queue, messages, nil)
	must(f.t, err)
}

func (f *fixture) stats(queue string) core.QueueStats {
	stats, err := f.client.Stats(f.t.Context(), queue)
	must(f.t, err)
	return stats
}

// drained waits until a queue is empty, and returns the bodies of its dead letters.
func (f *fixture) drained(queue string) (dead []string) {
	f.t.Helper()
	await(f.t, "an empty queue", func() bool { return f.stats(queue).Messages == 0 })
	_, err := f.client.Queues(f.t.Context(), "", "", 1) // waits for the commit of the last dead letter
	must(f.t, err)
	for {
		got, err := f.client.Receive(f.t.Context(), "dead-"+queue, core.ReceiveOptions{Max: 10}, nil)
		must(f.t, err)
		if len(got) == 0 {
			return dead
		}
		for _, d := range got {
			dead = append(dead, string(d.Body))
		}
	}
}

func (f *fixture) awaitFinding(queue, code string) (text string) {
	f.t.Helper()
	await(f.t, "the finding "+code, func() bool {
		findings := f.plugin.ExplainQueue(queue)
		i := slices.IndexFunc(findings, func(one plugins.Finding) bool { return one.Code == code })
		if i >= 0 {
			text = strings.TrimSpace(findings[i].Text + " " + findings[i].Content)
		}
		return i >= 0
	})
	return text
}

// call is a request as a worker sees it.
type call struct {
	*http.Request
	body    string
	records []record // of the format lambda
}

// testWorker is an HTTP server that remembers its calls.
type testWorker struct {
	*httptest.Server
	mu            sync.Mutex
	calls         []call
	running, peak int
}

// newWorker returns a worker that has not been started. A nil handler reports success.
func (f *fixture) newWorker(handle func(http.ResponseWriter, call)) *testWorker {
	w := &testWorker{}
	w.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var event struct{ Records []record }
		_ = json.Unmarshal(body, &event) // fails for the format http
		c := call{r, string(body), event.Records}
		w.update(func() {
			w.calls = append(w.calls, c)
			w.running++
			w.peak = max(w.peak, w.running)
		})
		defer w.update(func() { w.running-- })
		if handle != nil {
			handle(out, c)
		}
	}))
	f.t.Cleanup(w.Close)
	return w
}

func (f *fixture) startWorker(handle func(http.ResponseWriter, call)) *testWorker {
	w := f.newWorker(handle)
	w.Start()
	return w
}

func (w *testWorker) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

func (w *testWorker) url() configs.SecretURL {
	return configs.SecretURL(cmp.Or(w.URL, "http://"+w.Listener.Addr().String()))
}

func (w *testWorker) received() (calls []call) {
	w.update(func() { calls = slices.Clone(w.calls) })
	return calls
}

func (w *testWorker) awaitCalls(t testing.TB, n int) []call {
	t.Helper()
	await(t, "the worker's calls", func() bool { return len(w.received()) >= n })
	return w.received()
}

// hang is a handler that never responds.
func hang(_ http.ResponseWriter, c call) { <-c.Context().Done() }

// failItems responds with the records whose bodies are listed as failed.
func failItems(w http.ResponseWriter, c call, bodies ...string) {
	items := []map[string]string{}
	for _, r := range c.records {
		if slices.Contains(bodies, r.Body) {
			items = append(items, map[string]string{"itemIdentifier": r.MessageID})
		}
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"batchItemFailures": items})
}
