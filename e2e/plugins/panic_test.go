package plugins

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/plugins"
)

// saboteur is a plugin that makes the core panic in one of its hooks.
type saboteur struct{ hook string }

func (s saboteur) reach(hook string) {
	if hook == s.hook {
		_, _ = new(core.Client).Stats(context.Background(), "q") // the client has no engine
	}
}

func (saboteur) Name() string                       { return "saboteur" }
func (saboteur) Config() any                        { return nil }
func (saboteur) Describe(chan<- *prometheus.Desc)   {}
func (s saboteur) Collect(chan<- prometheus.Metric) { s.reach("collector") }
func (s saboteur) Observe(event.Event)              { s.reach("observer") }

func (s saboteur) Init(h plugins.Host) error {
	h.Admin("GET /route", http.HandlerFunc(func(http.ResponseWriter, *http.Request) { s.reach("route") }))
	return h.Metrics.Register(s)
}

func (s saboteur) BeforePublish(context.Context, core.Principal, *core.Target, *core.Message) error {
	s.reach("interceptor")
	return nil
}

// Write is the broker's log. It panics inside the core, when that records a queue that a client has created.
func (s saboteur) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "action=queue.create") && strings.Contains(string(line), "protocol="+s.hook) {
		panic("bug")
	}
	return len(line), nil
}

func TestPanicInTheCoreEndsTheProcess(t *testing.T) {
	const variable = "LEASEMQ_TEST_PANIC"
	if hook := os.Getenv(variable); hook != "" {
		useEveryHook(t, saboteur{hook})
		return
	}
	for _, hook := range []string{"sqs", "stomp", "interceptor", "observer", "route", "collector", "nowhere"} {
		t.Run(hook, func(t *testing.T) {
			child := exec.Command(os.Args[0], "-test.run=^TestPanicInTheCoreEndsTheProcess$", fmt.Sprint("-test.timeout=", time.Minute))
			child.Env = append(os.Environ(), variable+"="+hook)
			out, err := child.CombinedOutput()
			crashed := child.ProcessState.ExitCode() == 2 && strings.Contains(string(out), "crash.Now")
			if hook == "nowhere" && err != nil || hook != "nowhere" && !crashed {
				t.Errorf("the process ended with %v:\n%s", err, out)
			}
		})
	}
}

func useEveryHook(t *testing.T, s saboteur) {
	n, err := broker.Run(t.Context(), broker.WithLogger(slog.New(slog.NewTextHandler(s, nil))),
		broker.WithPlugins(append(broker.Standard(), s)...))
	check(t, err)
	sqs, err := harness.TryDialSQS(t, n.Addr("sqs"))
	check(t, err)
	sqs.CreateQueue(t, "first", nil)
	harness.DialSTOMP(t, n.Addr("stomp")).Must(t, "SEND", "body", "destination", "/queue/second")
	for _, path := range []string{"/api/v1/plugins/saboteur/route", "/metrics"} {
		_, _, err := harness.Get(t, "http://"+n.Addr("admin")+path)
		check(t, err)
	}
	check(t, n.Close()) // waits for the observer
}
