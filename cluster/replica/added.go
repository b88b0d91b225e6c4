package replica

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/cluster/internal/jetstream"
	"github.com/leasemq/broker/cluster/relay"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// An added broker reaches the log through a connection to one log member. If nothing arrives on that connection for too
// long, the broker switches to another log member. The timeout is the lease duration divided by silenceDivisor, but at
// least minSilence.
const (
	silenceDivisor = 5
	minSilence     = 200 * time.Millisecond
)

// joinPollInterval is how often a new node checks whether it can join the cluster.
const joinPollInterval = 50 * time.Millisecond

// added reports whether this node is an added broker, that is, a broker without its own replica of the log. See ADR 17.
func (md *metadata) added() bool { return md.Log != nil && !slices.Contains(md.logMembers(), md.Node) }

// hasPredecessor reports whether gossip still lists an earlier process with this node's name and address as alive.
func (m *membership) hasPredecessor() bool {
	self := m.gossip.Self()
	return slices.ContainsFunc(m.gossip.Members(), func(p gossip.Member) bool {
		return p.State == gossip.Alive && p.ID != self.ID && p.Address == self.Address && p.Node.Name == self.Node.Name
	})
}

// joinObstacle explains why a new node has not saved the names of the log members yet.
func (m *membership) joinObstacle() string {
	alive := m.alive()
	slices.Sort(alive)
	if m.hasPredecessor() {
		return "waiting for the other nodes to notice that the previous node with this name and address has stopped"
	}
	if len(alive) < logMemberCount {
		return fmt.Sprintf("waiting for all %d nodes, which a node's first start requires; found %s",
			logMemberCount, strings.Join(alive, ", "))
	}
	if missing := m.gossip.MissingSeeds(); missing != nil {
		return "a new cluster needs every node in cluster.join, because a missing one may have data; " +
			"start or remove " + strings.Join(missing, ", ")
	}
	return "choosing the nodes that will store the log; found " + strings.Join(alive, ", ")
}

// connectAdded connects an added broker to the log members' NATS servers, retrying until ctx is canceled.
//
// The added broker does not dial. It listens on its cluster.listen port, and the log members open tunnels to that port.
// The port is available because an added broker runs no NATS server.
func (l *logClient) connectAdded(ctx context.Context, id *identity.Identity) error {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", l.opts.LogAddr.String())
	if err != nil {
		return fmt.Errorf("cluster.listen: %w", err)
	}
	tunnels := &relay.Tunnels{
		TLS:     id.Server(),
		Peers:   l.meta.get().logMembers(),
		Silence: max(l.opts.Lease/silenceDivisor, minSilence),
		Logger:  l.opts.Logger,
	}
	l.opts.Logger.Info("joining as a broker without a log replica", "log_members", strings.Join(tunnels.Peers, ", "))
	l.runTunnels(func(ctx context.Context) {
		if err := tunnels.Serve(ctx, ln); err != nil {
			l.opts.Logger.Error("accepting connections from the log members failed", "error", err)
			l.opts.Host.Shutdown()
		}
	})
	for wait.For(ctx.Done(), retryInterval) {
		if l.conn, err = jetstream.ConnectRemote(tunnels, tunnels.Silence); err == nil {
			return nil
		}
	}
	return ctx.Err()
}

// runTunnels runs f in the background until the client is closed.
func (l *logClient) runTunnels(f func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	l.stopTunnels = func() {
		cancel()
		running.Wait()
	}
}

// offerLog gives the added brokers access to this node's NATS server, by opening a tunnel to each of them. It runs
// until ctx is canceled. While the NATS server is cut off from the other log servers, offerLog closes the tunnels, so
// that the added brokers switch to another log member.
//
// A broker that was removed from the cluster also gets a tunnel if it is still running. Without one, the broker could
// not learn that it was removed.
func (r *Replica) offerLog(ctx context.Context) {
	type target struct{ name, address string }
	server := r.log.server.Load()
	offers := map[target]context.CancelFunc{}
	var running sync.WaitGroup
	defer crash.Wait(&running)
	for ctx.Err() == nil {
		members, changed := r.members.gossip.Watch()
		wanted := map[target]bool{}
		var recheck <-chan time.Time
		for _, peer := range members {
			node := peer.Node
			entry := r.meta.get().Brokers.Find(node.Name)
			listed := entry.ID == peer.OriginalID() && !entry.Removed
			mayReturn := peer.State == gossip.Dead && listed
			expected := peer.State == gossip.Alive || mayReturn
			isAddedBroker := node.LogMembers != nil && !slices.Contains(node.LogMembers, node.Name)
			if expected && isAddedBroker {
				wanted[target{node.Name, node.Route}] = !server.Isolated()
				recheck = time.After(monitorInterval) // gossip does not report changes of Isolated
			}
		}

		for t, cancel := range offers {
			if !wanted[t] {
				cancel()
				delete(offers, t)
			}
		}
		for t, want := range wanted {
			if !want || offers[t] != nil {
				continue
			}
			offerCtx, cancel := context.WithCancel(ctx)
			offers[t] = cancel
			config := r.id.Client()
			config.ServerName = t.name
			running.Go(func() { relay.OfferTunnel(offerCtx, t.address, config, server.InProcessConn) })
		}

		select {
		case <-changed:
		case <-recheck:
		case <-ctx.Done():
		}
	}
}

// connectEmbedded connects to the embedded log, which is stored on the cluster's own nodes. This node may be either a
// log member or an added broker.
func (r *Replica) connectEmbedded(ctx context.Context) error {
	switch err := r.members.bootstrap(ctx); {
	case err != nil:
		return err
	case r.meta.get().added() && r.opts.Witness:
		return gossip.NotMemberError{Node: r.opts.Node, LogMembers: r.meta.get().logMembers()}
	case r.meta.get().added():
		return r.log.connectAdded(ctx, r.id)
	}
	if err := r.admission.await(ctx); err != nil {
		return err
	}
	if err := r.log.startServer(ctx, r.id); err != nil {
		return err
	}
	r.members.notify() // addresses may have changed while the server was starting
	r.log.runTunnels(r.offerLog)
	return nil
}
