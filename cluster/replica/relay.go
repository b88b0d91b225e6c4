package replica

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/cluster/relay"
	"github.com/leasemq/broker/internal/wait"
)

// adminListener is the listener name under which admin requests are relayed.
const adminListener = "admin"

// Timing of the probes that test the relay. A standby notices an unreachable primary within probeInterval +
// probeTimeout.
const (
	probeInterval = 2 * time.Second
	probeTimeout  = 3 * time.Second
)

// Values of status.Node.Relay.
const (
	relayOK      = "ok"
	relayFailing = "failing"
)

// probeResult is the outcome of an attempt to reach a primary through the relay.
type probeResult struct {
	primary relay.Primary
	err     error
}

// clientRelay holds both ends of the relay. On a standby, it forwards client connections to the primary. On the
// primary, it accepts the connections that standbys forward.
type clientRelay struct {
	opts      *Options
	forwarder *relay.Forwarder
	inbound   *relay.Socket  // nil on a witness
	addr      netip.AddrPort // address on which the inbound socket listens
	probed    atomic.Pointer[probeResult]
	reprobe   chan struct{} // wakes the probe loop; capacity 1

	mu      sync.Mutex // serializes start and stop
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newClientRelay(ctx context.Context, o *Options, id *identity.Identity) (*clientRelay, error) {
	forwarder, err := relay.NewForwarder(relay.ForwarderOptions{TLS: id.Client(), Memory: o.Memory, Logger: o.Logger})
	if err != nil {
		return nil, err
	}
	c := &clientRelay{opts: o, forwarder: forwarder, reprobe: make(chan struct{}, 1)}
	if !o.Witness {
		ln, err := new(net.ListenConfig).Listen(ctx, "tcp", o.RelayAddr.String())
		if err != nil {
			return nil, fmt.Errorf("cluster.relay_listen: %w; "+
				"nodes that share an IP address each need their own --cluster-relay-listen, such as :0 for a free port",
				err)
		}
		c.inbound = relay.NewSocket(ln)
		c.addr = ln.Addr().(*net.TCPAddr).AddrPort()
	}
	return c, nil
}

// start begins forwarding connections from the client sockets.
func (c *clientRelay) start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	c.cancel = cancel
	for name := range c.opts.Sockets {
		if !slices.Contains(c.opts.HomeListeners, name) {
			c.running.Go(func() { c.forward(ctx, c.forwarder, name) })
		}
	}
}

// forward relays the connections of the named client socket until ctx is canceled. A failure shuts the node down.
func (c *clientRelay) forward(ctx context.Context, to *relay.Forwarder, name string) {
	err := to.Serve(ctx, name, c.opts.Sockets[name].Listener(nil))
	if err != nil && ctx.Err() == nil && !errors.Is(err, net.ErrClosed) {
		c.opts.Logger.Error("client relay failed", "listener", name, "error", err)
		c.opts.Host.Shutdown()
	}
}

// stop closes the forwarded connections. It waits until the relay no longer accepts connections on the client sockets.
func (c *clientRelay) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancel()
	c.running.Wait()
}

// closeClients closes the direct and the relayed connections that this node has accepted as the primary.
func (c *clientRelay) closeClients() {
	c.inbound.CloseAccepted()
	for name, socket := range c.opts.Sockets {
		if !slices.Contains(c.opts.HomeListeners, name) {
			socket.CloseAccepted()
		}
	}
}

func (c *clientRelay) close() {
	if c.inbound != nil {
		c.inbound.Close()
	}
}

// setPrimary sets the destination of relayed connections. It also triggers a test connection to that node.
func (c *clientRelay) setPrimary(p relay.Primary) {
	c.forwarder.SetPrimary(p)
	wait.Signal(c.reprobe)
}

// probe periodically tests the relay by opening a new connection, as a client would, until ctx is canceled. A witness
// relays no clients, so there probe returns at once.
func (c *clientRelay) probe(ctx context.Context, primary func() relay.Primary) {
	for ctx.Err() == nil && !c.opts.Witness {
		pause := probeInterval
		if p := primary(); p.Node != "" && p.Node != c.opts.Node {
			err := c.checkPrimary(ctx)
			if err != nil {
				pause = retryInterval
			}
			c.probed.Store(&probeResult{p, err})
		}
		select {
		case <-time.After(pause):
		case <-c.reprobe:
		case <-ctx.Done():
		}
	}
}

// checkPrimary sends a liveness check to the primary's admin API, through the relay.
func (c *clientRelay) checkPrimary(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := c.forwarder.Dial(ctx, adminListener)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	if _, err := fmt.Fprint(conn, "GET /livez HTTP/1.0\r\nHost: localhost\r\n\r\n"); err != nil {
		return err
	}
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET /livez returned status %d", response.StatusCode)
	}
	return err
}

// relayState returns the result of the last test connection to the primary: relayOK, or relayFailing with a reason. It
// returns "" if this node is the primary or has not tested the current primary yet.
func (r *Replica) relayState() (state, reason string) {
	switch last := r.relay.probed.Load(); {
	case last == nil || last.primary != r.members.primary() || r.members.leading.Load() != 0:
		return "", ""
	case last.err != nil:
		return relayFailing, fmt.Sprintf("the relay cannot reach primary %s; "+
			"check the network and its cluster.relay_listen port (%v)", last.primary.Node, last.err)
	}
	return relayOK, ""
}

// RemotePrimary returns the primary's name. ok is false if the primary is unknown or is this node.
func (r *Replica) RemotePrimary() (name string, ok bool) {
	name = r.members.primary().Node
	return name, name != "" && name != r.opts.Node
}

// DialAdmin connects to the primary's admin API. It uses the relay port, because the primary's admin listener
// may be bound to loopback.
func (r *Replica) DialAdmin(ctx context.Context) (net.Conn, error) {
	return r.relay.forwarder.Dial(ctx, adminListener)
}

// DialHome connects to a listener that the primary of shard 0 has opened in Term.Start.
func (r *Replica) DialHome(ctx context.Context, listener string) (net.Conn, error) {
	if r.opts.Shard == 0 {
		return r.relay.forwarder.Dial(ctx, listener)
	}
	return r.shards.home.Dial(ctx, listener)
}

// DialShardAdmin is like DialAdmin, but connects to the primary of the given shard.
func (r *Replica) DialShardAdmin(ctx context.Context, shard int) (net.Conn, error) {
	forwarder, err := r.shards.forwarder(shard)
	if err != nil {
		return nil, err
	}
	return forwarder.Dial(ctx, adminListener)
}
