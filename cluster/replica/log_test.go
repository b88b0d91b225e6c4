package replica

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/internal/natsserver"
)

// stallOnce connects to a NATS server, except that the first connection gets no response.
type stallOnce struct {
	*natsserver.Local
	stalled bool
}

func (s *stallOnce) InProcessConn() (net.Conn, error) {
	if s.stalled {
		return s.Local.InProcessConn()
	}
	s.stalled = true
	conn, _ := net.Pipe()
	return conn, nil
}

func TestReaderOfASilentLogNoticesALaterGeneration(t *testing.T) {
	t.Parallel()
	server, err := natsserver.StartLocal(1 << 20)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	l := &logClient{opts: &Options{Cluster: "c", Lease: time.Second, Logger: slog.New(slog.DiscardHandler)}, meta: &metadataFile{}}
	l.meta.current.Store(&metadata{Generation: 1})
	if l.conn, err = l.connect(t.Context(), "", nats.InProcessServer(server)); err != nil {
		t.Fatal(err)
	}
	defer l.conn.Close()
	respond := func(m *nats.Msg) { _ = m.Respond([]byte(`{"total":1,"streams":["LEASE_c_g2"]}`)) }
	if _, err := l.conn.Subscribe("$JS.API.STREAM.NAMES", respond); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if !l.awaitSuperseded(ctx, func() time.Duration { return time.Hour }) {
		t.Error("the later generation went unnoticed")
	}
}

func TestConnectRetriesAfterHandshakeTimeout(t *testing.T) {
	t.Parallel()
	server, err := natsserver.StartLocal(1 << 20)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	l := &logClient{opts: &Options{Logger: slog.New(slog.DiscardHandler)}}
	conn, err := l.connect(t.Context(), "", nats.InProcessServer(&stallOnce{Local: server}))
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}
