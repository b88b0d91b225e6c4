package replica

import (
	"log/slog"
	"net"
	"testing"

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
