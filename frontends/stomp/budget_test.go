package stomp

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/plugins"
)

// The receive budget is the node-wide memory limit for incoming data. When it is used up, large frames are refused but
// small frames still get through. Closing a connection returns its memory to the budget.
func TestLargeFramesUseReceiveBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 1 << 20
		budget := plugins.NewReceiveBudget(capacity)
		taken := plugins.Reservation{Budget: budget}
		w := &fixture{t: t, engine: newEngine(t)}
		w.start(func(p *Plugin) { p.host.Budget = budget })
		defer w.stop()
		send := func(size int) string {
			conn := w.ln.Dial(t)
			defer func() { _ = conn.Close() }()
			go func() {
				_, _ = conn.Write([]byte("CONNECT\naccept-version:1.2\nhost:x\n\n\x00SEND\ndestination:/queue/q\nreceipt:r\n\n"))
				_, _ = conn.Write(append(bytes.Repeat([]byte("x"), size), 0))
			}()
			r := frame.NewReader(conn, frame.Limits{CommandBytes: 32, HeaderBytes: 64 << 10, Headers: 8, BodyBytes: 1 << 10})
			for range 2 {
				if f, err := r.Read(); err != nil {
					t.Fatal(err)
				} else if f.Command != "CONNECTED" {
					return f.Command + " " + f.Get("message") + f.Get("receipt-id")
				}
			}
			return ""
		}
		if err := taken.Resize(t.Context(), capacity); err != nil {
			t.Fatal(err)
		}
		if got := send(300 << 10); got != "ERROR Server busy" {
			t.Errorf("while the memory budget was exhausted, a large frame got the response %q, want ERROR Server busy", got)
		}
		if got := send(1 << 10); got != "RECEIPT r" {
			t.Errorf("while the memory budget was exhausted, a small frame got the response %q, want a RECEIPT", got)
		}
		if err := taken.Resize(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		if got := send(300 << 10); got != "RECEIPT r" {
			t.Errorf("after the memory budget was freed, a large frame got the response %q, want a RECEIPT", got)
		}
		synctest.Wait()
		if began := time.Now(); taken.Resize(t.Context(), capacity) != nil || time.Since(began) > 0 {
			t.Error("closed connections did not free their share of the budget")
		}
	})
}

// A connection that is waiting for memory to receive a large frame must not delay shutdown.
func TestShutdownCancelsBudgetWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 1 << 20
		budget := plugins.NewReceiveBudget(capacity)
		taken := plugins.Reservation{Budget: budget}
		w := &fixture{t: t, engine: newEngine(t)}
		w.start(func(p *Plugin) { p.host.Budget = budget })
		if err := taken.Resize(t.Context(), capacity); err != nil {
			t.Fatal(err)
		}
		conn := w.ln.Dial(t)
		defer func() { _ = conn.Close() }()
		go func() { _, _ = io.Copy(io.Discard, conn) }()
		go func() {
			_, _ = conn.Write([]byte("CONNECT\naccept-version:1.2\nhost:x\n\n\x00SEND\ndestination:/queue/q\n\n"))
			_, _ = conn.Write(bytes.Repeat([]byte("x"), 300<<10))
		}()
		synctest.Wait()
		if took := w.stop(); took > frontends.MaxDrain {
			t.Errorf("the server took %v to stop, want at most %v", took, frontends.MaxDrain)
		}
	})
}
