package trigger

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
)

// startOnFakeTime is like fixture.start with a worker that needs no socket, because one would stop fake time.
func (f *fixture) startOnFakeTime(t Trigger, handle http.HandlerFunc) {
	listener := frontendtest.NewPipeListener()
	server := &http.Server{Handler: handle}
	f.plugin = New()
	f.plugin.config.Triggers = []Trigger{t}
	must(f.t, f.plugin.config.Validate())
	must(f.t, f.plugin.Init(f.host))
	one := newTrigger(f.plugin, f.engine, definition{Trigger: t}, newLimiter())
	one.worker.transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
		return listener.Dial(f.t), nil
	}
	var running sync.WaitGroup
	running.Go(func() { _ = server.Serve(listener) })
	running.Go(func() { one.consume(f.t.Context(), f.t.Context()) })
	f.t.Cleanup(func() {
		_ = server.Close()
		running.Wait()
	})
}

func TestWorkerThatRefusesRequestsDuringALongJobIsNoProblem(t *testing.T) {
	for name, c := range map[string]struct {
		timeout    time.Duration
		idle       bool
		retryAfter string
		want       int
	}{
		"busy":             {timeout: 10 * time.Minute},
		"busy for a while": {timeout: 10 * time.Minute, retryAfter: "300"},
		"hanging":          {timeout: 40 * time.Second, want: 1},
		"idle":             {timeout: 10 * time.Minute, idle: true, want: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newSerialFixture(t)
				f.declare("q", 100)
				var busy atomic.Bool
				trigger := Trigger{Queue: "q", URL: "http://127.0.0.1:1", Concurrency: 2, Timeout: c.timeout}
				f.startOnFakeTime(trigger, func(w http.ResponseWriter, r *http.Request) {
					_, _ = io.Copy(io.Discard, r.Body)
					if c.idle || busy.Swap(true) {
						w.Header().Set("Retry-After", c.retryAfter)
						w.WriteHeader(http.StatusTooManyRequests)
						return
					}
					defer busy.Store(false)
					<-r.Context().Done()
				})
				f.send("q", "a", "b")
				time.Sleep(3 * time.Minute)
				if got := f.client.Failures().Problems(); len(got) != c.want {
					t.Errorf("got the problems %v, want %d", got, c.want)
				}
			})
		})
	}
}
