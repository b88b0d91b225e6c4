package link

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"go.uber.org/goleak"

	"github.com/leasemq/broker/cluster/internal/link/linktest"
	"github.com/leasemq/broker/cluster/natsserver"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The shards of the tests.
const dialingShard, servingShard = 1, 2

var (
	dialingEndpoint = Endpoint{Shard: dialingShard, Generation: 3, Epoch: 4}
	servingEndpoint = Endpoint{Shard: servingShard, Generation: 5, Epoch: 6}
)

type message struct {
	N    int
	Body []byte
}

// echo responds with the request's value.
func echo(r *Request) error {
	var m message
	if err := r.Decode(&m); err != nil {
		return err
	}
	r.Respond(&m)
	return nil
}

// testHandler passes requests to a function and records its Close.
type testHandler struct {
	peer   *Peer
	handle func(*Request) error
	closed chan struct{}
}

func (h *testHandler) Handle(r *Request) error { return h.handle(r) }
func (h *testHandler) Close()                  { close(h.closed) }

// fixture is a server on an in-memory network.
type fixture struct {
	*linktest.Network
	t        *testing.T
	stop     func() // stops the server and waits for it
	handlers chan *testHandler

	mu      sync.Mutex
	confirm func() error
}

// runTest runs a test under synctest, with a server that passes all requests to handle.
func runTest(t *testing.T, handle func(*Request) error, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) { test(t, newFixture(t, handle)) })
}

func newFixture(t *testing.T, handle func(*Request) error) *fixture {
	f := &fixture{Network: linktest.NewNetwork(), t: t, handlers: make(chan *testHandler, 100)}
	f.stop = serve(t, f.Listen(servingShard), ServerOptions{
		Accept: func(p *Peer) Handler {
			h := &testHandler{peer: p, handle: handle, closed: make(chan struct{})}
			f.handlers <- h
			return h
		},
		Confirm: func() error {
			f.mu.Lock()
			confirm := f.confirm
			f.mu.Unlock()
			if confirm == nil {
				return nil
			}
			return confirm()
		},
	})
	return f
}

// serve runs a server until the returned function is called or the test ends.
func serve(t testing.TB, ln net.Listener, o ServerOptions) (stop func()) {
	o.Self, o.Logger = servingEndpoint, slog.New(slog.DiscardHandler)
	o.StartNATS = natsserver.Start
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- Serve(ctx, ln, o) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-result; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	t.Cleanup(stop)
	return stop
}

func (f *fixture) setConfirm(confirm func() error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.confirm = confirm
}

func (f *fixture) dial(o DialOptions) (*Link, error) {
	conn, err := f.Dial(f.t.Context(), o.From.Shard, servingShard)
	if err != nil {
		return nil, err
	}
	l, err := Dial(f.t.Context(), conn, o)
	if err == nil {
		f.t.Cleanup(l.Close)
	}
	return l, err
}

// open returns both sides of a new link.
func (f *fixture) open(onEvent func(Op, func(any) error) error) (*Link, *testHandler) {
	f.t.Helper()
	l, err := f.dial(DialOptions{From: dialingEndpoint, Shard: servingShard, OnEvent: onEvent})
	if err != nil {
		f.t.Fatal(err)
	}
	return l, <-f.handlers
}

// start makes a call and returns a channel that receives its result.
func start(l *Link, in, out any) <-chan error {
	result := make(chan error, 1)
	if err := l.Call(1, in, out, func(err error) { result <- err }); err != nil {
		result <- err
	}
	return result
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got error %v, want %v", err, want)
	}
}

func wantErrorText(t testing.TB, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("got error %v, want one that contains %q", err, want)
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
