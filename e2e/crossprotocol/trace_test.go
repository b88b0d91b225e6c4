package crossprotocol

import (
	"crypto/md5"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/eclipse/paho.golang/packets"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

const producerSpanID = "00f067aa0ba902b7"

// traceOf returns the trace context for the message with the given body.
func traceOf(body string) headers {
	return headers{
		"traceparent": fmt.Sprintf("00-%x-%s-01", md5.Sum([]byte(body)), producerSpanID),
		"tracestate":  "vendor=a:1;b,tenant@other=x/y",
		"baggage":     "user=Ann%20Lee;p=1,region=eu",
	}
}

// wantTraces checks that count messages arrived, each with the trace context that belongs to its body.
func wantTraces(t *testing.T, got map[string]headers, count int) {
	t.Helper()
	if len(got) != count {
		t.Errorf("received %v, want %d messages", got, count)
	}
	for body, h := range got {
		for name, want := range traceOf(body) {
			if h[name] != want {
				t.Errorf("message %q has %s %q, want %q", body, name, h[name], want)
			}
		}
	}
}

// sendFromAll sends one message per client to the queue, and returns the number of messages.
func sendFromAll(t *testing.T, n *harness.Node, queue string) int {
	for _, c := range traceClients() {
		c.send(t, n, queue, queue+" from "+c.name, traceOf(queue+" from "+c.name))
	}
	return len(traceClients())
}

// publishFromAll publishes one retained message per client below the topic, and returns the number of messages.
func publishFromAll(t *testing.T, n *harness.Node, topic string) int {
	for _, c := range traceClients() {
		c.publish(t, n, topic+"/"+c.name, topic+" from "+c.name, traceOf(topic+" from "+c.name))
	}
	return len(traceClients())
}

// deadLetterFromAll sends one message per client to the source queue, and moves the messages to the dead-letter queue.
func deadLetterFromAll(t *testing.T, n *harness.Node, source, dlq string) int {
	harness.DialSQS(t, n).CreateQueue(t, source, headers{
		"RedrivePolicy": `{"maxReceiveCount":5,"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:` + dlq + `"}`,
	})
	count := sendFromAll(t, n, source)
	for _, m := range receiveREST(t, n, source, count) {
		postREST(t, n, "queues/"+source+"/settle", map[string]any{"settlements": []headers{{"receipt": m.Receipt, "action": "dead_letter"}}}, nil)
	}
	return count
}

// traceRoutes maps the name of each route to a function that creates the given queue, fills the queue over that route,
// and returns the number of messages.
func traceRoutes(n *harness.Node) map[string]func(t *testing.T, queue string) int {
	create := func(t *testing.T, queue string) { harness.DialSQS(t, n).CreateQueue(t, queue, nil) }
	bind := func(t *testing.T, queue string) {
		create(t, queue)
		postREST(t, n, "topics/bindings", headers{"filter": queue + "/#", "queue": queue}, nil)
	}
	return map[string]func(*testing.T, string) int{
		"queue": func(t *testing.T, queue string) int {
			create(t, queue)
			return sendFromAll(t, n, queue)
		},
		"topic": func(t *testing.T, queue string) int {
			bind(t, queue)
			return publishFromAll(t, n, queue)
		},
		"delay": func(t *testing.T, queue string) int {
			harness.CLI(t, n, "queue", "create", queue, "--delay", "20ms")
			return sendFromAll(t, n, queue)
		},
		"delayed-topic": func(t *testing.T, queue string) int {
			bind(t, queue)
			harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", queue, pairs(traceOf(queue), "destination", "/topic/"+queue+".a", "x-delay", "20")...)
			return 1
		},
		"transaction": func(t *testing.T, queue string) int {
			bind(t, queue)
			stomp := harness.DialSTOMP(t, n.STOMP)
			stomp.Must(t, "BEGIN", "", "transaction", "tx")
			for _, to := range []string{"/queue/" + queue, "/topic/" + queue + ".a"} {
				stomp.Must(t, "SEND", to, pairs(traceOf(to), "destination", to, "transaction", "tx")...)
			}
			stomp.Must(t, "COMMIT", "", "transaction", "tx")
			return 2
		},
		"dead-letter": func(t *testing.T, queue string) int {
			create(t, queue)
			return deadLetterFromAll(t, n, queue+"-source", queue)
		},
		"redrive": func(t *testing.T, queue string) int {
			create(t, queue+"-dlq")
			count := deadLetterFromAll(t, n, queue, queue+"-dlq")
			postREST(t, n, "queues/"+queue+"-dlq/tasks", adminapi.TaskRequest{}, nil)
			return count
		},
	}
}

// TestTraceContextSurvivesEveryPairOfProtocols also checks the spans that the broker exports for those messages.
func TestTraceContextSurvivesEveryPairOfProtocols(t *testing.T) {
	tier.Integration(t)
	endpoint, exported := startCollector(t)
	n := harness.StartNode(t, harness.WithAllProtocols("--memory", "--set", "otel.endpoint="+endpoint)...)
	consumers := map[string]string{} // the consumer's protocol by message body
	for route, fill := range traceRoutes(n) {
		for _, to := range traceClients() {
			t.Run(route+"/"+to.name, func(t *testing.T) {
				queue := route + "-" + to.name
				count := fill(t, queue)
				got := to.receive(t, n, queue, count)
				wantTraces(t, got, count)
				for body := range got {
					consumers[body] = to.protocol
				}
			})
		}
	}
	t.Run("retained", func(t *testing.T) {
		count := publishFromAll(t, n, "retained")
		wantTraces(t, receiveMQTT(t, n, "retained/#", count), count)
		wantTraces(t, receiveSTOMP(t, n, "/topic/retained.*", count), count)
	})
	if code := n.Stop(); code != 0 {
		t.Fatalf("exit code %d\n%s", code, n.Log)
	}
	for body, protocol := range consumers {
		wantSpans(t, exported(), body, protocol)
	}
}

// wantSpans checks that the producer's span is the parent of one publish span, and of a delivery span for the protocol.
func wantSpans(t *testing.T, all []*tracepb.Span, body, protocol string) {
	t.Helper()
	sends, delivered, id := 0, false, md5.Sum([]byte(body))
	for _, s := range all {
		if !slices.Equal(s.TraceId, id[:]) {
			continue
		}
		if fmt.Sprintf("%x", s.ParentSpanId) != producerSpanID || s.TraceState != traceOf(body)["tracestate"] ||
			s.Status.GetCode() == tracepb.Status_STATUS_CODE_ERROR {
			t.Errorf("message %q has the unexpected span %v", body, s)
		}
		if s.Kind == tracepb.Span_SPAN_KIND_PRODUCER {
			sends++
		}
		spanProtocol := ""
		for _, a := range s.Attributes {
			if a.Key == "network.protocol.name" {
				spanProtocol = a.Value.GetStringValue()
			}
		}
		delivered = delivered || s.Kind == tracepb.Span_SPAN_KIND_CONSUMER && spanProtocol == protocol
	}
	if sends != 1 || !delivered {
		t.Errorf("message %q: %d publish spans, want 1; has a delivery span for protocol %q: %v", body, sends, protocol, delivered)
	}
}

// startCollector starts an OTLP/HTTP receiver. The returned function lists the spans that have arrived.
func startCollector(t *testing.T) (endpoint string, exported func() []*tracepb.Span) {
	var mu sync.Mutex
	var spans []*tracepb.Span
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var data tracepb.TracesData
		if body, err := io.ReadAll(r.Body); err != nil || proto.Unmarshal(body, &data) != nil {
			t.Errorf("invalid export request (read error: %v)", err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		spans = append(spans, data.ResourceSpans[0].ScopeSpans[0].Spans...)
	}))
	t.Cleanup(server.Close)
	return server.URL, func() []*tracepb.Span {
		mu.Lock()
		defer mu.Unlock()
		return spans
	}
}

func TestTraceContextTakesPrecedenceWithinTheSQSAttributeLimit(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	harness.DialSQS(t, n).CreateQueue(t, "q", nil)
	var properties []string
	for _, name := range strings.Split("abcdefghijkl", "") {
		properties = append(properties, name, "value")
	}
	want := traceOf("body")
	publishMQTT(t, n, harness.Publication{Topic: topicOf(t, n, "q"), Body: "body", Edit: func(p *packets.Properties) {
		p.ContentType, p.ResponseTopic, p.CorrelationData = "text/plain", "reply", []byte{1}
	}}, pairs(want, properties...)...)
	got := receiveSQSJSON(t, n, "q", 1)["body"]
	if len(got) != 10 || got["traceparent"] != want["traceparent"] || got["tracestate"] != want["tracestate"] {
		t.Errorf("got the attributes %v, want ten that include the trace context", got)
	}
}

func TestInvalidAndRepeatedTraceParentsAreDelivered(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	for _, to := range traceClients() {
		harness.DialSQS(t, n).CreateQueue(t, to.name, nil)
		repeated := []string{"traceparent", "not a trace", "traceparent", "second"}
		publishMQTT(t, n, harness.Publication{Topic: topicOf(t, n, to.name), Body: "mqtt"}, repeated...)
		harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", "stomp", append(repeated, "destination", "/queue/"+to.name)...)
		got := to.receive(t, n, to.name, 2)
		if got["mqtt"]["traceparent"] != "not a trace" || got["stomp"]["traceparent"] != "not a trace" {
			t.Errorf("%s received %v, want the first traceparent unchanged", to.name, got)
		}
	}
}
