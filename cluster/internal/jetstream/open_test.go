package jetstream

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/leasemq/broker/internal/testing/tier"
)

// outage refuses connections while down is set. As a log destination, it ends once Open reports that it is waiting.
type outage struct {
	server nats.InProcessConnProvider
	down   atomic.Bool
}

func (o *outage) InProcessConn() (net.Conn, error) {
	if o.down.Load() {
		return nil, net.ErrClosed
	}
	return o.server.InProcessConn()
}

func (o *outage) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(nats.ErrDisconnected.Error())) {
		o.down.Store(false)
	}
	return len(line), nil
}

// lookupHook calls a function after each stream lookup.
type lookupHook struct {
	jetstream.JetStream
	after func()
}

func (js lookupHook) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	defer js.after()
	return js.JetStream.Stream(ctx, name)
}

// A broker writes the first record just after a node of a later generation has found the stream empty.
func TestStreamThatIsNoLongerEmptyIsKept(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	first, ctx := startServers(t).open(0), testContext(t)
	later := &Log{o: first.o, js: lookupHook{first.js, func() {
		if _, err := first.AppendAtomic(ctx, 0, [][]byte{[]byte("record")}); err != nil {
			t.Fatal(err)
		}
	}}}
	if err := later.removeEarlier(ctx, []uint32{1}); err == nil || isPermanent(err) {
		t.Errorf("removeEarlier = %v, want a temporary error", err)
	}
	if info, err := first.Info(ctx); err != nil || info.Last != 1 {
		t.Errorf("Info = %+v, %v; want the acknowledged record", info, err)
	}
}

// A node stops after it has sealed an empty stream. The stream takes no first record, and still counts as empty.
func TestSealedEmptyStreamIsRemoved(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	l, ctx := startServers(t).open(0), testContext(t)
	if err := l.sealEmpty(ctx, 1); err != nil {
		t.Fatal(err)
	}
	if _, err := l.AppendAtomic(ctx, 0, [][]byte{[]byte("record")}); err == nil {
		t.Error("the sealed stream took a first record")
	}
	o := l.o
	o.Generation = 2
	next, err := Open(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	if err := next.Close(); err != nil {
		t.Error(err)
	}
}

// The supervisor can restart the embedded server at any time, which drops both connections.
func TestOpenWaitsForDroppedConnection(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	s := startServers(t)
	server := s.running[0]
	for name, user := range map[string]nats.Option{"log": server.Client(), "system": server.SystemClient()} {
		link := &outage{server: server}
		dropped, err := Connect("", user, nats.InProcessServer(link))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(dropped.Close)
		link.down.Store(true)
		if err := dropped.ForceReconnect(); err != nil {
			t.Fatal(err)
		}
		o := Options{Name: "test", MaxBytes: 64 << 20, Server: server, Logger: discardLogger()}
		o.Conn, o.System = s.connect(0)
		if name == "log" {
			o.Conn = dropped
		} else {
			o.System = dropped
		}
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := Open(canceled, o); !errors.Is(err, context.Canceled) {
			t.Errorf("%s connection: Open with a canceled context returned %v", name, err)
		}
		o.Logger = slog.New(slog.NewTextHandler(link, nil))
		l, err := Open(testContext(t), o)
		if err != nil {
			t.Errorf("%s connection: %v", name, err)
			continue
		}
		if err := l.Close(); err != nil {
			t.Error(err)
		}
		dropped.Close()
		if _, err := Open(testContext(t), o); !errors.Is(err, nats.ErrConnectionClosed) {
			t.Errorf("%s connection: Open with a closed connection returned %v", name, err)
		}
	}
}
