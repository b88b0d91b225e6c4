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

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/node/offline"
)

func (n *Node) openAdmin() (err error) {
	c := n.config
	o := admin.Options{
		Now:          n.now,
		Logger:       n.log,
		Audit:        n.audit,
		Memory:       n.memory.clients,
		MaxBodyBytes: maxBodyBytes(n.config),
		MetricQueues: cmp.Or(c.Admin.MetricQueues, -1),
		Collectors: []prometheus.Collector{
			n.store.fsync, newBuildInfo(n.opts.Version, n.opts.Revision), nodeCollector{n},
		},
		Gatherers:     n.plugins.Admin().Metrics,
		Plugins:       n.plugins.Admin().Routes,
		StatusRoutes:  n.plugins.Admin().StatusRoutes,
		Profiles:      n.opts.Profiles,
		ExplainQueue:  n.plugins.ExplainQueue,
		Connections:   n.conns.list,
		Resources:     n.resources,
		Problems:      n.lastingProblems,
		Accepted:      func() int64 { return acceptedMessages(n.plugins.Enabled()) },
		Definitions:   n.definitions,
		Enforcer:      enforcer{&n.access, n.plugins},
		Exporters:     n.plugins.Exporters(),
		Declared:      &n.declared,
		Sessions:      n.plugins.SessionManagers(),
		Activity:      n.activity,
		Node:          n.describe,
		Reload:        n.opts.Reload,
		PlanReload:    n.opts.PlanReload,
		TestControls:  hasControls(c, n.opts.TestControls),
		Console:       c.Admin.Console,
		SetAttributes: n.plugins.Policy().SetAttributes,
		Access:        c.Admin,
		AllowedHosts:  c.AllowedHosts,
		AllowPublic:   c.Dev,
		InGroup:       func(user, group string) bool { return n.access.acl.Load().InGroup(user, group) },
		Disabled:      n.access.Disabled,
		Auth:          n.plugins.Admin().Auth,
		Checks: []admin.Check{
			{Name: "disk", Run: n.store.checkSpace},
			{Name: "storage", Run: n.store.checkCommits},
			{Name: "fsync", Run: n.checkStall, Live: true},
			{Name: "listeners", Run: n.checkListening},
			{Name: "cluster", Run: n.checkCluster},
			{Name: "configuration", Run: n.checkConfiguration, Public: n.summarizeConfiguration},
		},
	}
	o.OperatorRoutes = n.plugins.Admin().OperatorRoutes
	if !c.Storage.InMemory && !c.Cluster.Witness {
		o.Backups = &backups{
			store:       n.store,
			dir:         filepath.Join(c.Storage.Dir, offline.BackupsDir),
			replicated:  c.Clustered(),
			shard:       c.Cluster.Shard,
			log:         n.log,
			status:      func(ctx context.Context) status.Cluster { return n.replica.Status(ctx) },
			anonymous:   func() bool { return !c.Admin.AuthRequired() && !n.admission.requiresAdminLogin() },
			downloading: make(chan struct{}, 1),
			definitions: n.definitions,
			securing:    n.securingKinds(),
		}
	}
	// The cluster callbacks below use n.replica, which is still nil here. That is safe, because n.replica is set before
	// the admin API serves its first request.
	if c.Clustered() {
		o.RequireLogin = n.admission.requiresAdminLogin
		o.AccessUnknown = n.admission.accessUnknown
		o.Cluster = clusterAdmin{n}
		o.Shards = shardAdmin{n}
		o.Shard = c.Cluster.Shard
		o.Primary = func() (string, bool) {
			name, ok := n.replica.RemotePrimary()
			// The HTTP client pools connections by host. Use the primary's name as the host, so that the client does
			// not reuse a connection to a former primary. The name need not resolve, because DialPrimary ignores it.
			return "http://" + name, ok
		}
		o.DialPrimary = func(ctx context.Context, _, _ string) (net.Conn, error) { return n.replica.DialAdmin(ctx) }
	}
	if c.Cluster.Witness {
		o.RefreshRoles = n.refreshRoles
	}
	if c.Cluster.Shard != 0 {
		o.DialHome = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return shardAdmin{n}.Dial(ctx, core.HomeShard)
		}
	}
	if n.admin, err = admin.New(nil, o); err != nil {
		return fmt.Errorf("open admin: %w", err)
	}
	return n.bind(n.ctx, adminListeners(c.Admin), n.adminSockets)
}

// noAdminToken is the warning of a secured cluster node whose administrators all depend on the replicated definitions.
const noAdminToken = "admin.tokens has no token with the admin role: " +
	"add one, because other logins can fail without a quorum or after a restore"

// adminWarnings reports admin settings that are valid, but unsafe or ineffective.
func adminWarnings(c configs.Config) (warnings []string) {
	for _, l := range adminListeners(c.Admin) {
		addr, err := c.Resolve(l.Address)
		var strict configs.Config // has no setting that permits a public address
		public := err == nil && strict.CheckExposure(addr) != nil
		switch {
		case c.Admin.AuthRequired() || l.Name == metricsListener:
		case l.TLS && c.ClientAuth(l.Name).Required:
			warnings = append(warnings, "admin.roles is empty, so the admin API refuses every client certificate")
		case public:
			warnings = append(warnings,
				"the admin API has no authentication: anyone who can reach "+addr+" has full access; set admin.roles")
		}
	}
	if c.Clustered() && c.Admin.AuthRequired() && !hasAdminToken(c.Admin) {
		warnings = append(warnings, noAdminToken)
	}
	return warnings
}

// serveAdmin serves the admin listeners and records the history until the returned stop function is called. A listener
// failure shuts the node down, and the stop function returns that error.
func (n *Node) serveAdmin() (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	n.access.localToken.setServing(n, true)
	listeners := adminListeners(n.config.Admin)
	errs := make([]error, len(listeners))
	var wg sync.WaitGroup
	if n.opts.listen == nil { // on fake time, the samples would take most of the CPU time
		wg.Go(func() { n.admin.RecordSamples(ctx) })
	}
	for i, l := range listeners {
		serve := n.admin.Serve
		if l.Name == metricsListener {
			serve = n.admin.ServeMetrics
		}
		wg.Go(func() {
			if err := serve(ctx, n.secure(l, n.adminSockets[l.Name].Listener(nil))); err != nil && ctx.Err() == nil {
				errs[i] = fmt.Errorf("listener %s: %w", l.Name, err)
				n.cancel()
			}
		})
	}
	return func() error {
		cancel()
		wg.Wait()
		n.access.localToken.setServing(n, false)
		return errors.Join(errs...)
	}
}

func (n *Node) describe() (d adminapi.Node, err error) {
	d = adminapi.Node{
		Version:   n.opts.Version,
		Name:      n.config.Node.Name,
		Listeners: n.addrs,
		Users:     n.access.requiresLogin(),
		Checks:    n.access.checks(),
	}
	d.Warnings = slices.Concat(n.controlWarnings(), n.clockWarnings(), n.warnings())
	if n.config.Clustered() {
		d.Ack = n.config.Cluster.Ack
	}
	d.SharedStorage = n.config.Storage.Shared
	d.Plugins, err = n.plugins.Describe()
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
	if n.config.Storage.Shared {
		return "primary on a shared data directory", nil
	}
	if n.replica == nil {
		return "standalone", nil
	}
	state, err := n.replica.Ready()
	if err == nil && n.replica.AwaitsPredecessor() {
		err = n.checkSuccession()
	}
	return state, err
}
