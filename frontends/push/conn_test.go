package push

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestDrainSendsFinalResponses(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		reading, stalled := f.dial(), f.dial()
		began := time.Now()
		go reading.expect("bye<EOF>")
		if err := f.shutdown(); err != nil || time.Since(began) > frontends.MaxDrain {
			t.Errorf("shutdown took %v and returned %v, want success within MaxDrain", time.Since(began), err)
		}
		stalled.expect("<EOF>")
	})
}

// A finished connection is no longer charged for its state, so a client must not be able to keep that state in memory.
func TestLingeringSocketDoesNotRetainItsConnection(t *testing.T) {
	finished := make(chan weak.Pointer[Conn], 1)
	l := serveLoopback(t, "test", testTimeout, func(c *Conn) {
		if err := c.accepted.LogIn("user", c.evict); err != nil {
			t.Error(err)
		}
		c.Lock()
		defer c.Unlock()
		c.HurryLocked()
		heartBeat := AfterFunc(time.Hour, c.interrupt)
		heartBeat.Stop()
		t.Cleanup(heartBeat.Stop) // keeps the stopped timer reachable, as the runtime may
		finished <- weak.Make(c)
	})
	if _, err := io.ReadAll(dial(t, l)); err != nil { // returns when the server has closed its half and lingers
		t.Fatal(err)
	}
	runtime.GC()
	if (<-finished).Value() != nil {
		t.Error("the finished connection is still reachable")
	}
}

func TestListenerFailureStopsServer(t *testing.T) {
	broken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = broken.Close()
	s := NewServer(Options{Name: "test", Host: plugintest.NewHost()})
	if err := s.Serve(t.Context(), map[string]net.Listener{"test": broken, "test_ws": frontendtest.NewPipeListener()}); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Serve returned %v, want the listener's error", err)
	}
}

func TestConnectionLimit(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		for range 3 {
			f.dial()
		}
		if got, err := io.ReadAll(f.listener.Dial(t)); string(got) != "full" {
			t.Errorf("client over the connection limit read %q, error %v; want the refusal text", got, err)
		}
		if got := f.options.Host.Traffic.Sockets(); got != 3 {
			t.Errorf("%d sockets are open, want 3", got)
		}
	})
}

func TestStopFlushesButAbortDoesNotWait(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		stopped, aborted := f.dial(), f.dial()
		for _, h := range []*testHandler{stopped, aborted} {
			h.write("before")
			h.Close(nil)
			h.write("after")
		}
		synctest.Wait()
		aborted.locked(aborted.AbortLocked)
		time.Sleep(2 * abortTimeout)
		stopped.expect("before<EOF>")
		aborted.expect("<EOF>")
	})
}

// If the broker process is paused, a read deadline can pass even though the client's data arrived in time. ReadBy
// therefore retries once per deadline. The test simulates the pause with deadlines in the past.
func TestReadByRetriesEachDeadlineOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket, peer := net.Pipe()
		ctx, cancel := context.WithCancel(t.Context())
		c := &Conn{Socket: socket, server: &Server{}, ctx: ctx, cancel: cancel}
		go func() { _, _ = io.WriteString(peer, "ab") }()
		read := func(ago time.Duration, want error) {
			t.Helper()
			if _, err := c.ReadBy(make([]byte, 1), time.Now().Add(-ago)); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		read(3*time.Second, nil)
		read(3*time.Second, os.ErrDeadlineExceeded) // ReadBy allows only one extra read per missed deadline
		read(2*time.Second, nil)
		read(time.Second, os.ErrDeadlineExceeded) // no more data
		c.interrupt()
		read(-time.Hour, context.Canceled)
	})
}

func TestPanicClosesOnlyItsConnection(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		inHandler, inSink, healthy := f.dial(), f.dial(), f.dial()
		inHandler.consume(1, ConsumeOptions{})
		f.publish("a")
		_, _ = io.WriteString(inHandler.peer, "!")
		inHandler.expect("a<EOF>")
		s := inSink.consume(2, ConsumeOptions{})
		f.publish("!")
		inSink.expect("a<EOF>")
		if inHandler.err != ErrPanic || s.err != ErrPanic {
			t.Errorf("Finish got %v and Done got %v, want ErrPanic", inHandler.err, s.err)
		}
		f.expectInFlight(0)
		_, _ = io.WriteString(healthy.peer, "echo")
		healthy.expect("echo")
	})
}

func TestUnsafePanicIsNotRecovered(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		h := f.dial()
		// The server's first access check locks the connection. If it had to wait for the lock below, fake time would stop.
		synctest.Wait()
		propagates := func(bug func()) (propagated bool) {
			defer func() { propagated = recover() != nil }()
			defer h.recoverPanic(new(error))
			bug()
			return false
		}
		if !propagates(func() { h.Lock(); panic("bug") }) {
			t.Error("a panic that left the connection locked was recovered, want it to crash the process")
		}
		h.Unlock()
	})
}

func TestRepliesPopInRequestOrder(t *testing.T) {
	var r Replies[int]
	next := 0
	for size := 1; size < 40; size++ { // make the ring buffer grow with its head at different positions
		var tickets []uint64
		for range size {
			tickets = append(tickets, r.Reserve(next))
		}
		for i, ticket := range slices.Backward(tickets) {
			if _, ok := r.Pop(); ok || r.Len() != size {
				t.Fatalf("size %d: popped a reply before the oldest was complete", size)
			}
			*r.Complete(ticket) += i
		}
		for range size {
			if got, ok := r.Pop(); !ok || got != next {
				t.Fatalf("Pop() = %d, %v; want %d", got, ok, next)
			}
			next++
		}
	}
}

// stalledAuthenticator blocks until its context ends.
type stalledAuthenticator struct{}

func (stalledAuthenticator) Authenticate(ctx context.Context, _ plugins.Credentials) (core.Principal, error) {
	<-ctx.Done()
	return core.Principal{}, ctx.Err()
}

func TestStalledLoginTimesOut(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		h := f.dial()
		f.options.Host.Auth = stalledAuthenticator{}
		if _, err := h.Login("ann", "", ""); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Login returned %v, want a timeout error", err)
		}
	})
}

func TestSilentWebSocketConnectionIsEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := frontendtest.NewPipeListener()
		s := NewServer(Options{Name: "test", Host: plugintest.NewHost(), Config: Config{MaxConnections: 1}})
		go func() { _ = s.Serve(t.Context(), map[string]net.Listener{"test_ws": l}) }()
		start, silent := time.Now(), l.Dial(t)
		l.Dial(t)
		if _, err := silent.Read(make([]byte, 1)); err != io.EOF || time.Since(start) > 0 {
			t.Errorf("a read on the connection that never logged in returned error %v after %v; want an immediate EOF, because a new connection should evict it", err, time.Since(start))
		}
	})
}

func TestSettleAsyncReportsEveryChunk(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		batch := make([]core.Settlement, 2*maxSettleBatch+1) // the zero receipt belongs to no queue
		results := make(chan []error, 1)
		if err := f.dial().SettleAsync("q", batch, false, func(errs []error, _ error) { results <- errs }); err != nil {
			t.Fatal(err)
		}
		if errs := <-results; len(errs) != len(batch) || !errors.Is(errs[0], core.ErrForeignReceipt) {
			t.Errorf("got %d results starting with %v, want %d times ErrForeignReceipt", len(errs), errs[0], len(batch))
		}
	})
}
