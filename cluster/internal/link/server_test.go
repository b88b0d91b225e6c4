package link

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster/internal/link/linktest"
)

func TestNewLinkFencesThePreviousLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handled, unblock := 0, make(chan struct{})
		f := newFixture(t, func(r *Request) error { handled++; <-unblock; return echo(r) })
		old, oldHandler := f.open(nil)
		first, second := start(old, message{}, nil), start(old, message{}, nil)
		synctest.Wait()

		// Two links arrive while the old link's Handle is blocked. Only the last one is accepted.
		dialed := make(chan error)
		for range 2 {
			go func() {
				_, err := f.dial(DialOptions{From: dialingEndpoint, Shard: servingShard})
				dialed <- err
			}()
			synctest.Wait()
		}
		wantErrorText(t, <-dialed, errFenced.Error())
		wantError(t, <-first, ErrUnknown)
		wantError(t, <-second, ErrUnknown)
		wantError(t, context.Cause(oldHandler.peer.Context()), errFenced)
		if len(f.handlers) != 0 || isClosed(oldHandler.closed) {
			t.Fatal("Accept or Close was called during Handle")
		}
		close(unblock)
		check(t, <-dialed)
		if !isClosed(oldHandler.closed) || handled != 1 || len(f.handlers) != 1 {
			t.Errorf("old handler closed: %t; %d requests; %d new links", isClosed(oldHandler.closed), handled, len(f.handlers))
		}
	})
}

func TestStuckHandlerBlocksOnlyItsOwnShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unblock := make(chan struct{})
		f := newFixture(t, func(*Request) error { <-unblock; return nil })
		defer close(unblock)
		old, _ := f.open(nil)
		check(t, old.Notify(1, nil))
		synctest.Wait()
		_, err := f.dial(DialOptions{From: dialingEndpoint, Shard: servingShard})
		wantErrorText(t, err, "still closing")
		_, err = f.dial(DialOptions{From: Endpoint{Shard: 7}, Shard: servingShard})
		check(t, err)
	})
}

func TestLinkFromAnOlderPrimaryOrToAnotherShardIsRefused(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		older := []Endpoint{{dialingShard, 3, 3}, {dialingShard, 2, 9}}
		for _, from := range older {
			_, err := f.dial(DialOptions{From: from, Shard: servingShard})
			wantErrorText(t, err, "shard 1 has a newer primary")
		}
		_, err := f.dial(DialOptions{From: dialingEndpoint, Shard: 9})
		wantErrorText(t, err, "belongs to shard 2, not shard 9")
		check(t, <-start(l, message{}, nil))

		l, err = f.dial(DialOptions{From: Endpoint{dialingShard, 4, 1}, Shard: servingShard})
		check(t, err)
		l.Close()
		synctest.Wait()
		_, err = f.dial(DialOptions{From: older[0], Shard: servingShard})
		check(t, err) // only a live link causes a refusal
	})
}

func TestLinkWithAnotherVersionIsRefused(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		conn, err := f.Dial(t.Context(), dialingShard, servingShard)
		check(t, err)
		nc, err := connect(existingConn{conn}, func(error) {})
		check(t, err)
		defer nc.Close()
		request, err := json.Marshal(hello{From: dialingEndpoint, Shard: servingShard})
		check(t, err)
		response, err := nc.Request("link.v1.hello", request, handshakeTimeout)
		check(t, err)
		var w welcome
		check(t, json.Unmarshal(response.Data, &w))
		if want := "shard 2 uses link protocol v2, but the calling shard uses v1"; !strings.HasPrefix(w.Error, want) {
			t.Errorf("the handshake's error is %q, want %q", w.Error, want)
		}
		synctest.Wait()
		if len(f.handlers) > 0 {
			t.Error("the refused link has a handler")
		}
	})
}

func TestPingsGetResponsesWhileHandleAndCallbacksBlock(t *testing.T) {
	runTest(t, func(r *Request) error { time.Sleep(time.Minute); return echo(r) }, func(t *testing.T, f *fixture) {
		l, h := f.open(func(Op, func(any) error) error { time.Sleep(time.Minute); return nil })
		_, changed := l.Health()
		h.peer.Event(0, nil)
		check(t, <-start(l, message{Body: make([]byte, creditBytes)}, nil))
		if isClosed(changed) {
			t.Error("the link stalled")
		}
	})
}

func TestNothingIsSentWithoutConfirm(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		confirmations := make(chan error)
		f.setConfirm(func() error { return <-confirmations })
		first := start(l, message{}, nil)
		synctest.Wait()
		second := start(l, message{}, nil) // its response is produced during the first Confirm, so it needs another one
		synctest.Wait()
		if l.Pending() != 2 {
			t.Fatal("a response was sent before Confirm returned")
		}
		confirmations <- nil
		check(t, <-first)
		confirmations <- errors.New("not the primary")
		wantError(t, <-second, ErrUnknown)
		wantErrorText(t, l.Err(), "not the primary")

		f.setConfirm(func() error { return errors.New("not the primary") })
		_, err := f.dial(DialOptions{From: dialingEndpoint, Shard: servingShard})
		wantErrorText(t, err, "refused: not the primary")
	})
}

func TestFailedHandlerStaysOpenUntilTheDialingSideHasEnded(t *testing.T) {
	fail := func(*Request) error { time.Sleep(time.Millisecond); return errors.New("handler failed") }
	runTest(t, fail, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		began, result := time.Now(), start(l, nil, nil)
		wantErrorText(t, <-result, "handler failed")
		<-h.closed
		if elapsed := time.Since(began); elapsed != time.Millisecond {
			t.Errorf("the handler was closed after %v despite a goodbye", elapsed)
		}

		l, h = f.open(nil)
		check(t, l.Notify(1, nil))
		synctest.Wait()
		f.Pause(dialingShard, servingShard)
		<-h.peer.Context().Done()
		<-l.Done()
		if isClosed(h.closed) {
			t.Error("the handler was closed while the dialing side considered the link alive")
		}
		<-h.closed
	})
}

func TestFramesThatArriveAfterATimeoutAreIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Neither side runs its timer goroutine, as if its process had been paused.
		peer, pinger := newPeer(t.Context(), Endpoint{}), newPinger(newStream(t.Context()))
		pinger.start()
		time.Sleep(silenceTimeout)
		peer.receive(frame{}.appendTo(nil))
		wantError(t, peer.stream.err(), errSilent)
		wantError(t, pinger.receive(0), errPingTimeout)
	})
}

func TestServeEndsItsLinksAndWaitsForHandlers(t *testing.T) {
	untilEnd := func(r *Request) error { <-r.peer.Context().Done(); return nil }
	runTest(t, untilEnd, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		began, result := time.Now(), start(l, nil, nil)
		synctest.Wait()
		f.stop()
		if !isClosed(h.closed) {
			t.Error("Serve returned before the handler was closed")
		}
		wantError(t, <-result, ErrUnknown)
		if elapsed := time.Since(began); elapsed != 0 {
			t.Errorf("stopping took %v", elapsed)
		}
	})
}

func TestServeReportsAFailedListener(t *testing.T) {
	ln := linktest.NewNetwork().Listen(0)
	check(t, ln.Close())
	wantError(t, Serve(t.Context(), ln, ServerOptions{}), net.ErrClosed)
}

func TestNATSServerStartsWithTheFirstConnection(t *testing.T) {
	natsRuns := func() bool {
		synctest.Wait()
		stacks := make([]byte, 1<<20)
		return strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "nats-server")
	}
	runTest(t, echo, func(t *testing.T, f *fixture) {
		if natsRuns() {
			t.Error("NATS runs before the first connection")
		}
		f.open(nil)
		if !natsRuns() {
			t.Error("NATS does not run after the first connection")
		}
	})
}

func TestBadConnectionsAreClosedWithoutAffectingLinks(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		for _, input := range []string{"", "GET / HTTP/1.1\r\n\r\n", "CONNECT {}\r\nPUB " + helloSubject + " reply 1\r\n{\r\n"} {
			conn, err := f.Dial(t.Context(), 7, servingShard)
			check(t, err)
			_, err = io.WriteString(conn, input)
			check(t, err)
			_, err = io.ReadAll(conn)
			check(t, err)
		}
		check(t, <-start(l, message{}, nil))
	})
}
