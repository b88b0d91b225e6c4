package push

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// fixture is a test server that runs on a fake clock. Its engine has one queue, named "q".
type fixture struct {
	*Server
	t        *testing.T
	client   *core.Client
	engine   *core.Engine
	listener *frontendtest.PipeListener
	accepted chan *testHandler
	shutdown func() error
	confirm  func() error // implements ConfirmPrimary
}

func withServer(t *testing.T, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, listener: frontendtest.NewPipeListener(), accepted: make(chan *testHandler)}
		f.confirm = func() error { return nil }
		f.engine = frontendtest.NewEngine(t, func(o *core.Options) {
			o.ConfirmLease = func() error { return f.confirm() }
			o.ReservedQueuePrefixes = []string{"durable/"}
		})
		f.client = f.engine.Client(core.Principal{OwnedPrefixes: []string{"durable/"}})
		if _, _, err := f.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		f.Server = NewServer(Options{
			Name: "test", Host: plugintest.NewHost(), Config: Config{MaxConnections: 3}, Refusal: []byte("full"), Broker: f.engine,
			NewHandler: func(c *Conn) Handler { return &testHandler{Conn: c, fixture: f} },
		})
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- f.Serve(ctx, map[string]net.Listener{"test": f.listener}) }()
		f.shutdown = sync.OnceValue(func() error { cancel(); return <-served })
		defer func() {
			if err := f.shutdown(); err != nil {
				t.Error(err)
			}
		}()
		test(t, f)
	})
}

// dial connects a client and returns its handler.
func (f *fixture) dial() *testHandler {
	peer := f.listener.Dial(f.t)
	h := <-f.accepted
	h.peer = peer
	return h
}

// publish sends the bodies to "q" and waits for their delivery.
func (f *fixture) publish(bodies ...string) {
	for _, body := range bodies {
		m := core.Message{Body: []byte(body), Attributes: []core.Attribute{{Name: "first", Value: []byte(body[:1])}}}
		if _, err := f.client.Publish(f.t.Context(), "q", []core.Message{m}, nil); err != nil {
			f.t.Fatal(err)
		}
	}
	synctest.Wait()
}

func (f *fixture) expectInFlight(want int64) {
	f.t.Helper()
	synctest.Wait()
	if stats, err := f.client.Stats(f.t.Context(), "q"); err != nil || stats.InFlight != want {
		f.t.Errorf("%d messages in flight, error %v; want %d", stats.InFlight, err, want)
	}
}

// testHandler echoes its input, panics on "!" and writes "bye" when it finishes.
type testHandler struct {
	*Conn
	fixture *fixture
	peer    net.Conn // the client's end
	err     error    // passed to Finish
}

func (h *testHandler) Info() plugins.ConnInfo { return plugins.ConnInfo{} }
func (h *testHandler) Close(error)            { h.locked(h.StopLocked) }

func (h *testHandler) Serve() error {
	if err := h.BeginSession(h.fixture.engine.Client(core.Principal{OwnedPrefixes: []string{"durable/"}})); err != nil {
		return err
	}
	h.fixture.accepted <- h
	for p := make([]byte, 1); ; h.write(string(p)) {
		if _, err := h.ReadBy(p, time.Time{}); err != nil {
			return err
		}
		if p[0] == '!' {
			panic("bug in the handler")
		}
	}
}

func (h *testHandler) Finish(err error) {
	h.err = err
	h.write("bye")
	h.Close(nil)
	h.WaitConsumers()
	if err := h.Owner.Release(func(core.MessageKey) bool { return false }); err != nil {
		h.fixture.t.Error(err)
	}
}

func (h *testHandler) locked(f func()) {
	h.Lock()
	defer h.Unlock()
	f()
}

func (h *testHandler) write(s string) {
	h.locked(func() { h.WriteLocked(append(h.BufferLocked(), s...)) })
}

// expect checks the output that the client receives within a second. A closed connection appears as "<EOF>".
func (h *testHandler) expect(want string) {
	h.fixture.t.Helper()
	_ = h.peer.SetReadDeadline(time.Now().Add(time.Second))
	got, err := io.ReadAll(h.peer)
	if err == nil {
		got = append(got, "<EOF>"...)
	}
	if string(got) != want {
		h.fixture.t.Errorf("client received %.40q (%d bytes), want %.40q (%d bytes)", got, len(got), want, len(want))
	}
}

func TestOnlyStatelessOutputSkipsConfirmation(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		results := make(chan error)
		f.confirm = func() error { return <-results }
		h := f.dial()
		ping := func() { h.WriteStatelessLocked(append(h.BufferLocked(), "ping"...)) }
		h.write("first")
		h.expect("")
		// The call to ConfirmPrimary for "first" is still in progress. It began before this write, so "second" must
		// wait for a new call.
		h.write("second")
		h.locked(ping)
		results <- nil
		h.expect("first")
		results <- nil
		h.expect("secondping")
		h.locked(ping)
		h.expect("ping")
		h.write("stale")
		results <- core.ErrNotPrimary
		h.expect("<EOF>")
	})
}
