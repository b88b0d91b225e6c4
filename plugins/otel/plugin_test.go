package otel

import (
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/plugins/plugintest"
	"github.com/leasemq/broker/storage"
)

const (
	traceID = "4bf92f3577b34da6a3ce929d0e0e4736"
	spanID  = "00f067aa0ba902b7"
	sampled = "00-" + traceID + "-" + spanID + "-01"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// collector is an OTLP/HTTP receiver. Read its fields only after the plugin has closed.
type collector struct {
	mu       sync.Mutex
	request  *http.Request
	resource map[string]string
	spans    []*tracepb.Span
}

func (c *collector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var data tracepb.TracesData
	if body, err := io.ReadAll(r.Body); err != nil || proto.Unmarshal(body, &data) != nil || r.Header.Get("Content-Type") != "application/x-protobuf" {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.request, c.resource = r, values(data.ResourceSpans[0].Resource.Attributes)
	c.spans = append(c.spans, data.ResourceSpans[0].ScopeSpans[0].Spans...)
}

func values(attributes []*commonpb.KeyValue) map[string]string {
	m := map[string]string{}
	for _, a := range attributes {
		m[a.Key] = cmp.Or(a.Value.GetStringValue(), fmt.Sprint(a.Value.GetIntValue()))
	}
	return m
}

func serve(t testing.TB, h http.Handler) string {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return server.URL
}

// openEngine returns a client of an engine that has the queue "orders".
func openEngine(t testing.TB, tracers ...core.Tracer) *core.Client {
	log := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{Memory: true, Logger: log})
	must(t, err)
	engine, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: log, Tracers: tracers})
	must(t, err)
	t.Cleanup(func() { must(t, errors.Join(engine.Close(), db.Close())) })
	client := engine.Client(core.Principal{Protocol: "mqtt", ClientID: "sensor\xff"})
	_, _, err = client.Declare(t.Context(), "orders", settings.DefaultQueueConfig(settings.KindStandard))
	must(t, err)
	return client
}

func start(t testing.TB, c Config) (*Plugin, *core.Client, *prometheus.Registry) {
	p := &Plugin{config: c}
	_, metrics := plugintest.Init(t, p)
	return p, openEngine(t, p), metrics
}

func messages(traceparent string, count int) []core.Message {
	msgs := make([]core.Message, count)
	for i := range msgs {
		msgs[i].Body = []byte("hello")
		if traceparent != "" {
			msgs[i].Attributes = []core.Attribute{{Name: "traceparent", Value: []byte(traceparent)}}
		}
	}
	return msgs
}

// roundTrip publishes, receives and deletes the messages.
func roundTrip(t testing.TB, c *core.Client, msgs []core.Message) []core.Delivery {
	ctx := context.Background()
	_, err := c.Publish(ctx, "orders", msgs, nil)
	must(t, err)
	got, err := c.Receive(ctx, "orders", core.ReceiveOptions{Max: len(msgs)}, nil)
	must(t, err)
	settlements := make([]core.Settlement, len(got))
	for i := range got {
		settlements[i].Receipt = got[i].Receipt
	}
	_, err = c.Settle(ctx, "orders", settlements, nil)
	must(t, err)
	return got
}

// counters returns the number of exported spans under the key "", and the number of dropped spans by reason.
func counters(t testing.TB, metrics *prometheus.Registry) map[string]int {
	families, err := metrics.Gather()
	must(t, err)
	counts := map[string]int{}
	for _, family := range families {
		for _, m := range family.Metric {
			reason := ""
			if len(m.Label) > 0 {
				reason = m.Label[0].GetValue()
			}
			counts[reason] = int(m.Counter.GetValue())
		}
	}
	return counts
}

func TestSpansFollowTheMessagingConventions(t *testing.T) {
	var c collector
	p, client, metrics := start(t, Config{Endpoint: serve(t, &c)})
	id := roundTrip(t, client, messages(sampled, 1))[0].ID.String()
	must(t, p.Close())
	if len(c.spans) != 2 || counters(t, metrics)[""] != 2 || c.request.URL.Path != "/v1/traces" || c.resource["service.name"] != "leasemq" {
		t.Fatalf("got the spans %v with the resource %v and the counters %v", c.spans, c.resource, counters(t, metrics))
	}
	for i, operation := range []string{"send", "receive"} {
		s, kind := c.spans[i], []tracepb.Span_SpanKind{tracepb.Span_SPAN_KIND_PRODUCER, tracepb.Span_SPAN_KIND_CONSUMER}[i]
		if s.Name != operation+" orders" || s.Kind != kind || fmt.Sprintf("00-%x-%x-01", s.TraceId, s.ParentSpanId) != sampled ||
			len(s.Links) != 1 || fmt.Sprintf("%x", s.Links[0].SpanId) != spanID || s.Status.GetCode() != 0 {
			t.Errorf("unexpected %s span %v", operation, s)
		}
		for key, want := range map[string]string{
			"messaging.system.name": "leasemq", "messaging.operation.name": operation,
			"messaging.operation.type": operation, "messaging.destination.name": "orders", "messaging.message.id": id,
			"messaging.message.body.size": "5", "messaging.client.id": "sensor\uFFFD", "network.protocol.name": "mqtt",
		} {
			if got := values(s.Attributes)[key]; got != want {
				t.Errorf("%s span: %s is %q, want %q", operation, key, got, want)
			}
		}
	}
}

func TestFailedPublishesHaveErrorStatus(t *testing.T) {
	var c collector
	p, client, _ := start(t, Config{Endpoint: serve(t, &c)})
	large := messages(sampled, 1)
	large[0].Body = make([]byte, core.DefaultBodyBytes+1)
	_, _ = client.Publish(t.Context(), "missing", messages(sampled, 1), nil)
	_ = client.PublishAsync("missing", messages(sampled, 1), nil) // no span: frontends create the queue and retry
	_ = client.PublishAsync("orders", large, nil)
	_, _ = client.PublishTopic(t.Context(), core.TopicPublish{Topic: "a", Messages: large}, nil)
	_ = client.PublishTopicAsync(core.TopicPublish{Topic: "a", Messages: large}, nil)
	for _, finish := range []func(*core.Tx){
		func(tx *core.Tx) { _, _ = tx.Commit(t.Context()) },
		func(tx *core.Tx) { _ = tx.CommitAsync(func([]core.Published, error) {}) },
		(*core.Tx).Rollback,
	} {
		tx := client.Begin()
		must(t, tx.Publish("orders", large[0]))
		finish(tx)
	}
	must(t, p.Close())
	var got []string
	for _, s := range c.spans {
		got = append(got, values(s.Attributes)["error.type"])
		if s.Status.GetCode() != tracepb.Status_STATUS_CODE_ERROR || s.Status.GetMessage() == "" {
			t.Errorf("span %v has no error status", s)
		}
	}
	if want := "no_queue too_large too_large too_large too_large too_large _OTHER"; strings.Join(got, " ") != want {
		t.Errorf("got the error types %v, want %s", got, want)
	}
}

func TestSampling(t *testing.T) {
	for _, test := range []struct {
		name, traceparent string
		ratio             float64
		least, most       int // traces
	}{
		{"sampled producer", sampled, 0, 1, 1},
		{"unsampled producer", strings.TrimSuffix(sampled, "1") + "0", 1, 0, 0},
		{"invalid traceparent", "00-invalid", 1, 400, 400},
		{"no traceparent", "", 0.25, 40, 180},
	} {
		t.Run(test.name, func(t *testing.T) {
			var c collector
			p, client, _ := start(t, Config{Endpoint: serve(t, &c), SampleRatio: &test.ratio})
			roundTrip(t, client, messages(test.traceparent, 400))
			// Close drops the spans that it cannot export within flushTimeout, so export this many spans first.
			must(t, p.provider.ForceFlush(t.Context()))
			must(t, p.Close())
			traces := map[string]int{}
			for _, s := range c.spans {
				traces[string(s.TraceId)]++
			}
			if len(traces) < test.least || len(traces) > test.most {
				t.Errorf("got %d traces, want %d to %d", len(traces), test.least, test.most)
			}
			for id, spans := range traces {
				if spans%2 != 0 {
					t.Errorf("trace %x lacks its publish or delivery span", id)
				}
			}
		})
	}
}

func TestStalledCollectorCostsOnlySpans(t *testing.T) {
	p, client, metrics := start(t, Config{Endpoint: serve(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}))})
	for range 10 {
		roundTrip(t, client, messages(sampled, 500))
	}
	must(t, p.Close())
	if got := counters(t, metrics); got[""] != 0 || got[reasonQueueFull] == 0 || got[reasonQueueFull]+got[reasonExportFailed] != 10_000 {
		t.Errorf("got the counters %v, want 10,000 dropped spans", got)
	}
}

func TestTemporaryFailureIsRetriedAndRejectedSpansAreCounted(t *testing.T) {
	t.Setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "2")
	var requests atomic.Int32
	p, client, metrics := start(t, Config{Endpoint: serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte{0x0a, 2, 0x08, 1}) // partial_success { rejected_spans: 1 }
	}))})
	roundTrip(t, client, messages(sampled, 1))
	must(t, p.provider.ForceFlush(t.Context()))
	if got := counters(t, metrics); got[""] != 1 || got[reasonExportFailed] != 1 {
		t.Errorf("got the counters %v, want one exported and one dropped span", got)
	}
}

func TestSettingsTakePrecedenceOverTheEnvironment(t *testing.T) {
	var c collector
	server := httptest.NewTLSServer(&c)
	defer server.Close()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", server.URL+"/env")
	t.Setenv("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20env")
	t.Setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", ca)
	t.Setenv("OTEL_SERVICE_NAME", "env")
	for want, config := range map[string]Config{
		"env":  {Enabled: true},
		"file": {Endpoint: server.URL + "/file/", Headers: "a=b, authorization=Bearer%20file", ServiceName: "file", CAFile: ca},
	} {
		p, client, _ := start(t, config)
		roundTrip(t, client, messages(sampled, 1))
		must(t, p.provider.ForceFlush(t.Context()))
		if r := c.request; r.URL.Path != "/"+want+"/v1/traces" || r.Header.Get("Authorization") != "Bearer "+want || c.resource["service.name"] != want {
			t.Errorf("%s: got the path %s, headers %v and resource %v", want, r.URL.Path, r.Header, c.resource)
		}
	}
	if New().Enabled() {
		t.Error("the environment alone enabled the plugin")
	}
	t.Setenv("OTEL_SDK_DISABLED", "true")
	if (&Plugin{config: Config{Enabled: true}}).Enabled() {
		t.Error("OTEL_SDK_DISABLED did not disable the plugin")
	}
}

func TestInvalidSettingsAreRejected(t *testing.T) {
	for _, c := range []Config{{Endpoint: "collector:4318"}, {Headers: "secret"}, {Headers: "a=secret%0A"}, {CertFile: "cert.pem"}} {
		if err := c.Validate(); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%+v: got the error %v", c, err)
		}
	}
}

func TestValidateChecksTheEnvironmentIfTracingIsEnabled(t *testing.T) {
	for _, name := range []string{
		"OTEL_EXPORTER_OTLP_PROTOCOL", "OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_HEADERS", "OTEL_EXPORTER_OTLP_TIMEOUT",
		"OTEL_RESOURCE_ATTRIBUTES",
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, "invalid")
			must(t, new(Config).Validate())
			if err := (&Config{Enabled: true}).Validate(); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("got the error %v, want one that names the variable", err)
			}
		})
	}
}

func FuzzRejectedSpans(f *testing.F) {
	f.Add([]byte{0x0a, 2, 0x08, 1})
	f.Fuzz(func(_ *testing.T, response []byte) { rejectedSpans(response) })
}

// BenchmarkRoundTrip measures publishing, receiving and deleting a batch of ten messages, including the span export.
func BenchmarkRoundTrip(b *testing.B) {
	for _, mode := range []string{"disabled", "unsampled", "sampled"} {
		b.Run(mode, func(b *testing.B) {
			var client *core.Client
			if mode == "disabled" {
				client = openEngine(b)
			} else {
				_, client, _ = start(b, Config{Endpoint: serve(b, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					_, _ = io.Copy(io.Discard, r.Body)
				}))})
			}
			msgs := messages(sampled, 10)
			if mode == "unsampled" {
				msgs = messages(strings.TrimSuffix(sampled, "1")+"0", 10)
			}
			b.ReportAllocs()
			for b.Loop() {
				roundTrip(b, client, msgs)
			}
		})
	}
}
