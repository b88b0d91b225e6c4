package peers

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/internal/transport"
	"github.com/leasemq/broker/cluster/natsapi"
	"github.com/leasemq/broker/internal/wait"
)

// Protocol is the ALPN identifier of a Mesh's connections.
const Protocol = "leasemq-peers/1"

// maxPayloadBytes holds the largest response and its headers.
const maxPayloadBytes = 1 << 20

// DialFunc connects to the [Mesh.Serve] of a node. The connection must fail when it has received nothing for
// transport.Silence.
type DialFunc func(ctx context.Context, node, address string) (net.Conn, error)

// Mesh runs this node's NATS server, and keeps a client connection to the server of each other node. The servers do not
// know of each other. A Mesh is safe for concurrent use.
type Mesh struct {
	self    string
	dial    DialFunc
	server  natsapi.Server
	local   *nats.Conn
	running sync.WaitGroup

	mu      sync.Mutex
	targets map[target]context.CancelFunc // nil once closed
	conns   map[string]*nats.Conn         // by node name
}

type target struct{ node, address string }

// StartMesh starts the server of the named node.
func StartMesh(self string, start natsapi.StartFunc, dial DialFunc) (*Mesh, error) {
	server, err := start(maxPayloadBytes)
	if err != nil {
		return nil, err
	}
	local, err := connect(server)
	if err != nil {
		server.Close()
		return nil, fmt.Errorf("connect to this node's NATS server: %w", err)
	}
	return &Mesh{
		self:    self,
		dial:    dial,
		server:  server,
		local:   local,
		targets: map[target]context.CancelFunc{},
		conns:   map[string]*nats.Conn{self: local},
	}, nil
}

// connect returns a NATS connection that neither reconnects nor gives up by itself. The client would block its callers
// while it dials.
func connect(to nats.InProcessConnProvider, more ...nats.Option) (*nats.Conn, error) {
	return nats.Connect("", append(more, nats.InProcessServer(to), nats.NoReconnect(), nats.Timeout(time.Hour),
		nats.MaxPingsOutstanding(1<<30), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
}

// Local returns the connection to this node's own server.
func (m *Mesh) Local() *nats.Conn { return m.local }

// Conns returns the open connections by node name, including the local one.
func (m *Mesh) Conns() map[string]*nats.Conn {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.conns)
}

// SetNodes sets the address of each node to stay connected to. It does not block.
func (m *Mesh) SetNodes(addresses map[string]string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for t, cancel := range m.targets {
		if addresses[t.node] != t.address {
			cancel()
			delete(m.targets, t)
		}
	}
	for node, address := range addresses {
		t := target{node, address}
		if m.targets == nil || m.targets[t] != nil || node == m.self {
			continue
		}
		ctx, cancel := context.WithCancel(context.Background())
		m.targets[t] = cancel
		m.running.Go(func() {
			for pause := time.Duration(0); wait.For(ctx.Done(), pause); pause = transport.RedialInterval {
				m.hold(ctx, t)
			}
		})
	}
}

// dialed supplies an established connection to the NATS client.
type dialed struct{ conn net.Conn }

func (d dialed) InProcessConn() (net.Conn, error) { return d.conn, nil }

// hold connects to a node, and offers the connection until it fails or ctx ends.
func (m *Mesh) hold(ctx context.Context, t target) {
	conn, err := m.dial(ctx, t.node, t.address)
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	closed := make(chan struct{})
	nc, err := connect(dialed{conn}, nats.PingInterval(transport.PingInterval),
		nats.ClosedHandler(func(*nats.Conn) { close(closed) }))
	if err != nil {
		return
	}
	m.mu.Lock()
	if ctx.Err() == nil {
		m.conns[t.node] = nc
	}
	m.mu.Unlock()
	<-closed
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.conns[t.node] == nc {
		delete(m.conns, t.node)
	}
}

// Serve joins another node's authenticated connection to this node's server, until either side closes.
func (m *Mesh) Serve(conn net.Conn) {
	local, err := m.server.InProcessConn()
	if err != nil {
		return
	}
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // the other node dials again in any case
		_ = to.Close()
		_ = from.Close()
	}
	var responses sync.WaitGroup
	responses.Go(func() { forward(conn, local) })
	forward(local, conn)
	responses.Wait()
}

// Close sends what has been published, closes the connections and stops the server.
func (m *Mesh) Close() {
	var flushing sync.WaitGroup
	for _, nc := range m.Conns() {
		flushing.Go(func() { _ = nc.FlushTimeout(maxDrain) }) // a node that misses a last report notices the silence
	}
	flushing.Wait()
	m.mu.Lock()
	for _, cancel := range m.targets {
		cancel()
	}
	m.targets = nil
	m.mu.Unlock()
	m.running.Wait()
	m.local.Close()
	m.server.Close()
}
