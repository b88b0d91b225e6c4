// Package natsserver embeds the NATS server, which carries the requests between nodes and between shards. It uses only the
// server's public API, and no other product package imports nats-server.
package natsserver

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// startWait is the time allowed for a server to accept connections.
const startWait = 10 * time.Second

// Local is a NATS server without sockets, storage, peers or authentication. Its clients must have their own flow
// control and timeouts.
type Local struct{ server *server.Server }

// StartLocal starts a server that accepts messages of up to maxPayload bytes.
func StartLocal(maxPayload int32) (*Local, error) {
	ns, err := server.NewServer(&server.Options{
		DontListen: true, NoSigs: true, NoLog: true, NoSystemAccount: true, MaxPayload: maxPayload,
		// These limits are high so that NATS never closes a connection as a slow consumer, even after this process has
		// been paused.
		MaxPending: 1 << 30, WriteDeadline: 24 * time.Hour,
	})
	if err != nil {
		return nil, fmt.Errorf("create NATS server: %w", err)
	}
	l := &Local{ns}
	ns.Start()
	if !ns.ReadyForConnections(startWait) {
		l.Close()
		return nil, errors.New("NATS server did not start")
	}
	return l, nil
}

// InProcessConn implements nats.InProcessConnProvider.
func (l *Local) InProcessConn() (net.Conn, error) { return l.server.InProcessConn() }

// Close stops the server and waits for it to shut down.
func (l *Local) Close() {
	l.server.Shutdown()
	l.server.WaitForShutdown()
}
