package trigger

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/settings"
)

// pipeListener connects a trigger to its worker in memory, so that a test can use fake time.
type pipeListener struct {
	conns   chan net.Conn
	refuses atomic.Bool
	closed  sync.Once
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	if l.refuses.Load() {
		return nil, syscall.ECONNREFUSED
	}
	client, server := net.Pipe()
	l.conns <- server
	return client, nil
}

func (l *pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *pipeListener) Close() error {
	l.closed.Do(func() { close(l.conns) })
	return nil
}

func (*pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// runInFakeTime runs a subtest whose fixture uses a fake clock.
func runInFakeTime(t *testing.T, name string, test func(*testing.T, *fixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newSerialFixture(t)) })
	})
}

// startPiped starts a trigger and its worker. The queue must be empty.
func (f *fixture) startPiped(trigger Trigger, handle func(http.ResponseWriter, call)) (*testWorker, *pipeListener) {
	listener := &pipeListener{conns: make(chan net.Conn)}
	w := f.newWorker(handle)
	must(f.t, w.Listener.Close())
	w.Listener = listener
	w.Start()
	trigger.URL = "http://worker"
	f.start(trigger)
	synctest.Wait()
	(*f.plugin.running.Load())[0].worker.transport.DialContext = listener.dial
	return w, listener
}

// guideBackoff sets the redelivery delays that docs/build/triggers.md shows.
func guideBackoff(c *settings.QueueConfig) {
	c.Redelivery.InitialDelay = 10 * time.Second
	c.Redelivery.Multiplier = 2
}

// jobs returns different bodies. In a FIFO queue, they form up to ten groups.
func jobs(n int) (bodies []string) {
	for i := range n {
		bodies = append(bodies, fmt.Sprintf("%d-%d", i%10, i))
	}
	return bodies
}

func disconnect(http.ResponseWriter, call) { panic(http.ErrAbortHandler) }

// unlessGood handles the requests that have no message with the body "good". The others succeed.
func unlessGood(handle func(http.ResponseWriter, call)) func(http.ResponseWriter, call) {
	return func(w http.ResponseWriter, c call) {
		if !strings.Contains(c.body, "good") {
			handle(w, c)
		}
	}
}

// timeToGood sends a good message, and returns how long it takes to reach the worker.
func (f *fixture) timeToGood(queue string, w *testWorker) time.Duration {
	f.t.Helper()
	began := time.Now()
	f.send(queue, "good")
	await(f.t, "the good message", func() bool {
		return slices.ContainsFunc(w.received(), func(c call) bool { return strings.Contains(c.body, "good") })
	})
	return time.Since(began)
}

func TestReportedFailuresCauseNoPause(t *testing.T) {
	const lambda, plain = formatLambda, "http"
	cutOff := func(status int) func(http.ResponseWriter, call) {
		return func(w http.ResponseWriter, _ call) {
			w.Header().Set("Content-Length", "9")
			w.WriteHeader(status)
		}
	}
	for name, c := range map[string]struct {
		format string
		handle func(http.ResponseWriter, call)
	}{
		"redirect":       {plain, respond(307, "")},
		"client error":   {plain, respond(400, "")},
		"server error":   {plain, respond(500, "")},
		"cut 500":        {plain, cutOff(500)},
		"cut 200":        {plain, cutOff(200)},
		"lambda 500":     {lambda, respond(500, "")},
		"lambda cut 500": {lambda, cutOff(500)},
		"exception":      {lambda, respond(200, `{"errorType": "ValueError"}`)},
		"exit":           {lambda, respond(502, `{"errorType": "Runtime.ExitError"}`)},
		"not JSON":       {lambda, respond(200, "Task timed out")},
		"too large":      {lambda, respond(200, strings.Repeat(" ", maxResponseBytes+1))},
		"unknown item":   {lambda, respond(200, `{"batchItemFailures": [{"itemIdentifier": "x"}]}`)},
		"all items":      {lambda, func(w http.ResponseWriter, c call) { failItems(w, c, jobs(10)...) }},
	} {
		for _, queue := range []string{"q", "q.fifo"} {
			runInFakeTime(t, name+"/"+queue, func(t *testing.T, f *fixture) {
				f.declare(queue, 5, guideBackoff)
				w, _ := f.startPiped(Trigger{Queue: queue, Format: c.format, BatchSize: 1}, unlessGood(c.handle))
				f.send(queue, jobs(10)...)
				if waited := f.timeToGood(queue, w); waited >= minPause {
					t.Errorf("the good message has waited for %v", waited)
				}
			})
		}
	}
}

func TestReportedFailureEndsAPause(t *testing.T) {
	runInFakeTime(t, "q", func(t *testing.T, f *fixture) {
		f.declare("q", 1)
		_, listener := f.startPiped(Trigger{Queue: "q"}, respond(500, ""))
		listener.refuses.Store(true)
		f.send("q", jobs(50)...)
		time.Sleep(time.Minute)
		listener.refuses.Store(false)
		time.Sleep(maxPause + minPause)
		if dead := f.stats("dead-q").Messages; dead != 50 {
			t.Errorf("got %d dead letters, want 50", dead)
		}
		time.Sleep(2 * recentFailure)
		f.awaitFinding("q", "trigger_failing")
	})
}

func TestTwoMinutesOfOutageCauseNoDeadLetter(t *testing.T) {
	for name, c := range map[string]struct {
		handle      func(http.ResponseWriter, call) // nil refuses the connection
		maxReceives int                             // more than 1 if the outage uses up attempts
	}{
		"refused":    {nil, 1},
		"429":        {respond(429, ""), 1},
		"503":        {respond(503, ""), 1},
		"502":        {respond(502, "<html>"), 5},
		"504":        {respond(504, "<html>"), 5},
		"disconnect": {disconnect, 5},
		"timeout":    {hang, 5},
	} {
		for _, trigger := range []Trigger{
			{Queue: "q"}, {Queue: "q.fifo"}, {Queue: "q", Format: formatLambda}, {Queue: "q.fifo", Format: formatLambda},
		} {
			runInFakeTime(t, name+"/"+trigger.Queue+"/"+trigger.Format, func(t *testing.T, f *fixture) {
				trigger.Concurrency = 4
				trigger.Timeout = time.Second
				f.declare(trigger.Queue, c.maxReceives, guideBackoff)
				var up atomic.Bool
				w, listener := f.startPiped(trigger, func(w http.ResponseWriter, request call) {
					if !up.Load() {
						c.handle(w, request)
					}
				})
				listener.refuses.Store(c.handle == nil)
				f.send(trigger.Queue, jobs(100)...)
				time.Sleep(2 * time.Minute)
				if n := len(w.received()); n > 70 {
					t.Errorf("the worker has got %d requests, so the trigger has not paused", n)
				}
				up.Store(true)
				listener.refuses.Store(false)
				time.Sleep(time.Minute)
				if dead := f.drained(trigger.Queue); dead != nil {
					t.Errorf("got the dead letters %q", dead)
				}
			})
		}
	}
}

func TestMessageThatGetsNoResponseIsDeadLettered(t *testing.T) {
	for name, handle := range map[string]func(http.ResponseWriter, call){
		"502": respond(502, ""), "504": respond(504, ""), "disconnect": disconnect, "timeout": hang,
	} {
		runInFakeTime(t, name, func(t *testing.T, f *fixture) {
			const timeout = time.Minute
			f.declare("q", 2*failuresBeforePause)
			w, _ := f.startPiped(Trigger{Queue: "q", Concurrency: 2, Timeout: timeout}, unlessGood(handle))
			f.send("q", "poison")
			for len(w.received()) <= failuresBeforePause {
				time.Sleep(minPause)
			}
			if waited := f.timeToGood("q", w); waited > acceptTime+maxPause {
				t.Errorf("the good message has waited for %v", waited)
			}
			time.Sleep(failuresBeforePause * timeout)
			if dead := f.drained("q"); !slices.Equal(dead, []string{"poison"}) {
				t.Errorf("got the dead letters %q", dead)
			}
		})
	}
}

func TestRetryAfterDelaysTheNextRequest(t *testing.T) {
	for _, c := range []struct {
		status int
		header string
		want   time.Duration
	}{
		{429, "60", time.Minute},
		{503, "60", time.Minute},
		{503, "Sat, 01 Jan 2000 00:01:30 GMT", 90 * time.Second}, // the fake clock starts at midnight
		{503, "Fri, 31 Dec 9999 00:00:00 GMT", 5 * time.Minute},
		{503, "99999999999999999999", 5 * time.Minute},
		{503, "Fri, 31 Dec 1999 00:00:00 GMT", 0},
		{503, "-60", 0},
		{503, "soon", 0},
		{500, "60", 0},
	} {
		runInFakeTime(t, fmt.Sprint(c.status, " ", c.header), func(t *testing.T, f *fixture) {
			f.declare("q", 1)
			var refused atomic.Bool
			w, _ := f.startPiped(Trigger{Queue: "q"}, func(w http.ResponseWriter, _ call) {
				if !refused.Swap(true) {
					time.Sleep(time.Millisecond) // so that the trigger is already waiting to send its next request
					w.Header().Set("Retry-After", c.header)
					w.WriteHeader(c.status)
				}
			})
			f.send("q", "job")
			began := time.Now()
			f.send("q", "next")
			for len(w.received()) < 2 {
				time.Sleep(minPause)
			}
			if waited := time.Since(began); waited < c.want || waited > c.want+time.Second {
				t.Errorf("the next request came after %v, want %v", waited, c.want)
			}
		})
	}
}

func TestRetryAfterOutlastsASuccessButNotAReloadOrStop(t *testing.T) {
	runInFakeTime(t, "q", func(t *testing.T, f *fixture) {
		f.declare("q", 1)
		w, _ := f.startPiped(Trigger{Queue: "q", Concurrency: 2}, func(w http.ResponseWriter, c call) {
			if c.body == "slow" {
				time.Sleep(time.Second)
				return
			}
			w.Header().Set("Retry-After", "60")
			w.WriteHeader(http.StatusTooManyRequests)
		})
		f.send("q", "slow", "refused")
		time.Sleep(30 * time.Second)
		findings := f.plugin.ExplainQueue("q")
		if len(w.received()) != 2 || len(findings) != 1 || !strings.Contains(findings[0].Text, "retry after 1m0s") {
			t.Errorf("got %d requests and the findings %v", len(w.received()), findings)
		}
		began := time.Now()
		must(t, f.plugin.Reload(&Config{}))
		synctest.Wait()
		if f.stats("q").Consumers != 0 {
			t.Error("the removed trigger is still a consumer")
		}
		f.stop()
		if took := time.Since(began); took > time.Second {
			t.Errorf("the stop took %v", took)
		}
	})
}

func TestProbesTakeTurnsAndCountOnlyWhatTheySend(t *testing.T) {
	for name, trigger := range map[string]Trigger{
		"standard":    {Queue: "q"},
		"delayed":     {Queue: "delayed"},
		"FIFO":        {Queue: "q.fifo"},
		"batch":       {Queue: "q", Format: formatLambda},
		"FIFO batch":  {Queue: "q.fifo", Format: formatLambda},
		"large batch": {Queue: "q", Format: formatLambda, BatchSize: 1000},
	} {
		runInFakeTime(t, name, func(t *testing.T, f *fixture) {
			f.declare(trigger.Queue, 1, func(c *settings.QueueConfig) {
				if name == "delayed" {
					c.Delay = time.Second
				}
			})
			w, _ := f.startPiped(trigger, respond(503, ""))
			f.send(trigger.Queue, jobs(2*maxProbed)...)
			time.Sleep(15 * time.Minute)
			f.stop()
			sent := 0
			different := map[string]bool{}
			for _, c := range w.received() {
				sent += max(1, len(c.records))
				if c.records == nil {
					different[c.body] = true
				}
				for _, r := range c.records {
					different[r.Body] = true
				}
			}
			if delivered := f.engine.Counters(trigger.Queue).Delivered; int(delivered) != sent {
				t.Errorf("the queue counts %d deliveries, but the worker has got %d messages", delivered, sent)
			}
			want := maxProbed
			if trigger.Queue == "q.fifo" {
				want = 10 * trigger.batchSize() // the first batch of each group
			}
			if len(different) < want {
				t.Errorf("the worker has got only %d different messages, want %d", len(different), want)
			}
		})
	}
}
