package replica

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/cluster/internal/transport"
	"github.com/leasemq/broker/internal/loglimit"
)

// network owns the cluster.listen port, and the connections for requests to the other nodes of the shard.
type network struct {
	opts      *Options
	logger    *slog.Logger // limits the rate of messages
	members   *membership
	transport *transport.Transport
	mesh      atomic.Pointer[peers.Mesh] // nil until started

	stop    context.CancelFunc
	running sync.WaitGroup
}

func newNetwork(o *Options, id *identity.Identity, members *membership) *network {
	accepts := func(node, directoryID string) bool {
		holder := recovery.FindMember(members.meta.get().Log, node).ID
		if holder != "" && holder != directoryID {
			return false
		}
		return !slices.ContainsFunc(members.gossip.Members(), func(p gossip.Member) bool {
			return p.Node.Name == node && p.OriginalID() == directoryID && isOutdated(p)
		})
	}
	return &network{opts: o, logger: loglimit.New(o.Logger), members: members, transport: transport.New(transport.Options{
		Identity: id, Log: o.logName(), ID: members.meta.get().ID, Accepts: accepts, Logger: o.Logger,
	})}
}

func (n *network) dial(ctx context.Context, node, address, protocol string) (net.Conn, error) {
	conn, err := n.transport.Dial(ctx, node, address, protocol)
	if err != nil {
		n.logger.Debug("cannot connect to a node's cluster.listen port", "member", node, "error", err)
		return nil, err
	}
	return conn, nil
}

// start listens for requests, and for the protocols in handlers.
func (n *network) start(ctx context.Context, handlers map[string]func(*transport.Conn)) error {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", n.opts.LogAddr.String())
	if err != nil {
		return fmt.Errorf("cluster.listen: %w", err)
	}
	dial := func(ctx context.Context, node, address string) (net.Conn, error) {
		return n.dial(ctx, node, address, peers.Protocol)
	}
	mesh, err := peers.StartMesh(n.opts.Node, n.opts.StartNATS, dial)
	if err != nil {
		_ = ln.Close()
		return err
	}
	all := map[string]func(*transport.Conn){peers.Protocol: func(c *transport.Conn) { mesh.Serve(c) }}
	maps.Copy(all, handlers)
	ctx, n.stop = context.WithCancel(context.WithoutCancel(ctx))
	n.running.Go(func() { n.transport.Serve(ctx, ln, all) })
	n.mesh.Store(mesh)
	n.members.notify() // calls updateNodes
	return nil
}

// updateNodes connects to the nodes at their current addresses. Calls must not overlap.
func (n *network) updateNodes() {
	mesh := n.mesh.Load()
	if mesh == nil {
		return
	}
	n.transport.CloseRefused() // gossip may have found that a connected node is outdated
	addresses := map[string]string{}
	for _, m := range n.members.nodes() {
		fallback := m.State == gossip.Dead && addresses[m.Node.Name] == ""
		if m.State == gossip.Alive || fallback {
			addresses[m.Node.Name] = m.Node.LogAddr
		}
	}
	for _, l := range n.members.meta.get().Log {
		addresses[l.Node] = l.LogAddr
	}
	mesh.SetNodes(addresses)
}

func (n *network) close() {
	if mesh := n.mesh.Load(); mesh != nil {
		mesh.Close()
		n.stop()
		n.running.Wait()
	}
}
