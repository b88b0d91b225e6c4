package stomp

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/plugins"
)

// TestLargeFramesWaitForRoom: beside too many others one is refused, small ones are not, and
// a connection that ends leaves its room to others.
func TestLargeFramesWaitForRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const room = 1 << 20
		arrivals := plugins.NewReceiveBudget(room)
		taken := plugins.Reservation{Budget: arrivals}
		w := &world{t: t, engine: frontendtest.NewEngine(t), options: Options{Arrivals: arrivals}}
		w.start()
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
		if err := taken.Resize(t.Context(), room); err != nil {
			t.Fatal(err)
		}
		if got := send(300 << 10); got != "ERROR Server busy" {
			t.Errorf("without room a large frame is answered with %q", got)
		}
		if got := send(1 << 10); got != "RECEIPT r" {
			t.Errorf("without room a small frame is answered with %q", got)
		}
		if err := taken.Resize(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		if got := send(300 << 10); got != "RECEIPT r" {
			t.Errorf("with room a large frame is answered with %q", got)
		}
		synctest.Wait()
		if began := time.Now(); taken.Resize(t.Context(), room) != nil || time.Since(began) > 0 {
			t.Error("connections that have ended keep room")
		}
	})
}

// TestWaitingForRoomEndsWithTheServer: a stop does not wait for room.
func TestWaitingForRoomEndsWithTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const room = 1 << 20
		arrivals := plugins.NewReceiveBudget(room)
		taken := plugins.Reservation{Budget: arrivals}
		w := &world{t: t, engine: frontendtest.NewEngine(t), options: Options{Arrivals: arrivals}}
		w.start()
		if err := taken.Resize(t.Context(), room); err != nil {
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
			t.Errorf("the server took %v to stop", took)
		}
	})
}
