package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/node/internal/hostaddr"
)

// earlyProbeDelay is how long a starting node looks for its addresses before it begins to serve health checks.
const earlyProbeDelay = 500 * time.Millisecond

func (n *Node) addressFinder() hostaddr.Finder {
	return hostaddr.Finder{Lookup: net.DefaultResolver.LookupNetIP, Logger: n.log}
}

// findClusterAddresses determines which addresses the node binds and announces, and stores them in o. It may wait for
// DNS.
func (n *Node) findClusterAddresses(o *replica.Options) (err error) {
	ctx, cancel := context.WithCancel(n.ctx)
	var probes sync.WaitGroup
	defer crash.Wait(&probes)
	defer cancel()
	probes.Go(func() { n.serveEarlyProbes(ctx) })

	c := n.config.Cluster
	finder := n.addressFinder()
	resolve := func(defaultHost, addr string) (netip.AddrPort, error) {
		addr, err := configs.Config{Listen: defaultHost}.Resolve(addr)
		if err != nil {
			return netip.AddrPort{}, err
		}
		return finder.Bind(ctx, addr)
	}
	if o.GossipAddr, err = resolve(n.config.Listen, c.GossipListen); err != nil {
		return fmt.Errorf("cluster.gossip_listen: %w", err)
	}
	if o.LogAddr, err = resolve(n.config.Listen, c.Listen); err != nil {
		return fmt.Errorf("cluster.listen: %w", err)
	}
	if o.RelayAddr, err = resolve(o.GossipAddr.Addr().String(), c.RelayListen); err != nil {
		return fmt.Errorf("cluster.relay_listen: %w", err)
	}
	o.HostAddr = o.GossipAddr.Addr()
	if c.Advertise != "" {
		o.Advertise, err = finder.Advertise(ctx, c.Advertise, o.GossipAddr)
	} else if o.HostAddr.IsUnspecified() {
		o.HostAddr, err = finder.Detect(ctx, replica.SeedHosts(c.Join))
	}
	return err
}

// serveEarlyProbes serves health checks while the node is still looking up its addresses, until ctx is canceled. The
// checks report the node as live but not ready. Without them, a container platform could restart a node that is only
// waiting for DNS.
func (n *Node) serveEarlyProbes(ctx context.Context) {
	if !wait.For(ctx.Done(), earlyProbeDelay) {
		return
	}
	waiting := admin.Check{Name: "cluster", Run: func() (string, error) {
		return "", errors.New("waiting for this node's address; the log has details")
	}}
	var servers sync.WaitGroup
	for _, l := range adminListeners(n.config.Admin) {
		servers.Go(func() {
			// Ignore the error. If the listener is broken, serveAdmin will fail on it later and report the error then.
			_ = n.admin.ServeStarting(ctx, n.secure(l, n.adminSockets[l.Name].Listener(nil)), waiting)
		})
	}
	servers.Wait()
}
