package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/storage"
)

// Node is a running node. It is safe for concurrent use.
type Node struct {
	opts     Options
	config   configs.Config // the configuration at startup
	log      *slog.Logger
	audit    *audit.Log
	activity *activity.Hub
	files    *files
	plugins  *pluginhost.Set
	store    *store
	memory   *memory
	admin    *admin.Server
	replica  *replica.Replica // nil on a standalone node
	// dirLock locks a shared data directory, or that of a cluster node. Otherwise, the store's own lock is enough.
	dirLock io.Closer
	conns   connRegistry

	access   accessState
	policies destinationPolicies
	declared declaredState
	reloads  reloadState
	resetter resetter

	definitions *definitions.Store
	admission   *admission      // nil on a standalone node
	toWriter    *http.Transport // carries the calls of definitions to the primary of shard 0; nil on a standalone node
	// appliedOwnFiles is set by term.applyOwnFiles. Terms do not overlap, so it needs no lock.
	appliedOwnFiles bool

	clientSockets, adminSockets sockets
	homeListeners               []string               // names of the client sockets that are relayed to shard 0
	addrs                       map[string]string      // maps each listener's name to its bound address
	addressBook                 *addressBook           // nil in a cluster
	dropped                     *prometheus.CounterVec // connections that the listeners refused or evicted

	term    atomic.Pointer[term]            // nil unless the node is serving clients
	clock   atomic.Pointer[replica.Replica] // the replica, for plugins that read the time while it is created
	digests atomic.Value                    // holds a map[string]string; see updateDigests
	blocked atomic.Bool                     // set if a plugin did not stop in time; see term.awaitPlugins

	ctx    context.Context // canceled when shutdown begins
	cancel context.CancelFunc
	done   chan struct{}
	err    error // why the node stopped; set before n.done is closed
}

// Run starts a node and returns once every listener is bound. The node runs until it fails, ctx is canceled or Close is
// called. With storage.shared, Run first waits as a standby until it has locked the data directory.
func Run(ctx context.Context, o Options) (*Node, error) {
	err := pluginhost.Validate(o.Plugins)
	if err != nil {
		return nil, err
	}
	n := &Node{
		opts: o, log: cmp.Or(o.Logger, slog.Default()), done: make(chan struct{}),
		clientSockets: sockets{}, adminSockets: sockets{}, addrs: map[string]string{}, dropped: newDroppedConnections(),
	}
	n.resetter.node = n
	n.resetter.calls = make(chan func() error)
	config, err := o.config()
	if err != nil {
		return nil, err
	}
	if err := n.setConfig(config); err != nil {
		return nil, err
	}
	if n.files, err = openFiles(n.config, n.plugins); err != nil {
		return nil, err
	}
	warnings := slices.Concat(
		n.files.warnings(n.config, n.plugins),
		adminWarnings(n.config),
		anonymousWarnings(n.config),
		plainTextWarnings(n.config, n.plugins),
	)
	for _, warning := range warnings {
		n.log.Warn(warning)
	}
	n.logHints(configHints(n.config))
	n.activity = activity.NewHub(n.log)
	n.activity.ShowRefusals = n.config.Dev
	n.store = newStore(n.config, n.log, o.editStorage)
	n.memory = newMemory(n.config, n.log)
	n.memory.fitStore(&n.store.options)
	n.store.options.Profile.ValueBytes = int(n.config.MaxMessageSize)
	n.ctx, n.cancel = context.WithCancel(ctx)
	context.AfterFunc(n.ctx, n.store.beginShutdown)
	if err := n.open(); err != nil {
		n.cancel()
		return nil, errors.Join(err, n.close())
	}
	go n.serve()
	return n, nil
}

// setConfig validates c and makes it the configuration with which the node opens.
func (n *Node) setConfig(c configs.Config) error {
	set, err := configure(&configs.Loaded{Config: c}, n.opts.Plugins, n.log)
	if err = errors.Join(err, checkChaos(c, n.opts.TestControls)); err != nil {
		return err
	}
	n.config = c
	n.plugins = set
	n.declared.log = n.log
	n.declared.set(c, set)
	n.reloads.start(c, set)
	return nil
}

// Addr returns a listener's address, or "" if there is no such listener.
func (n *Node) Addr(listener string) string { return n.addrs[listener] }

// Addrs returns the addresses of all listeners by name.
func (n *Node) Addrs() map[string]string { return maps.Clone(n.addrs) }

// allAddrs is like Addrs, but includes the listeners for other nodes.
func (n *Node) allAddrs() map[string]string {
	addrs := n.Addrs()
	if n.replica != nil {
		maps.Copy(addrs, n.replica.Addrs())
	}
	return addrs
}

// now implements plugins.Host.Now.
func (n *Node) now() time.Time {
	if r := n.clock.Load(); r != nil {
		return r.Now()
	}
	return time.Now()
}

// Client returns an in-process client that bypasses the ACL. It returns nil if the engine is not running, for example
// on a standby.
func (n *Node) Client() *core.Client {
	t := cmp.Or(n.term.Load(), n.resetter.ending.Load(), n.term.Load()) // a reset can end between the loads
	if t == nil {
		return nil
	}
	return t.engine.Client(core.Principal{Broker: true})
}

// Config returns a copy of the settings that the node was started with.
func (n *Node) Config() configs.Config { return n.config.With() }

// Wait blocks until the node has stopped. It returns nil after a clean shutdown.
func (n *Node) Wait() error {
	<-n.done
	return n.err
}

// Close stops the node and waits for it. It may be called more than once.
func (n *Node) Close() error {
	n.cancel()
	return n.Wait()
}

// open acquires the node's resources. After an error, call n.close to release any that were acquired.
func (n *Node) open() (err error) {
	if n.config.Storage.Shared { // first, because the following steps use the directory
		if err := n.lockSharedDir(); err != nil {
			return err
		}
	}
	if n.audit, err = openAudit(n.config.Log.AuditFile, n.log); err != nil {
		return err
	}
	if err = n.openDefinitions(); err != nil {
		return err
	}
	n.access.node = n
	n.conns.now = n.now
	n.conns.quotas.Source = n.access.quotas.policy.Load
	n.conns.disabled = n.access.Disabled
	n.limitConnections()
	if !n.config.Storage.InMemory {
		n.store.options.Reserve = storage.NewReserve(n.store.options)
	}
	if n.config.Clustered() {
		n.admission = newAdmission(n)
		n.plugins.AwaitCredentials()
	}
	if n.config.Cluster.Witness {
		n.plugins.KeepAuthenticators()
	}
	if err := n.openPlugins(); err != nil {
		return err
	}
	if err := n.openAdmin(); err != nil {
		return err
	}
	if n.access.Authenticates() {
		n.access.secure()
	}
	if n.hasExternalLogins() {
		n.definitions.SetExternal(definitions.KindUser)
	}
	n.access.setAdmin(n.config.Admin)
	n.definitions.Subscribe(n.access.apply)
	n.syncFiles()
	if n.config.Clustered() {
		n.updateDigests(n.config.Admin)
		return n.openReplica()
	}
	n.addressBook = n.newAddressBook()
	n.addressBook.read()
	if n.opts.simulation.Replicate != nil {
		return nil
	}
	boot, err := n.store.openStandalone(n.ctx)
	if err != nil {
		return err
	}
	n.declared.version.open(n.config, n.log)
	err = n.startStandalone(boot, nil)
	if errors.Is(err, change.ErrCorrupt) {
		err = fmt.Errorf("%w; restore a backup, or copy the readable data with %s",
			err, printable.Hint("broker", "store", "salvage", "--", n.config.Storage.Dir, "NEW_DIR"))
	}
	return err
}

func (n *Node) openPlugins() error {
	for _, p := range n.plugins.Enabled() {
		if err := n.bindAsPrimary(p.Listeners(), n.clientSockets); err != nil {
			return err
		}
		if n.config.Cluster.Shard != 0 {
			n.homeListeners = append(n.homeListeners, p.DropHomeListeners()...)
		}
	}
	return n.plugins.Init(plugins.Host{
		Protocols:    n.config.Protocols,
		Now:          n.now,
		Logger:       n.log,
		Version:      n.opts.Version,
		Dev:          n.config.Dev,
		Shard:        n.config.Cluster.Shard,
		Clustered:    n.config.Clustered(),
		Audit:        n.audit,
		AllowedHosts: n.config.AllowedHosts,
		Budget:       plugins.NewReceiveBudget(receiveBufferBytes(n.config)),
		Memory:       n.memory.clients,
		Addrs:        n.allAddrs,
		Brokers:      n.brokerAddresses,
		Resetter:     &n.resetter,
		Controller:   n.controller(),
	}, pluginhost.Clients{
		Track:             n.conns.track,
		Disabled:          n.access.Disabled,
		Secured:           n.access.secured.Load,
		PrepareAdminLogin: n.prepareAdminLogin,
	})
}

// serve runs the node until shutdown or failure, and then closes the node.
func (n *Node) serve() {
	defer close(n.done)
	defer n.memory.start(n.store.setMemoryFull)()
	defer n.watchHealth()()
	stopAdmin := n.serveAdmin()
	stopWatching := n.watchFiles()
	var cause error
	switch {
	case n.replica != nil:
		stopFollowing := n.followDefinitions()
		cause = n.replica.Run(n.ctx)
		stopFollowing()
	case n.opts.simulation.Replicate != nil:
		cause = n.opts.simulation.Replicate(n.ctx, replicaHost{n}, n.store)
	default:
		cause = n.serveStandalone()
	}
	stopWatching()
	cause = errors.Join(cause, stopAdmin())
	n.err = joinCloseError(cause, n.close())
	if n.blocked.Load() {
		n.err = errors.Join(n.err, errBlocked)
	}
}

// startStandalone starts a term. After a reset, the term takes over the paused frontends.
func (n *Node) startStandalone(boot core.Boot, paused *pluginhost.Group) error {
	t, err := n.openTerm(n.ctx, core.Options{
		Committer: n.store.db.Load(), Boot: boot, Wall: n.opts.simulation.Wall, Controls: n.controlOptions(),
		LocalCommits: true, CommitDelay: 20 * time.Millisecond, // a wait is also limited to the duration of a commit
	})
	if err != nil {
		return err
	}
	if paused != nil {
		return t.resume(paused)
	}
	return t.Start(nil)
}

// serveStandalone serves clients until shutdown or failure. Only a reset of the state or the clock starts another term.
func (n *Node) serveStandalone() error {
	var exchanging sync.WaitGroup
	defer crash.Wait(&exchanging)
	exchanging.Go(func() { n.addressBook.exchange(n.ctx, true) })
	defer n.cancel()
	for {
		t := n.term.Load()
		call, err := t.waitOrReceive(n.ctx, n.resetter.calls)
		if call != nil {
			if err := call(); err != nil || n.term.Load() == nil {
				return err
			}
			continue
		}
		if err != nil || n.ctx.Err() != nil {
			n.cancel()
			t.drain(true)
			return err
		}
		if err := t.Stop(nil, true); err != nil || n.ctx.Err() != nil {
			return err
		}
		if err := n.startStandalone(core.Boot{LastTime: t.engine.Now(), Clean: true}, nil); err != nil {
			return err
		}
	}
}

// timeOffset returns how far the broker's time is ahead of the wall clock, or 0 if the node is not serving.
func (n *Node) timeOffset() time.Duration {
	if t := n.term.Load(); t != nil {
		return t.engine.ClockStatus().Offset
	}
	return 0
}

func (n *Node) close() (err error) {
	n.store.beginShutdown()
	n.clientSockets.close()
	n.adminSockets.close()
	if t := n.term.Load(); t != nil {
		err = t.close()
	}
	err = errors.Join(err, n.plugins.Close(), n.store.Close())
	if n.dirLock != nil {
		err = errors.Join(err, n.dirLock.Close())
	}
	return err
}

// joinCloseError combines the error that caused a shutdown with any error from closing the node.
//
// Closing a failed engine reports the same failure again. That duplicate is dropped.
func joinCloseError(cause, closeErr error) error {
	if cause != nil && errors.Is(closeErr, core.ErrStopped) {
		return cause
	}
	return errors.Join(cause, closeErr)
}
