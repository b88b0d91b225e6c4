package push

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/traffic"
)

// dialWithPool connects a client whose account is in the given pool.
func (f *fixture) dialWithPool(pool *budget.Pool) *testHandler {
	h := f.dial()
	synctest.Wait()
	h.locked(func() { h.Account = pool.Open(0, func() {}) })
	return h
}

func (h *testHandler) stopped() (stopped bool) {
	h.locked(func() { stopped = h.StoppedLocked() })
	return stopped
}

func TestStalledClientIsClosedOnlyWhileDeliveriesWait(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		pool := budget.NewPool(4<<20, slog.New(slog.DiscardHandler))
		stalled, working, idle := f.dialWithPool(pool), f.dialWithPool(pool), f.dialWithPool(pool)
		stalled.write(strings.Repeat("x", 1<<20))
		working.write(strings.Repeat("x", 2<<20))
		time.Sleep(time.Hour)
		if stalled.stopped() || working.stopped() {
			t.Fatal("a client was closed although it delays nobody")
		}
		for range 300 {
			working.Traffic().Add(traffic.Acknowledged, 1)
			idle.Account.MaySend(2 << 20)
			time.Sleep(time.Second)
		}
		if !stalled.stopped() || working.stopped() || idle.stopped() {
			t.Error("want only the stalled client to be closed")
		}
		if got := f.options.Host.Traffic; got.Load(traffic.Stalls) != 1 || got.Sockets() != 2 {
			t.Errorf("%d stalls and %d open sockets, want 1 and 2", got.Load(traffic.Stalls), got.Sockets())
		}
	})
}

func TestClientThatReadsNoResponsesIsClosed(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		h := f.dial()
		h.write(strings.Repeat("x", MaxResponseBytes))
		h.locked(func() { h.Requests.Responded(MaxResponseBytes) })
		time.Sleep(StallTimeout + 2*StallCheckInterval)
		if !h.stopped() {
			t.Error("the connection is still open")
		}
	})
}

func TestEndingConnectionWaitsForASlowClientButNotForAStalledOne(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		h := f.dial()
		h.locked(func() {
			h.WriteLocked(append(h.BufferLocked(), make([]byte, 4*writeChunk)...))
			h.StopLocked()
		})
		for range 3 {
			time.Sleep(StallTimeout - time.Second)
			if _, err := io.CopyN(io.Discard, h.peer, writeChunk); err != nil {
				t.Fatalf("slow client was disconnected: %v", err)
			}
		}
		time.Sleep(StallTimeout + time.Second)
		if open := f.options.Host.Traffic.Sockets(); open != 0 {
			t.Errorf("%d sockets are open, want 0", open)
		}
	})
}

func TestConnectionsShareALargeBody(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		pool := budget.NewPool(64<<20, slog.New(slog.DiscardHandler))
		body := bytes.Repeat([]byte("0123456"), 300_000)
		reader, lost := f.dialWithPool(pool), f.dialWithPool(pool)
		for _, h := range []*testHandler{reader, lost, reader, lost} {
			h.locked(func() {
				b := h.AppendPartLocked(append(h.BufferLocked(), '<'), body, 0, 100_000)
				b = h.AppendPartLocked(append(b, '|'), body, 100_000, len(body))
				h.WriteLocked(append(b, '>'))
			})
			synctest.Wait()
		}
		if used := pool.Stats().Used; used != int64(len(body)) {
			t.Errorf("%d bytes are used, want %d", used, len(body))
		}
		_ = lost.peer.Close()
		reader.expect(strings.Repeat(fmt.Sprintf("<%s|%s>", body[:100_000], body[100_000:]), 2))
		if used := pool.Stats().Used; used != 0 {
			t.Errorf("%d bytes are still used", used)
		}
	})
}
