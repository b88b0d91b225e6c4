package trigger

import (
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/plugins"
)

// history lists the batches that a worker has received, with each message's receive count.
func history(w *testWorker) string {
	var batches []string
	for _, c := range w.received() {
		var batch []string
		for _, r := range c.records {
			batch = append(batch, r.Body+"#"+r.Attributes["ApproximateReceiveCount"])
		}
		slices.Sort(batch)
		batches = append(batches, strings.Join(batch, " "))
	}
	return strings.Join(batches, ", ")
}

func TestPartialFailureRetriesOnlyTheNamedMessages(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 2)
	f.send("q", "a", "b", "c")
	w := f.startWorker(func(w http.ResponseWriter, c call) { failItems(w, c, "b") })
	f.start(Trigger{Queue: "q", URL: w.url(), Format: formatLambda})
	if dead := f.drained("q"); !slices.Equal(dead, []string{"b"}) || history(w) != "a#1 b#1 c#1, b#2" {
		t.Errorf("got the dead letters %q after %s", dead, history(w))
	}
}

func TestRequestsFollowTheDeliveryRate(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 2, func(c *settings.QueueConfig) { c.DeliveryRate = "50/s" })
	f.send("q", slices.Repeat([]string{"m"}, 16)...)
	w := f.startWorker(func(http.ResponseWriter, call) {})
	start := time.Now()
	f.start(Trigger{Queue: "q", URL: w.url()})
	w.awaitCalls(t, 16)
	if took := time.Since(start); took < 190*time.Millisecond { // 6 at once, then one every 20 ms
		t.Errorf("16 requests took only %v", took)
	}
}

func TestLaterMessagesOfAFailedGroupCountNoAttempt(t *testing.T) {
	for name, c := range map[string]struct {
		handle     func(http.ResponseWriter, call)
		dead, want string
	}{
		"named":      {func(w http.ResponseWriter, c call) { failItems(w, c, "a2", "a3") }, "a2 a3", "a1#1 a2#1 a3#1 b1#1, a3#1"},
		"not named":  {func(w http.ResponseWriter, c call) { failItems(w, c, "a2") }, "a2", "a1#1 a2#1 a3#1 b1#1, a3#1"},
		"whole call": {respond(500, ""), "a1 a2 a3 b1", "a1#1 a2#1 a3#1 b1#1, a2#1 a3#1, a3#1"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.declare("q.fifo", 1)
			f.send("q.fifo", "a1", "a2", "a3", "b1")
			w := f.startWorker(c.handle)
			f.start(Trigger{Queue: "q.fifo", URL: w.url(), Format: formatLambda})
			dead := f.drained("q.fifo")
			slices.Sort(dead)
			if strings.Join(dead, " ") != c.dead || history(w) != c.want {
				t.Errorf("got the dead letters %q after %s", dead, history(w))
			}
		})
	}
}

func TestGroupHasOneRequestAtATime(t *testing.T) {
	f := newFixture(t)
	f.declare("q.fifo", 1)
	f.send("q.fifo", "a1", "a2", "b1", "b2")
	proceed := make(chan struct{})
	w := f.startWorker(func(_ http.ResponseWriter, c call) {
		if c.body == "a1" {
			<-proceed
		}
	})
	f.start(Trigger{Queue: "q.fifo", URL: w.url(), Concurrency: 4})
	await(t, "the other group", func() bool { return f.stats("q.fifo").Messages == 2 })
	close(proceed)
	if calls := w.awaitCalls(t, 4); calls[3].body != "a2" {
		t.Errorf("the last message was %s", calls[3].body)
	}
}

func TestFailedMessageWaitsForTheVisibilityTimeout(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 5, func(c *settings.QueueConfig) { c.VisibilityTimeout = time.Hour })
	f.declare("backoff", 5, func(c *settings.QueueConfig) {
		c.VisibilityTimeout = time.Hour
		c.Redelivery.InitialDelay = time.Millisecond
	})
	f.send("q", "once")
	f.send("backoff", "again")
	w := f.startWorker(respond(500, ""))
	f.start(Trigger{Queue: "q", URL: w.url()}, Trigger{Queue: "backoff", URL: w.url()})
	f.drained("backoff")
	await(t, "the backoff", func() bool { return f.stats("q").Backoff == 1 })
	if n := len(w.received()); n != 1+5 {
		t.Errorf("got %d calls", n)
	}
}

// Handlers often choose their own backoff with ChangeMessageVisibility before they report a failure.
func TestHandlerCanChangeTheVisibility(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 3, func(c *settings.QueueConfig) { c.VisibilityTimeout = time.Hour })
	f.send("q", "job")
	w := f.startWorker(func(w http.ResponseWriter, c call) {
		change := core.Settlement{Handle: c.records[0].ReceiptHandle, Action: core.SettleExtend, Delay: time.Second}
		errs, err := f.client.Settle(c.Context(), "q", []core.Settlement{change}, nil)
		if err = errors.Join(append(errs, err)...); err != nil {
			t.Error(err)
		}
		failItems(w, c, "job")
	})
	f.start(Trigger{Queue: "q", URL: w.url(), Format: formatLambda})
	await(t, "a dead letter", func() bool { return f.stats("dead-q").Messages == 1 })
	if history(w) != "job#1, job#2, job#3" {
		t.Errorf("got %s", history(w))
	}
}

func TestOutageCountsNoAttempt(t *testing.T) {
	for _, status := range []int{0, http.StatusTooManyRequests, http.StatusServiceUnavailable} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			f := newFixture(t)
			f.declare("q", 1)
			f.send("q", strings.Fields("a b c d e f g h")...)
			var up atomic.Bool
			w := f.newWorker(func(w http.ResponseWriter, _ call) {
				if status != 0 && !up.Load() {
					w.WriteHeader(status)
				}
			})
			address := w.Listener.Addr().String()
			if status == 0 { // the connection fails before the request can be sent
				w.Listener = refusingListener{w.Listener, &up}
				w.StartTLS()
			} else {
				w.Start()
			}
			f.start(Trigger{Queue: "q", URL: w.url(), Concurrency: 4, CAFile: caFile(t, w)})
			if text := f.awaitFinding("q", "trigger_unreachable"); !strings.Contains(text, address) {
				t.Errorf("the explanation does not name the worker: %s", text)
			}
			h := &(*f.plugin.running.Load())[0].health
			await(t, "growing pauses", func() bool { return h.currentPause() > 3*minPause })
			up.Store(true)
			if dead := f.drained("q"); dead != nil || f.plugin.ExplainQueue("q") != nil {
				t.Errorf("got the dead letters %q and the findings %v", dead, f.plugin.ExplainQueue("q"))
			}
			for _, c := range w.received() {
				if n := c.Header.Get("Leasemq-Receive-Count"); n != "1" {
					t.Errorf("%s has the receive count %s", c.body, n)
				}
			}
		})
	}
}

// refusingListener closes every connection until up is set.
type refusingListener struct {
	net.Listener
	up *atomic.Bool
}

func (l refusingListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || l.up.Load() {
			return c, err
		}
		_ = c.Close()
	}
}

// caFile returns a file with the worker's certificate, or "" if it has none.
func caFile(t *testing.T, w *testWorker) string {
	if w.TLS == nil {
		return ""
	}
	path := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: w.Certificate().Raw}), 0o600))
	return path
}

func TestMessagesThatAlwaysFailBlockNoOther(t *testing.T) {
	for _, status := range []int{http.StatusInternalServerError, http.StatusServiceUnavailable} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			f := newFixture(t)
			f.declare("q", 0, func(c *settings.QueueConfig) { c.Redelivery = settings.Redelivery{} })
			f.send("q", strings.Fields("bad bad bad bad bad bad good good")...)
			w := f.startWorker(func(w http.ResponseWriter, c call) {
				if c.body == "bad" {
					w.WriteHeader(status)
				}
			})
			f.start(Trigger{Queue: "q", URL: w.url()})
			await(t, "the other messages", func() bool { return f.stats("q").Messages == 6 })
		})
	}
}

func TestLongJobAfterARefusalBlocksNoOther(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 1)
	f.send("q", "first")
	var calls atomic.Int64
	w := f.startWorker(func(w http.ResponseWriter, c call) {
		if calls.Add(1) == 1 {
			w.WriteHeader(http.StatusTooManyRequests)
		} else if c.body == "first" {
			hang(w, c)
		}
	})
	f.start(Trigger{Queue: "q", URL: w.url(), Concurrency: 2})
	w.awaitCalls(t, 2)
	f.send("q", "second")
	w.awaitCalls(t, 3)
}

func TestHangingWorkerDelaysOnlyItsOwnQueue(t *testing.T) {
	f := newFixture(t)
	const capacity = 32 << 20
	f.host.Memory = budget.NewPool(capacity, slog.New(slog.DiscardHandler))
	f.declare("stuck", 1)
	f.declare("q", 1)
	large := strings.Repeat("x", 256<<10)
	for range 100 {
		f.send("stuck", large)
	}
	stuck := f.startWorker(hang)
	healthy := f.startWorker(nil)
	f.start(Trigger{Queue: "stuck", URL: stuck.url(), Concurrency: 100}, Trigger{Queue: "q", URL: healthy.url()})
	stuck.awaitCalls(t, 30) // more than would fit if a request kept its message after sending it
	for range 20 {
		f.send("q", large)
		f.drained("q")
	}
	if used := f.host.Memory.Stats().Used; used > capacity/4 || len(stuck.received()) == 100 {
		t.Errorf("%d requests hold %d bytes", len(stuck.received()), used)
	}
}

func TestTriggersWithOneURLShareTheConcurrency(t *testing.T) {
	f := newFixture(t)
	w := f.startWorker(func(http.ResponseWriter, call) { time.Sleep(time.Millisecond) })
	var triggers []Trigger
	for _, queue := range []string{"idle", "a", "b"} {
		f.declare(queue, 1)
		triggers = append(triggers, Trigger{Queue: queue, URL: w.url()})
	}
	f.send("a", strings.Fields(strings.Repeat("a ", 50))...)
	f.send("b", strings.Fields(strings.Repeat("b ", 50))...)
	f.start(triggers...)
	f.drained("a")
	f.drained("b")
	w.update(func() {
		if w.peak != 1 {
			t.Errorf("the worker had %d requests at once", w.peak)
		}
	})
}

func TestStopWaitsBrieflyAndCountsNoAttempt(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 1)
	f.send("q", "short", "long")
	w := f.startWorker(func(w http.ResponseWriter, c call) {
		if c.body == "long" {
			hang(w, c)
		}
		for f.plugin.running.Load() != nil { // finish only once the stop has begun
			time.Sleep(time.Millisecond)
		}
	})
	f.start(Trigger{Queue: "q", URL: w.url(), Concurrency: 2})
	w.awaitCalls(t, 2)
	await(t, "the trigger", func() bool { return f.plugin.running.Load() != nil })
	f.stop()
	got, err := f.client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 2}, nil)
	if err != nil || len(got) != 1 || string(got[0].Body) != "long" || got[0].State.Receives != 1 {
		t.Errorf("got %d messages, error %v; want the long one, as never received", len(got), err)
	}
	if used := f.host.Memory.Stats().Used; used != 0 {
		t.Errorf("%d bytes are still charged", used)
	}
}

func TestOperatorCanInterruptARequest(t *testing.T) {
	f := newFixture(t)
	tracked := make(chan plugins.Conn, 2)
	f.host.Track = func(c plugins.Conn) (func(), error) {
		tracked <- c
		return func() {}, nil
	}
	f.declare("q", 1)
	f.send("q", "job")
	var calls atomic.Int64
	w := f.startWorker(func(w http.ResponseWriter, c call) {
		if calls.Add(1) == 1 {
			hang(w, c)
		}
	})
	f.start(Trigger{Queue: "q", URL: w.url()})
	w.awaitCalls(t, 1)
	c := <-tracked
	if s := c.Info().Subscriptions[0]; s.Queue != "q" || s.Unacked != 1 {
		t.Errorf("the consumer is %+v", s)
	}
	c.Close(plugins.ErrClosedByOperator)
	if dead := f.drained("q"); dead != nil {
		t.Errorf("got the dead letters %q", dead)
	}
}

func TestReloadLetsARunningRequestFinish(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 1)
	f.send("q", "first", "second")
	proceed := make(chan struct{})
	w := f.startWorker(func(http.ResponseWriter, call) { <-proceed })
	f.start(Trigger{Queue: "q", URL: w.url()})
	w.awaitCalls(t, 1)

	other := f.startWorker(nil)
	must(t, f.plugin.Reload(&Config{[]Trigger{{Queue: "q", URL: w.url(), Headers: "Version=2"}, {Queue: "new", URL: other.url()}}}))
	f.declare("new", 1) // after its trigger
	f.send("new", "job")
	f.drained("new")
	close(proceed)
	f.drained("q")
	if calls := w.received(); len(calls) != 2 || calls[1].Header.Get("Version") != "2" || w.peak != 1 {
		t.Errorf("got %d calls, and %d at once", len(calls), w.peak)
	}
}

func TestTriggerOutlastsItsQueue(t *testing.T) {
	f := newFixture(t)
	w := f.startWorker(nil)
	f.start(Trigger{Queue: "q", URL: w.url()})
	for range 2 {
		f.declare("q", 1)
		f.send("q", "job")
		f.drained("q")
		await(t, "the consumer", func() bool { return f.stats("q").Consumers == 1 })
		must(t, f.client.Delete(t.Context(), "q"))
	}
}

func TestErrorsShowNoCredentials(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 1)
	f.send("q", "job")
	w := f.startWorker(func(w http.ResponseWriter, c call) {
		user, password, _ := c.BasicAuth()
		fmt.Fprint(w, "denied ", user, " ", password, " ", c.Header.Get("Authorization"), " ", c.Header.Get("Key"), " ", c.URL.RawQuery)
	})
	url := strings.Replace(w.URL, "//", "//ann:secret-1@", 1) + "/?code=secret%2B2"
	f.start(Trigger{Queue: "q", URL: configs.SecretURL(url), Format: formatLambda, Headers: "Key=secret-3"})
	text := f.awaitFinding("q", "trigger_failing")
	if strings.Contains(text, "secret") || strings.Count(text, "HIDDEN") < 4 || !strings.Contains(text, "denied ann") {
		t.Errorf("got %s", text)
	}
}

func TestMalformedResponseCountsAsMessageContent(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 1)
	f.send("q", "private")
	w := f.startWorker(func(w http.ResponseWriter, c call) {
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			fmt.Fprint(conn, c.body, "\r\n\r\n")
			conn.Close()
		}
	})
	f.start(Trigger{Queue: "q", URL: configs.SecretURL(w.URL)})
	f.awaitFinding("q", "trigger_failing")
	if got := f.plugin.ExplainQueue("q")[0]; strings.Contains(got.Text, "private") || !strings.Contains(got.Content, "private") {
		t.Errorf("got %+v, want the response only in Content", got)
	}
}

func TestInvalidSettingsAreRefused(t *testing.T) {
	const url = "http://ann:secret@worker/"
	for want, triggers := range map[string][]Trigger{
		"triggers[0].url":         {{Queue: "q", URL: "worker:8080/secret"}},
		"triggers[0].queue":       {{Queue: "a\nb", URL: url}},
		"triggers[0].batch_size":  {{Queue: "q", URL: url, BatchSize: 5}},
		"triggers[0].ca_file":     {{Queue: "q", URL: url, CAFile: "ca.pem"}},
		"triggers[0].headers":     {{Queue: "q", URL: url, Headers: "Authorization: secret"}},
		"triggers[1].queue":       {{Queue: "q", URL: url}, {Queue: "q", URL: url}},
		"triggers[1].concurrency": {{Queue: "a", URL: url, Concurrency: 2}, {Queue: "b", URL: url}},
	} {
		err := (&Config{triggers}).Validate()
		if err == nil || !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}

func TestLambdaURLNeedsAFormat(t *testing.T) {
	for _, path := range []string{
		"/2015-03-31/functions/function/invocations",
		"/2015-03-31/functions/arn%3Aaws%3Alambda%3Aus-east-1%3A000000000000%3Afunction%3Af/invocations/?Qualifier=secret",
		"/secret/2015-03-31/functions/f/invocations",
		"//2015-03-31//functions/f/invocations",
		"/2015%2D03%2D31/Functions/f/invocations",
	} {
		validate := func(format string) error {
			return (&Config{[]Trigger{{Queue: "q", URL: configs.SecretURL("http://worker" + path), Format: format}}}).Validate()
		}
		err := validate("")
		if err == nil || !strings.HasPrefix(err.Error(), "triggers[0].format") || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want an error about the format", path, err)
		}
		must(t, validate(formatLambda))
		must(t, validate("http"))
	}
	must(t, (&Config{[]Trigger{{Queue: "q", URL: "http://worker/functions/f/invocations"}}}).Validate())
}
