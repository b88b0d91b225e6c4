package replica

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"

	"github.com/leasemq/broker/cluster/identity"
	"github.com/leasemq/broker/cluster/relay"
)

// adminListener is the listener name under which admin requests are relayed.
const adminListener = "admin"

// clientRelay holds both ends of the relay. While another node is the primary, forwarder sends client connections to
// it. While this node is the primary, connections forwarded by other nodes arrive on inbound.
type clientRelay struct {
	opts      *Options
	forwarder *relay.Forwarder
	inbound   *relay.Socket  // nil on a witness
	addr      netip.AddrPort // address of inbound

	mu      sync.Mutex // serializes start and stop
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newClientRelay(ctx context.Context, o *Options, id *identity.Identity) (*clientRelay, error) {
	forwarder, err := relay.NewForwarder(relay.ForwarderOptions{TLS: id.Client(), Logger: o.Logger})
	if err != nil {
		return nil, err
	}
	c := &clientRelay{opts: o, forwarder: forwarder}
	if !o.Witness {
		ln, err := new(net.ListenConfig).Listen(ctx, "tcp", o.RelayAddr.String())
		if err != nil {
			return nil, fmt.Errorf("listen for the relay: %w", err)
		}
		c.inbound, c.addr = relay.NewSocket(ln), ln.Addr().(*net.TCPAddr).AddrPort()
	}
	return c, nil
}

// start begins forwarding connections from the client sockets.
func (c *clientRelay) start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	c.cancel = cancel
	for name, socket := range c.opts.Sockets {
		ln := socket.Listener(nil)
		c.running.Go(func() {
			if err := c.forwarder.Serve(ctx, name, ln); err != nil && ctx.Err() == nil && !errors.Is(err, net.ErrClosed) {
				c.opts.Logger.Error("client relay failed", "listener", name, "error", err)
				c.opts.Host.Shutdown()
			}
		})
	}
}

// stop closes the forwarded connections and waits until the relay has stopped accepting on the client sockets.
func (c *clientRelay) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancel()
	c.running.Wait()
}

func (c *clientRelay) close() {
	if c.inbound != nil {
		c.inbound.Close()
	}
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
