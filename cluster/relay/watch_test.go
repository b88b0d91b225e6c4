package relay

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/tier"
)

// tappedListener reports each accepted connection, so that a test can break it.
type tappedListener struct {
	net.Listener
	conns chan net.Conn
}

func (l tappedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.conns <- c
	}
	return c, err
}

func newTestSocket(t *testing.T) *Socket {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := NewSocket(ln)
	t.Cleanup(s.Close)
	return s
}

// background runs f until the test ends or the returned function is called.
func background(t *testing.T, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

// watchedPrimary is the primary of epoch 7, watched by one standby.
type watchedPrimary struct {
	*fixture
	t      *testing.T
	socket *Socket
	conns  chan net.Conn
	hints  chan uint32
}

func startWatching(t *testing.T) *watchedPrimary {
	t.Parallel()
	w := &watchedPrimary{start(t, nil), t, newTestSocket(t), make(chan net.Conn, 100), make(chan uint32, 100)}
	w.forwarder.SetPrimary(Primary{Node: "b", Address: w.socket.ln.Addr().String(), Epoch: 7})
	background(t, func(ctx context.Context) { w.forwarder.Watch(ctx, "a", func(epoch uint32) { w.hints <- epoch }) })
	return w
}

// serve starts accepting connections and waits until the standby has connected.
func (w *watchedPrimary) serve() (stop func()) {
	stop = background(w.t, func(ctx context.Context) { _ = w.receiver.Serve(ctx, tappedListener{w.socket.Listener(nil), w.conns}) })
	w.awaitHint(0)
	return stop
}

func (w *watchedPrimary) awaitHint(want uint32) {
	w.t.Helper()
	eventually(w.t, "a hint", func() bool { return len(w.hints) > 0 })
	if got := <-w.hints; got != want {
		w.t.Fatalf("the suspected epoch is %d, want %d", got, want)
	}
}

func (w *watchedPrimary) requireNoHint() {
	w.t.Helper()
	select {
	case epoch := <-w.hints:
		w.t.Errorf("Watch called suspect(%d), want no call", epoch)
	case <-time.After(2 * redialTimeout):
	}
}

func TestPrimaryIsSuspectedUntilItAcceptsARedial(t *testing.T) {
	w := startWatching(t)
	w.serve()
	func() {
		// Hold the receiver's lock so that new connections get no response. This simulates a restarted process that
		// listens on the port but is not the primary.
		w.receiver.mu.Lock()
		defer w.receiver.mu.Unlock()
		for range len(w.conns) {
			_ = (<-w.conns).Close()
		}
		w.awaitHint(7)
	}()
	w.awaitHint(0)
}

func TestPrimaryThatStopsOnPurposeIsNotSuspected(t *testing.T) {
	w := startWatching(t)
	w.serve()()
	w.socket.Close()
	w.requireNoHint()
}

func TestPrimaryThatWasNeverReachedIsNotSuspected(t *testing.T) {
	w := startWatching(t)
	w.socket.Close()
	w.requireNoHint()
}

func TestWaitingClientIsServedAfterPromotion(t *testing.T) {
	p, socket := start(t, nil), newTestSocket(t)
	stop := background(t, func(ctx context.Context) { _ = p.forwarder.Serve(ctx, "stomp", socket.Listener(nil)) })
	send(t, dial(t, socket.ln.Addr().String()), "CONNECT")
	eventually(t, "the client waits for a primary", func() bool { return p.forwarder.Counts().Open == 1 })
	stop()
	receive(t, accept(t, socket.Listener(nil)), "CONNECT")
}

// distantListener delays each connection by more than redialTimeout.
type distantListener struct{ net.Listener }

func (l distantListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		time.Sleep(4 * redialTimeout)
	}
	return c, err
}

func TestDistantPrimaryIsNotSuspectedAfterABrokenConnection(t *testing.T) {
	tier.Integration(t)
	w := startWatching(t)
	ln := tappedListener{distantListener{w.socket.Listener(nil)}, w.conns}
	background(t, func(ctx context.Context) { _ = w.receiver.Serve(ctx, ln) })
	w.awaitHint(0)
	_ = (<-w.conns).Close()
	w.awaitHint(0)
}
