package combinations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// servicesConfig takes the URL of the worker.
const servicesConfig = `
queues:
  history-batches: {history: 1h}
  history-sns: {history: 1h}
  history-trigger: {history: 1h, visibility_timeout: 0s, dead_letter: {queue: dead, max_receives: 1}}
  rate-batches: {delivery_rate: 9/s}
  rate-sns: {delivery_rate: 1/h}
  rate-trigger: {delivery_rate: 9/s}
  schedule-batches: {}
  schedule-sns: {}
  schedule-trigger: {}
  bystander: {}
  dead: {}
sns:
  topics:
    - {name: history, subscriptions: [{queue: history-sns}]}
    - {name: rate, subscriptions: [{queue: rate-sns}, {queue: bystander}]}
    - name: schedule
      subscriptions: [{queue: schedule-sns, filter_policy: '{"color": ["red"]}'}]
triggers:
  - {queue: history-trigger, url: %[1]s/history-trigger, format: lambda}
  - {queue: rate-trigger, url: %[1]s/rate-trigger, format: lambda}
  - {queue: schedule-trigger, url: %[1]s/schedule-trigger, format: lambda}
`

// TestServices crosses histories, delivery rates and schedules with batches, SNS and triggers.
func TestServices(t *testing.T) {
	tier.Integration(t)
	f := &function{calls: map[string][]call{}}
	server := httptest.NewServer(f)
	t.Cleanup(server.Close)
	path := filepath.Join(t.TempDir(), "broker.yaml")
	if err := os.WriteFile(path, fmt.Appendf(nil, servicesConfig, server.URL), 0o600); err != nil {
		t.Fatal(err)
	}
	n := harness.StartNode(t, "--memory", "--config", path)
	for queue, test := range map[string]func(*services){
		"history-batches":  (*services).replayBatchThatWasDeletedInReverse,
		"history-sns":      (*services).replayEnvelopeUnchanged,
		"history-trigger":  (*services).replayWhatTheFunctionAccepted,
		"rate-batches":     (*services).receiveWholeBatches,
		"rate-sns":         (*services).limitOnlyOneSubscriber,
		"rate-trigger":     (*services).invokeWithWholeBatches,
		"schedule-batches": (*services).receiveRunsInOneBatch,
		"schedule-sns":     (*services).filterAndWrapRuns,
		"schedule-trigger": (*services).invokeForEachRun,
	} {
		t.Run(queue, func(t *testing.T) {
			t.Parallel()
			test(&services{T: t, node: n, sqs: harness.DialSQS(t, n), function: f, queue: queue})
		})
	}
}

func (s *services) replayBatchThatWasDeletedInReverse() {
	sent := numbers(10)
	s.sendBatch(sent...)
	got := s.receive(s.queue)
	slices.Reverse(got)
	s.deleteBatch(got)
	s.cli("queue", "replay", s.queue, "--until", "2999-01-01T00:00:00Z")
	s.awaitMessages(s.queue, len(sent))
	s.expect("the copies", bodies(s.receive(s.queue)), sent...)
}

func (s *services) replayEnvelopeUnchanged() {
	s.cli("topic", "pub", "sns/history", "order-1")
	got := s.receive(s.queue)
	s.expect("the messages in the envelopes", s.unwrap(got), "order-1")
	s.deleteBatch(got)
	s.cli("queue", "replay", s.queue, "--text", "order-1")
	s.expect("the copies", bodies(s.receive(s.queue)), got[0].Body)
}

func (s *services) replayWhatTheFunctionAccepted() {
	s.sendBatch("good", "bad")
	s.awaitMessages("dead", 1)
	for body, outcome := range map[string]string{"good": "acknowledged", "bad": "dead_lettered"} {
		s.await("the entry of "+body, func() bool {
			return strings.Contains(s.cli("queue", "export", s.queue, "--history", "--outcome", outcome), `"`+body+`"`)
		})
	}
	s.cli("queue", "replay", s.queue, "--until", "2999-01-01T00:00:00Z")
	s.expect("the function's messages", s.awaitInvoked(3), "good", "bad", "good")
}

func (s *services) receiveWholeBatches() {
	for range 2 {
		s.sendBatch(numbers(10)...)
	}
	began := time.Now()
	for range 2 {
		s.expect("the messages of a batch", bodies(s.receive(s.queue)), numbers(10)...)
	}
	if took := time.Since(began); took < time.Second {
		s.Errorf("20 messages took only %v at 9/s", took)
	}
}

func (s *services) limitOnlyOneSubscriber() {
	for _, body := range numbers(3) {
		s.cli("topic", "pub", "sns/rate", body)
	}
	s.expect("the bystander's messages", s.unwrap(s.receive("bystander")), numbers(3)...)
	s.expect("the messages within the rate", s.unwrap(s.receive(s.queue)), "0")
	if more, err := s.sqs.Receive(s.queue, 10, 0); err != nil || len(more) > 0 {
		s.Errorf("got %d messages beyond the rate, and the error %v", len(more), err)
	}
	s.awaitMessages(s.queue, 2)
}

func (s *services) invokeWithWholeBatches() {
	began := time.Now()
	for range 2 {
		s.sendBatch(numbers(10)...)
	}
	s.awaitInvoked(20)
	calls := s.function.callsOf(s.queue)
	if took := calls[len(calls)-1].at.Sub(began); len(calls) != 2 || took < time.Second {
		s.Errorf("20 messages took %d calls and %v at 9/s, want two calls a second apart", len(calls), took)
	}
}

func (s *services) receiveRunsInOneBatch() {
	s.schedule("/queue/"+s.queue, "tick")
	s.awaitMessages(s.queue, 3)
	got := s.receive(s.queue)
	s.expect("the runs", bodies(got), "tick", "tick", "tick")
	ids := map[string]bool{}
	jobs := map[string]bool{}
	for _, m := range got {
		ids[m.MessageId] = true
		jobs[m.MessageAttributes["scheduledJobId"].StringValue] = true
	}
	if len(ids) != 3 || len(jobs) != 1 || jobs[""] {
		s.Errorf("the runs have the IDs %v and the job IDs %v, want three and one", ids, jobs)
	}
	s.deleteBatch(got)
}

func (s *services) filterAndWrapRuns() {
	s.schedule("/topic/sns.schedule", "unwanted", "color", "blue")
	s.schedule("/topic/sns.schedule", "tick", "color", "red")
	s.awaitMessages(s.queue, 3)
	s.expect("the messages in the envelopes", s.unwrap(s.receive(s.queue)), "tick", "tick", "tick")
}

func (s *services) invokeForEachRun() {
	s.schedule("/queue/"+s.queue, "tick")
	s.expect("the function's messages", s.awaitInvoked(3), "tick", "tick", "tick")
}

// services is one subtest of TestServices.
type services struct {
	*testing.T
	node     *harness.Node
	sqs      *harness.SQSClient
	function *function
	queue    string
}

func (s *services) cli(args ...string) string {
	s.Helper()
	return harness.CLI(s.T, s.node, args...)
}

func (s *services) expect(what string, got []string, want ...string) {
	s.Helper()
	if !slices.Equal(got, want) {
		s.Fatalf("%s are %q, want %q", what, got, want)
	}
}

func (s *services) await(what string, condition func() bool) {
	s.Helper()
	if err := harness.Eventually(time.Minute, func() (bool, error) { return condition(), nil }); err != nil {
		s.Fatalf("waiting for %s: %v", what, err)
	}
}

func (s *services) awaitMessages(queue string, n int) {
	s.Helper()
	s.await(fmt.Sprint(n, " messages in ", queue), func() bool {
		return s.sqs.Attributes(s.T, queue)["ApproximateNumberOfMessages"] == strconv.Itoa(n)
	})
}

// awaitInvoked waits until the function has had n messages, and returns their bodies.
func (s *services) awaitInvoked(n int) (all []string) {
	s.Helper()
	s.await("the function", func() bool {
		all = nil
		for _, c := range s.function.callsOf(s.queue) {
			all = append(all, bodies(c.Records)...)
		}
		return len(all) >= n
	})
	return all
}

// schedule creates a schedule with three runs.
func (s *services) schedule(destination, body string, headers ...string) {
	headers = append(headers, "destination", destination, "AMQ_SCHEDULED_PERIOD", "20", "AMQ_SCHEDULED_REPEAT", "2")
	harness.DialSTOMP(s.T, s.node.STOMP).Must(s.T, "SEND", body, headers...)
}

func (s *services) sendBatch(bodies ...string) {
	var entries []object
	for _, body := range bodies {
		entries = append(entries, object{"MessageBody": body})
	}
	s.callBatch("SendMessageBatch", entries)
}

func (s *services) deleteBatch(messages []harness.SQSMessage) {
	var entries []object
	for _, m := range messages {
		entries = append(entries, object{"ReceiptHandle": m.ReceiptHandle})
	}
	s.callBatch("DeleteMessageBatch", entries)
}

func (s *services) callBatch(action string, entries []object) {
	for i, entry := range entries {
		entry["Id"] = strconv.Itoa(i)
	}
	var out struct{ Failed []any }
	if err := s.sqs.Call(action, object{"QueueUrl": s.queue, "Entries": entries}, &out); err != nil || len(out.Failed) > 0 {
		s.Fatalf("%s: error %v, failed entries %v", action, err, out.Failed)
	}
}

func (s *services) receive(queue string) []harness.SQSMessage {
	s.Helper()
	got, err := s.sqs.Receive(queue, 10, 20)
	if err != nil {
		s.Fatal(err)
	}
	return got
}

// unwrap returns the messages in SNS envelopes.
func (s *services) unwrap(envelopes []harness.SQSMessage) (all []string) {
	for _, m := range envelopes {
		var envelope struct{ Message string }
		if err := json.Unmarshal([]byte(m.Body), &envelope); err != nil {
			s.Fatalf("%q is no envelope: %v", m.Body, err)
		}
		all = append(all, envelope.Message)
	}
	return all
}

func bodies(messages []harness.SQSMessage) (all []string) {
	for _, m := range messages {
		all = append(all, m.Body)
	}
	return all
}

func numbers(n int) (all []string) {
	for i := range n {
		all = append(all, strconv.Itoa(i))
	}
	return all
}

// function is a Lambda function that fails the messages with the body "bad". The path of its URL names the queue.
type function struct {
	mu    sync.Mutex
	calls map[string][]call
}

type call struct {
	Records []harness.SQSMessage
	at      time.Time
}

func (f *function) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := call{at: time.Now()}
	if err := json.NewDecoder(r.Body).Decode(&c); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	var failures []object
	for _, m := range c.Records {
		if m.Body == "bad" {
			failures = append(failures, object{"itemIdentifier": m.MessageId})
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	queue := r.URL.Path[1:]
	f.calls[queue] = append(f.calls[queue], c)
	_ = json.NewEncoder(w).Encode(object{"batchItemFailures": failures}) // a lost response shows as a repeated call
}

func (f *function) callsOf(queue string) []call {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.calls[queue]
}
