package frontends

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"runtime"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/quota"
)

func listen(t *testing.T, limits Limits) *Listener {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := NewListener(ln, limits, quiet())
	t.Cleanup(func() {
		_ = l.Close()
		l.CloseConns()
	})
	return l
}

func quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

func dial(t *testing.T, l *Listener) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func accept(t *testing.T, l *Listener) *Conn {
	t.Helper()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return c.(*Conn)
}

func TestConnectionLimits(t *testing.T) {
	for name, limits := range map[string]Limits{
		"connections": {Connections: 2, Refusal: []byte("full")},
		"per address": {PerAddress: 2, Refusal: []byte("full")},
	} {
		t.Run(name, func(t *testing.T) {
			l := listen(t, limits)
			dial(t, l)
			dial(t, l)
			first, _ := accept(t, l), accept(t, l)
			third := dial(t, l)
			accepted := make(chan *Conn)
			go func() {
				// This one call to Accept refuses the third connection, which exceeds the limit. It returns only when
				// the fourth connection arrives.
				c, err := l.Accept()
				if err == nil {
					accepted <- c.(*Conn)
				}
				close(accepted)
			}()
			if b, err := io.ReadAll(third); err != nil || string(b) != "full" {
				t.Errorf("the third connection read %q, error %v; want the refusal message", b, err)
			}
			_ = first.Close()
			dial(t, l)
			if c := <-accepted; c == nil {
				t.Fatal("fourth connection was not accepted")
			}
			if open, in, out := l.Counts(); open != 2 || in != 3 || out != 1 {
				t.Errorf("open %d, accepted %d, refused %d; want 2, 3, 1", open, in, out)
			}
		})
	}
}

// When the connection limit is reached, the listener admits a new client by closing a connection that is marked as
// evictable. If no connection is evictable, the new client is refused.
func TestOnlyEvictableConnectionsAreReplaced(t *testing.T) {
	l := listen(t, Limits{Connections: 2, Evict: true, Refusal: []byte("full")})
	idle, busy := dial(t, l), dial(t, l)
	conns := map[string]*Conn{}
	for range 2 {
		c := accept(t, l)
		conns[c.RemoteAddr().String()] = c
	}
	SetEvictable(conns[busy.LocalAddr().String()], false)
	dial(t, l)
	SetEvictable(accept(t, l), false)
	if _, err := idle.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("idle connection: got %v, want EOF", err)
	}
	refused := dial(t, l)
	go func() { _, _ = l.Accept() }()
	if b, err := io.ReadAll(refused); err != nil || string(b) != "full" {
		t.Errorf("with all connections busy, a new connection read %q, error %v; want the refusal message", b, err)
	}
	if open, _, _ := l.Counts(); open != 2 {
		t.Errorf("%d connections are open, want 2", open)
	}
}

func TestCloseIdleKeepsBusyConnections(t *testing.T) {
	l := listen(t, Limits{})
	idle, busy := dial(t, l), dial(t, l)
	conns := map[string]*Conn{}
	for range 2 {
		c := accept(t, l)
		conns[c.RemoteAddr().String()] = c
	}
	conns[busy.LocalAddr().String()].SetBusy(true)
	l.CloseIdle()
	if _, err := idle.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("idle connection: got %v, want EOF", err)
	}
	if open, _, _ := l.Counts(); open != 1 {
		t.Errorf("%d connections are open, want only the busy connection", open)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := l.Wait(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Wait with an open connection returned %v, want context.Canceled", err)
	}
	l.CloseConns()
	if err := l.Wait(t.Context()); err != nil {
		t.Errorf("Wait with no connections returned %v, want nil", err)
	}
	if _, err := busy.Read(make([]byte, 1)); err == nil {
		t.Error("the busy connection is still open")
	}
}

func TestCloseEndsAccept(t *testing.T) {
	l := listen(t, Limits{})
	ended := make(chan error)
	go func() {
		_, err := l.Accept()
		ended <- err
	}()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close returned %v, want net.ErrClosed", err)
	}
	if err := l.Close(); err != nil {
		t.Errorf("the second Close returned %v, want nil", err)
	}
}

// fakeListener returns the given errors from Accept, then blocks.
type fakeListener struct {
	errs  []error
	calls chan struct{}
	done  chan struct{}
}

func (l *fakeListener) Accept() (net.Conn, error) {
	l.calls <- struct{}{}
	if len(l.errs) == 0 {
		<-l.done
		return nil, net.ErrClosed
	}
	err := l.errs[0]
	l.errs = l.errs[1:]
	return nil, err
}
func (l *fakeListener) Close() error   { close(l.done); return nil }
func (l *fakeListener) Addr() net.Addr { return &net.TCPAddr{} }

func TestAcceptRetriesTemporaryErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := &net.OpError{Op: "accept", Err: syscall.EMFILE}
		fake := &fakeListener{errs: []error{busy, busy, busy}, calls: make(chan struct{}, 10), done: make(chan struct{})}
		l := NewListener(fake, Limits{}, quiet())
		start := time.Now()
		ended := make(chan error)
		go func() {
			_, err := l.Accept()
			ended <- err
		}()
		for range 4 {
			<-fake.calls
		}
		if took, want := time.Since(start), (5+10+20)*time.Millisecond; took != want {
			t.Errorf("backoff after three failures took %v, want %v", took, want)
		}
		_ = l.Close()
		if err := <-ended; !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close returned %v, want net.ErrClosed", err)
		}
	})
}

func TestAcceptReturnsPermanentErrors(t *testing.T) {
	broken := errors.New("broken")
	fake := &fakeListener{errs: []error{broken}, calls: make(chan struct{}, 1), done: make(chan struct{})}
	if _, err := NewListener(fake, Limits{}, quiet()).Accept(); !errors.Is(err, broken) {
		t.Errorf("Accept returned %v, want the wrapped listener's permanent error", err)
	}
}

// The server closes a connection while the peer is still sending, which normally causes a TCP reset. With SetLinger,
// the peer can still read the last response.
func TestLingerLetsThePeerRead(t *testing.T) {
	l := listen(t, Limits{})
	peer := dial(t, l)
	c := accept(t, l)
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		chunk := make([]byte, 64<<10)
		for range 64 {
			if _, err := peer.Write(chunk); err != nil {
				return
			}
		}
		_ = peer.(*net.TCPConn).CloseWrite()
	}()
	if _, err := c.Write([]byte("enough")); err != nil {
		t.Fatal(err)
	}
	c.SetLinger(time.Minute)
	closed := make(chan error)
	go func() { closed <- c.Close() }()
	<-sent
	if b, err := io.ReadAll(peer); err != nil || string(b) != "enough" {
		t.Errorf("the peer read %q, error %v; want the complete last response", b, err)
	}
	if err := <-closed; err != nil {
		t.Errorf("close lingering connection: %v", err)
	}
}

// OnUnsent registers a callback that runs if a response cannot be written. A failed write must call only the current
// response's callback, not that of an earlier response. Further failed writes must not call it again.
func TestOnUnsentReportsFailedWrite(t *testing.T) {
	ours, peer := net.Pipe()
	c := &Conn{Conn: ours}
	called := ""
	c.OnUnsent(func() { called += "first " })
	c.SetBusy(true)
	c.OnUnsent(func() { called += "second " })
	_ = peer.Close()
	for range 2 {
		if _, err := c.Write([]byte("response")); err == nil {
			t.Fatal("write to a closed peer succeeded")
		}
	}
	if called != "second " {
		t.Errorf("the failed writes ran the callbacks %q, want only the second callback, once", called)
	}
}

func TestAbandonedWaitGivesUpItsSlot(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("PeerAlive cannot inspect sockets")
	}
	l := listen(t, Limits{PerAddress: 2})
	wait := func() (net.Conn, *Conn, context.Context) {
		client, c := dial(t, l), accept(t, l)
		ctx, cancel := context.WithCancelCause(t.Context())
		c.SetWaiting(&cancel)
		return client, c, ctx
	}
	_, _, live := wait()
	client, c, abandoned := wait()
	_ = client.Close()
	_, _ = io.ReadAll(c) // returns once the server side has seen the client disconnect
	defer time.AfterFunc(time.Minute, func() { _ = l.Close() }).Stop()
	wait()
	if live.Err() != nil || abandoned.Err() == nil {
		t.Errorf("context errors: connected client %v, disconnected client %v; want only the latter canceled", live.Err(), abandoned.Err())
	}
}

func TestOneUserCannotTakeAllConnections(t *testing.T) {
	l := listen(t, Limits{Connections: 8, Evict: true})
	logIn := func(user string) (*Conn, error) {
		dial(t, l)
		c := accept(t, l)
		return c, c.LogIn(user, nil)
	}
	var last *Conn
	for i := range 6 {
		var err error
		if last, err = logIn("ann"); err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
	}
	refused, err := logIn("ann")
	if !errors.Is(err, quota.ErrQuota) {
		t.Fatalf("connection beyond the share: got %v, want a quota error", err)
	}
	_ = refused.Close()
	other, err := logIn("bob")
	if err != nil {
		t.Fatalf("another user: %v", err)
	}
	_, _ = other.Close(), last.Close()
	if _, err := logIn("ann"); err != nil {
		t.Errorf("after closing a connection: %v", err)
	}
}
