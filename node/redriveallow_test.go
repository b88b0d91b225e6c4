package node_test

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// dlqAllowing returns the configuration of a dead-letter queue. Its RedriveAllowPolicy allows only the given source
// queues.
func dlqAllowing(name string, sources ...string) configs.Queue {
	policy := `{"redrivePermission":"denyAll"}`
	if len(sources) > 0 {
		policy = `{"redrivePermission":"byQueue","sourceQueueArns":["arn:aws:sqs:us-east-1:000000000000:` + strings.Join(sources, `","arn:aws:sqs:us-east-1:000000000000:`) + `"]}`
	}
	return configs.Queue{Name: name, SQSAttributes: map[string]string{"RedriveAllowPolicy": policy}}
}

func deadLettersTo(name string) settings.QueueConfig {
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Redelivery = settings.Redelivery{DeadLetterQueue: name, MaxReceives: 3}
	return cfg
}

func source(name, deadLetter string) configs.Queue {
	return configs.Queue{Name: name, DeadLetter: configs.DeadLetter{Queue: deadLetter, MaxReceives: new(3)}}
}

// RedriveAllowPolicy restricts which queues may use a dead-letter queue. Although the policy is an SQS attribute, it
// also applies to the admin API and the in-process client.
func TestRedriveAllowPolicyAppliesToAllAPIs(t *testing.T) {
	node := run(t, broker.Edit(func(c *configs.Config) {
		c.Queues = []configs.Queue{dlqAllowing("none"), dlqAllowing("some", "in"), {Name: "plain"}}
	}))
	rest := func(method, path, body string, want int) {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), method, "http://"+node.Addr("admin")+"/api/v1/queues"+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(response.Body)
		_ = response.Body.Close()
		if response.StatusCode != want || want == http.StatusBadRequest && !strings.Contains(string(text), "invalid_dead_letter_queue") {
			t.Errorf("%s %s %s: %d %s, want %d", method, path, body, response.StatusCode, text, want)
		}
	}
	rest("POST", "", `{"name":"out","settings":{"dead_letter":{"queue":"some","max_receives":2}}}`, http.StatusBadRequest)
	rest("POST", "", `{"name":"in","settings":{"dead_letter":{"queue":"some","max_receives":2}}}`, http.StatusCreated)
	rest("PATCH", "/plain", `{"dead_letter":{"queue":"none","max_receives":2}}`, http.StatusBadRequest)
	rest("PATCH", "/in", `{"dead_letter":{"queue":"none","max_receives":2}}`, http.StatusBadRequest)
	rest("PATCH", "/in", `{"delay":"1s"}`, http.StatusOK)

	c := node.Client()
	if _, _, err := c.Declare(t.Context(), "x", deadLettersTo("none")); !errors.Is(err, core.ErrDeadLetterQueue) {
		t.Errorf("Declare with a forbidden dead-letter queue returned %v, want ErrDeadLetterQueue", err)
	}
	toNone := func(cfg *settings.QueueConfig) error { *cfg = deadLettersTo("none"); return nil }
	if _, err := c.Configure(t.Context(), "plain", toNone); !errors.Is(err, core.ErrDeadLetterQueue) {
		t.Errorf("Configure with a forbidden dead-letter queue returned %v, want ErrDeadLetterQueue", err)
	}
	if got := config(t, node, "plain").Redelivery.DeadLetterQueue; got != "" {
		t.Errorf("a rejected update still set the dead-letter queue to %q", got)
	}
	// Tightening a dead-letter queue's RedriveAllowPolicy must not block updates to its existing source queues. Here,
	// queue "in" already uses the dead-letter queue "some". Change the policy of "some" to deny all sources, then check
	// that "in" can still be updated.
	if _, err := c.Configure(t.Context(), "some", func(cfg *settings.QueueConfig) error {
		cfg.Attributes = config(t, node, "none").Attributes
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	rest("PATCH", "/in", `{"delay":"2s"}`, http.StatusOK)
}

// The configuration declares queue "a" with a dead-letter queue whose RedriveAllowPolicy does not allow "a". The
// outcome depends on where that policy comes from:
//   - If it is in the configuration, startup fails.
//   - If it is only in the store, a client may have set it. The node logs an error and starts without queue "a".
func TestRedriveAllowPolicyAtStartup(t *testing.T) {
	err := startError(t, broker.Edit(func(c *configs.Config) {
		c.Queues = []configs.Queue{source("a", "dead"), dlqAllowing("dead", "b"), source("b", "dead")}
	}))
	if text := err.Error(); !strings.Contains(text, "queues.a.dead_letter.queue: ") || strings.Contains(text, "queues.b.") {
		t.Errorf("Run = %q, want an error for queue a only", text)
	}

	dir := t.TempDir()
	var log logs
	node, err := broker.Run(t.Context(), withQueues(dir, &log)...)
	if err != nil {
		t.Fatal(err)
	}
	command(t, node, "POST", "queues",
		`{"name": "dead", "settings": {"sqs_attributes": {"RedriveAllowPolicy": "{\"redrivePermission\": \"denyAll\"}"}}}`)
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}
	node = run(t, withQueues(dir, &log, source("a", "dead"), configs.Queue{Name: "dead"}, configs.Queue{Name: "c"})...)
	if _, err := node.Client().Queue(t.Context(), "a"); !errors.Is(err, core.ErrNoQueue) {
		t.Errorf("Queue(a) = %v, want ErrNoQueue", err)
	}
	config(t, node, "c")
	if logged := log.lines("queue=a "); len(logged) != 1 || !strings.Contains(logged[0], "level=ERROR") {
		t.Errorf("log lines = %q, want one error", logged)
	}
}
