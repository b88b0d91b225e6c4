package frontendtest

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/storage"
)

// NewEngine opens an engine on a small in-memory store and closes it when the test ends. The tune functions
// adjust its options.
func NewEngine(t testing.TB, tune ...func(*core.Options)) *core.Engine {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{
		Memory: true, Logger: log, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20},
	})
	if err != nil {
		t.Fatal(err)
	}
	o := core.Options{Store: db, Committer: db, Boot: boot, Logger: log}
	for _, f := range tune {
		f(&o)
	}
	e, err := core.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(e.Close(), db.Close()); err != nil {
			t.Error(err)
		}
	})
	return e
}

// WithPlugins is an option for NewEngine that installs the plugins' interceptors, observers and reserved name
// prefixes, as a node does.
func WithPlugins(list ...any) func(*core.Options) {
	return func(o *core.Options) {
		for _, p := range list {
			if i, ok := p.(core.Interceptor); ok {
				o.Interceptors = append(o.Interceptors, i)
			}
			if observer, ok := p.(event.Observer); ok {
				o.Observers = append(o.Observers, observer)
			}
			if service, ok := p.(core.TopicService); ok {
				o.TopicServices = map[string]core.TopicService{p.(plugins.Plugin).Name(): service}
			}
			if r, ok := p.(plugins.TopicReserver); ok {
				o.ReservedTopicPrefixes = append(o.ReservedTopicPrefixes, r.ReservedTopicPrefixes()...)
			}
			if g, ok := p.(plugins.QueueGuarder); ok {
				o.GuardQueue = g.GuardQueue
			}
			if r, ok := p.(plugins.QueueReserver); ok {
				o.ReservedQueuePrefixes = append(o.ReservedQueuePrefixes, r.ReservedQueuePrefixes()...)
			}
		}
	}
}

// Serve runs an initialized frontend as a primary node would. Each enabled non-TLS listener gets a free loopback port.
// The returned map gives the address for each listener name. Initialize f with plugintest.Init, and pass the result of
// [NewEngine] as b.
//
// The frontend runs until the test ends or stop() is called. stop() waits for it to drain.
func Serve(t testing.TB, f plugins.Frontend, b plugins.Broker) (addresses map[string]string, stop func()) {
	t.Helper()
	addresses = map[string]string{}
	listeners := map[string]net.Listener{}
	for _, l := range f.Listeners() {
		if l.Address == "" || l.TLS {
			continue
		}
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = ln.Close() })
		addresses[l.Name] = ln.Addr().String()
		listeners[l.Name] = ln
	}
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := f.Serve(ctx, plugins.BrokerFor(f, b), listeners); err != nil {
			t.Errorf("the frontend's Serve method failed: %v", err)
		}
	})
	stop = func() { cancel(); serving.Wait() }
	t.Cleanup(stop)
	return addresses, stop
}

// PipeListener is an in-memory listener whose connections come from [net.Pipe]. It lets a server run with the fake
// clock of testing/synctest, which does not work with real network connections.
type PipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

// NewPipeListener returns a PipeListener.
func NewPipeListener() *PipeListener {
	return &PipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

// Accept waits for a Dial.
func (l *PipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close unblocks Accept and Dial. It must be called at most once.
func (l *PipeListener) Close() error {
	close(l.closed)
	return nil
}

// Addr returns a placeholder loopback address.
func (l *PipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }

// Dial connects a client.
func (l *PipeListener) Dial(t testing.TB) net.Conn {
	t.Helper()
	near, far := net.Pipe()
	select {
	case l.conns <- far:
	case <-l.closed:
		t.Fatal("dial: the listener is closed")
	}
	return near
}
