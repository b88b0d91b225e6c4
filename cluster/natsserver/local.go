// Package natsserver embeds the NATS server, which carries the requests between nodes and between shards. It uses only the
// server's public API, and no other product package imports nats-server.
//
// A program that embeds a cluster node passes [Start] to broker.WithClustering. Importing this package adds /debug/pprof/ to
// [net/http.DefaultServeMux], so such a program should give its own HTTP server a separate mux.
package natsserver

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/cluster/natsapi"
)

// startWait is the time allowed for a server to accept connections.
const startWait = 10 * time.Second

type local struct{ server *server.Server }

// Start is a [natsapi.StartFunc].
func Start(maxPayload int32) (natsapi.Server, error) {
	ns, err := server.NewServer(&server.Options{
		DontListen: true, NoSigs: true, NoLog: true, NoSystemAccount: true, MaxPayload: maxPayload,
		// These limits are high so that NATS never closes a connection as a slow consumer, even after this process has
		// been paused.
		MaxPending: 1 << 30, WriteDeadline: 24 * time.Hour,
	})
	if err != nil {
		return nil, fmt.Errorf("create NATS server: %w", err)
	}
	l := &local{ns}
	ns.Start()
	if !ns.ReadyForConnections(startWait) {
		l.Close()
		return nil, errors.New("NATS server did not start")
	}
	return l, nil
}

func (l *local) InProcessConn() (net.Conn, error) { return l.server.InProcessConn() }

func (l *local) Close() {
	l.server.Shutdown()
	l.server.WaitForShutdown()
}
