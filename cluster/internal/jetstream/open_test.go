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
