package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
)

func (n *Node) openAdmin() (err error) {
	c := n.config
	o := admin.Options{
		Logger:        n.log,
		MetricQueues:  cmp.Or(c.Admin.MetricQueues, -1),
		Collectors:    []prometheus.Collector{n.store.fsync, newBuildInfo(n.opts.Version, n.opts.Revision), nodeCollector{n}},
		Gatherers:     n.plugins.metrics,
		Plugins:       n.plugins.routes,
		Connections:   n.conns.list,
		Profiles:      c.Dev,
		Node:          n.describe,
		Console:       c.Admin.Console,
		SetAttributes: n.plugins.policy().SetAttributes,
		Checks: []admin.Check{
			{Name: "disk", Run: n.store.checkSpace},
			{Name: "storage", Run: n.store.checkCommits},
			{Name: "listeners", Run: n.checkListening},
			{Name: "cluster", Run: n.checkCluster},
		},
	}
	if !c.Node.Memory && !c.Cluster.Witness {
		o.Backups = &backups{store: n.store, dir: filepath.Join(c.Node.Data, backupsDir), replicated: c.Cluster.On(), log: n.log}
	}
	// n.replica is not set yet, but it will be before the first request reaches these callbacks.
	if c.Cluster.On() {
		o.Cluster = clusterAdmin{n}
		o.Primary = func() (string, bool) {
			name, ok := n.replica.RemotePrimary()
			// The HTTP client pools connections by host. Use the primary's name as the host, so that the client does
			// not reuse a connection to a former primary. The name need not resolve, because DialPrimary ignores it.
			return "http://" + name, ok
		}
		o.DialPrimary = func(ctx context.Context, _, _ string) (net.Conn, error) { return n.replica.DialAdmin(ctx) }
	}
	if n.admin, err = admin.New(nil, o); err != nil {
		return fmt.Errorf("open admin: %w", err)
	}
	return n.bind(n.ctx, adminListeners(c.Admin), n.adminSockets)
}

// serveAdmin serves the admin listeners until the returned stop function is called. A listener failure shuts the node
// down, and the stop function returns that error.
func (n *Node) serveAdmin() (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	listeners := adminListeners(n.config.Admin)
	errs := make([]error, len(listeners))
	var wg sync.WaitGroup
	for i, l := range listeners {
		wg.Go(func() {
			if err := n.admin.Serve(ctx, n.secure(l, n.adminSockets[l.Name].Listener(nil))); err != nil && ctx.Err() == nil {
				errs[i] = fmt.Errorf("listener %s: %w", l.Name, err)
				n.cancel()
			}
		})
	}
	return func() error {
		cancel()
		wg.Wait()
		return errors.Join(errs...)
	}
}

func (n *Node) describe() (d admin.Node, err error) {
	c := n.config.Cluster
	d = admin.Node{Version: n.opts.Version, Name: c.Node, Listeners: n.addrs, Users: len(n.plugins.auth) > 0}
	if c.On() {
		d.Sync = c.Sync
	}
	d.Plugins, err = n.plugins.describe()
	return d, err
}

func (n *Node) checkListening() (string, error) {
	if n.ctx.Err() != nil {
		return "", core.ErrDraining
	}
	var all []string
	for _, name := range slices.Sorted(maps.Keys(n.addrs)) {
		all = append(all, name+" "+n.addrs[name])
	}
	return strings.Join(all, ", "), nil
}

func (n *Node) checkCluster() (string, error) {
	if n.replica == nil {
		return "standalone", nil
	}
	return n.replica.Ready()
}
