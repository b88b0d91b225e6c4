package sqs

import (
	"bufio"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
)

// When the memory budget for incoming requests is exhausted, large requests are rejected but small requests
// still succeed. Completed requests release their share of the budget.
func TestLargeRequestsUseReceiveBudget(t *testing.T) {
	startServerDate()
	synctest.Test(t, func(t *testing.T) {
		const capacity = 1 << 20
		budget := plugins.NewReceiveBudget(capacity)
		taken := plugins.Reservation{Budget: budget}
		w := &fixture{t: t, engine: frontendtest.NewEngine(t), config: Config{AutoCreate: "messages"}}
		w.hostEdits = append(w.hostEdits, func(h *plugins.Host) { h.Budget = budget })
		w.start()
		defer func() {
			w.stop()
			time.Sleep(11 * time.Second) // let fasthttp's worker pool exit; it checks for shutdown every 10 s
		}()
		send := func(size, want int) {
			t.Helper()
			conn := w.ln.Dial(t)
			defer func() { _ = conn.Close() }()
			body := "Action=SendMessage&QueueUrl=http://localhost/000000000000/q&MessageBody=" + strings.Repeat("x", size)
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/", strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			go func() { _ = r.Write(conn) }()
			a, err := http.ReadResponse(bufio.NewReader(conn), r)
			if err != nil {
				t.Fatal(err)
			}
			_ = a.Body.Close()
			if a.StatusCode != want {
				t.Errorf("request of %d bytes: got %s, want %d", size, a.Status, want)
			}
		}
		if err := taken.Resize(t.Context(), capacity); err != nil {
			t.Fatal(err)
		}
		send(200<<10, 503)
		send(1<<10, 200)
		if err := taken.Resize(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		send(200<<10, 200)
		synctest.Wait()
		if began := time.Now(); taken.Resize(t.Context(), capacity) != nil || time.Since(began) > 0 {
			t.Error("a completed request did not release its share of the memory budget")
		}
	})
}
