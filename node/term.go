package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// blockedTimeout is how long plugins may keep running after their engine has closed.
const blockedTimeout = 10 * time.Second

// prepareTimeout is how long a plugin may delay the start of a term; see plugins.Preparer.
const prepareTimeout = 10 * time.Second

var errBlocked = errors.New("a plugin is still blocked after the end of the term; " +
	"hooks must return when their context is canceled")

// term represents one period in which the node serves clients. It holds the engine for that period, and tracks the
// frontends and Runner plugins that use it. It implements replica.Term.
type term struct {
	node     *Node
	engine   *core.Engine
	router   *router.Router    // nil on a standalone node
	pausable *pluginhost.Group // the frontends that implement plugins.Pauser; a reset passes them to the next term
	others   *pluginhost.Group

	unfinished unfinishedDeclarations
	// resumeDiscards ends the effect of core.Options.PostponeDiscards. On the home shard, the first call of provision does so.
	resumeDiscards func()
}

// openTerm opens the engine, applies the declared queues and lets the plugins prepare. After an error nothing is left open.
func (n *Node) openTerm(ctx context.Context, o core.Options) (*term, error) {
	o.Store = n.store.db.Load()
	o.Logger = n.log
	o.Users = &n.access
	o.ExpiryGrace = cmp.Or(n.config.Node.ExpiryGrace, -1)
	o.Audit = n.audit
	o.Activity = n.activity
	o.Shard = n.config.Cluster.Shard
	n.policies.prepare(o)
	if err := n.loadDefinitions(ctx, o); err != nil {
		return nil, err
	}
	o.HoldDiscards = n.replica != nil // until the router knows that the queue settings are current
	o.PostponeDiscards = true         // until the declarations have been applied
	// A policy's idle_expiry must not delete a declared queue, which would stay missing until the next reload.
	o.PermanentQueue = n.declared.isPermanent
	o.Configured = n.declared.review
	// This cannot fail: the setting was validated at startup.
	o.VirtualTopics, _ = virtualTopics(&configs.Loaded{Config: n.config})
	db := n.store.db.Load()
	o.Space = db.Space
	o.Reclaim = db.Reclaim
	o.OfflineBytes = n.offlineBytes()
	o.AwaitStore = db.AwaitCompaction
	n.plugins.AddHooks(&o)
	n.memory.fitEngine(&o)
	o.BodyBytes = maxBodyBytes(n.config)
	if n.replica != nil {
		o.LogBytes = n.config.Cluster.LogSize
	}
	engine, err := n.policies.openEngine(o)
	if err != nil {
		n.definitions.Detach()
		return nil, fmt.Errorf("open core: %w", err)
	}
	n.store.setEngine(engine)
	n.definitions.Attach(engine.PrivateRecords())
	t := &term{node: n, engine: engine, pausable: pluginhost.NewGroup(), others: pluginhost.NewGroup()}
	t.resumeDiscards = sync.OnceFunc(engine.ResumeDiscards)
	if err = t.openRouter(ctx); err == nil {
		err = t.applyOwnFiles(ctx)
	}
	if err == nil {
		err = t.importState(ctx) // before provision, so that no declared binding copies what it publishes
	}
	if err == nil {
		n.declared.term.Store(t)
		if t.provisions() {
			_, err = t.provision(ctx, occasion{})
		}
	}
	if err != nil {
		return nil, errors.Join(err, t.close())
	}
	if engine.Shard() != core.HomeShard {
		t.resumeDiscards()
	}
	n.definitions.RetireFormerHolders(ctx)
	n.warnOfOmittedChecks()
	t.preparePlugins(ctx)
	return t, nil
}

// importState lets the plugins copy the state of the broker that this one replaces. Unlike their preparation, that has no
// time limit, and must succeed.
func (t *term) importState(ctx context.Context) error {
	type importer interface {
		ImportState(context.Context, plugins.Broker) error
	}
	for p, i := range pluginhost.Implementing[importer](t.node.plugins.Enabled()) {
		err := p.Call("ImportState", func() error { return i.ImportState(ctx, plugins.BrokerFor(i, t.engine)) })
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *term) preparePlugins(ctx context.Context) {
	for p, preparer := range pluginhost.Implementing[plugins.Preparer](t.node.plugins.Enabled()) {
		ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
		err := p.Call("Prepare", func() error { return preparer.Prepare(ctx, plugins.BrokerFor(preparer, t.engine)) })
		cancel()
		if err != nil {
			t.node.log.Error("plugin preparation failed", "plugin", p.Name(), "error", err)
		}
	}
}

// Start implements replica.Term. It starts the frontends and Runner plugins.
//
// In a cluster, the frontends also serve connections that standbys relay to this node. The callback supplies them: for
// example, relayed("sqs") returns a net.Listener that accepts the relayed SQS connections.
//
// A standalone node passes a nil callback, and Start then cannot fail.
func (t *term) Start(relayed func(listener string) (net.Listener, error)) error {
	n := t.node
	if t.router != nil {
		ln, err := relayed(replica.ShardListener)
		if err != nil {
			return err
		}
		t.router.Serve(ln)
		if ln, err = relayed(definitionsListener); err != nil {
			return err
		}
		t.others.Go(func(ctx context.Context) { t.serveDefinitions(ctx, ln) })
	}

	t.others.Go(t.finishUpgrade)
	t.others.Go(t.reviewDeclarations)
	t.others.Go(n.retryRetirements)
	for p, frontend := range pluginhost.Implementing[plugins.Frontend](n.plugins.Enabled()) {
		if err := t.startFrontend(p, frontend, relayed); err != nil {
			return err
		}
	}
	for p, runner := range pluginhost.Implementing[plugins.Runner](n.plugins.Enabled()) {
		t.others.Run(p, runner, t.engine)
	}

	n.term.Store(t)
	// A concurrent ACL reload reauthorizes clients only if n.term is set. In case one ran just before the line above,
	// reauthorize them now.
	t.engine.Reauthorize()
	if n.access.enforces(definitions.KindAccessKey) {
		t.engine.MarkListed(func(user string) bool { return n.access.keys.count(user) > 0 })
	}
	n.admin.SetEngine(t.engine)
	return nil
}

// startFrontend makes a frontend serve its listeners, if it has any. See Start for relayed.
func (t *term) startFrontend(
	p *pluginhost.Plugin, frontend plugins.Frontend, relayed func(listener string) (net.Listener, error),
) (err error) {
	n := t.node
	group := t.others
	if _, ok := frontend.(plugins.Pauser); ok {
		group = t.pausable
	}
	if slices.Contains(group.Frontends(), p) {
		return nil // it has been serving since before a reset
	}

	byName := map[string]net.Listener{}
	for _, l := range p.Listeners() {
		var fromStandbys net.Listener
		if relayed != nil {
			if fromStandbys, err = relayed(l.Name); err != nil {
				return err
			}
		}
		ln := n.clientSockets[l.Name].Listener(fromStandbys)
		if n.admission != nil {
			ln = n.admission.guard(ln, p, l)
		}
		ln = n.access.guardWithoutLogins(ln, p, l)
		if relayed != nil && !l.ConfirmsPrimary {
			ln = confirmingListener{ln, t.engine.Client(core.Principal{Broker: true})}
		}
		byName[l.Name] = frontends.NewListener(n.secure(l, ln), frontends.Limits{
			Traffic:     p.Traffic(),
			NewActivity: func(remote net.Addr) *activity.Source { return n.activity.NewSource(p.Name(), remote) },
		}, n.log)
		group.CloseOnStop(byName[l.Name])
	}
	if len(byName) == 0 {
		return nil
	}
	group.Serve(p, frontend, t.engine, byName)
	return nil
}

// Wait blocks until the engine, the store or a frontend fails. It returns nil if ctx is canceled first, or if a new
// term must start.
func (t *term) Wait(ctx context.Context) error {
	_, err := t.waitOrReceive(ctx, nil)
	return err
}

// waitOrReceive is like Wait, but also returns when it has received a call.
func (t *term) waitOrReceive(ctx context.Context, calls <-chan func() error) (call func() error, err error) {
	db := t.node.store.db.Load()
	select {
	case call = <-calls:
		return call, nil
	case <-ctx.Done():
		return nil, nil
	case <-t.engine.MustReopen():
		return nil, nil
	case <-t.engine.Failed():
		return nil, t.engine.Err()
	case <-db.Failed():
		return nil, db.Err()
	case err = <-t.pausable.Failed():
	case err = <-t.others.Failed():
	}
	// An engine failure also makes the frontends fail, so return the engine's error if there is one. This matters
	// when the node has lost the primary lease. Returning the engine's error then turns the node into a standby,
	// whereas returning the frontend's error would shut the node down.
	return nil, cmp.Or(t.engine.Err(), err)
}

// pause prepares for a reset. It pauses the frontends that support it, and removes them from the term. It disconnects the clients
// of the others at once, because nothing that they could still finish would be kept.
func (t *term) pause() (paused *pluginhost.Group, err error) {
	paused = t.pausable
	t.pausable = pluginhost.NewGroup()
	err = paused.Pause()
	t.engine.Drain()
	t.others.Stop()
	for _, p := range t.others.Frontends() {
		for _, l := range p.Listeners() {
			t.node.clientSockets[l.Name].CloseAccepted()
		}
	}
	return paused, err
}

// resume is like Start for the term that follows a reset.
func (t *term) resume(paused *pluginhost.Group) error {
	t.pausable = paused
	err := t.Start(nil)
	err = errors.Join(err, paused.Resume(t.engine))
	if err != nil {
		return t.Stop(err, false)
	}
	return nil
}

// Stop ends the term. It stops the frontends and Runner plugins, and then closes the engine.
func (t *term) Stop(cause error, graceful bool) error {
	t.drain(graceful)
	return joinCloseError(cause, t.close())
}

// drain stops the frontends and Runner plugins and waits for them.
//
// A graceful stop gives these plugins frontends.MaxDrain to send pending responses. After the timeout, drain closes
// the engine, so that any calls still blocked in the engine fail.
func (t *term) drain(graceful bool) {
	t.engine.Drain()
	t.pausable.Stop()
	t.others.Stop()
	if t.node.ctx.Err() != nil {
		t.node.clientSockets.close() // refuse new clients, so that they try another node
	}
	drained := pluginhost.Stopped(t.pausable, t.others)
	if graceful {
		select {
		case <-drained:
			if t.router != nil {
				t.router.Leave()
			}
			return
		case <-time.After(frontends.MaxDrain):
		case <-t.engine.Failed():
		}
	}
	_ = t.closeEngine() // t.close reports the error
	t.awaitPlugins(drained)
}

// awaitPlugins waits until the channel is closed, which means that the plugins have stopped.
//
// After blockedTimeout, it gives up and stops the whole node. A stuck plugin would otherwise block shutdown, handover
// and the start of the next term.
func (t *term) awaitPlugins(done <-chan struct{}) {
	// Count the timeout in one-second steps, in case the whole process is suspended during this wait. A single long
	// timer could expire during the suspension, before the plugins had a chance to stop. With steps, a suspension of
	// any length uses up only one second.
	for range blockedTimeout / time.Second {
		select {
		case <-done:
			return
		case <-time.After(time.Second):
		}
	}
	t.node.blocked.Store(true)
	t.node.cancel()
}

// close closes the engine and returns any error from doing so. It also waits for admin requests that still use the
// engine.
func (t *term) close() error {
	t.node.policies.detach(t.engine)
	t.node.definitions.Detach()
	t.node.term.CompareAndSwap(t, nil)
	t.node.declared.term.CompareAndSwap(t, nil)
	defer t.node.declared.problems.clear() // only the primary knows whether they still exist
	idle := t.node.admin.SetEngine(nil)
	t.node.store.setEngine(nil)
	err := t.closeEngine()
	select {
	case <-idle:
	case <-t.node.ctx.Done():
		// The node is shutting down, so limit the remaining wait for admin requests.
		//
		// The time limit applies only during shutdown. At other times, the select above waits for admin requests for as
		// long as they take. The reason is that a timeout in awaitPlugins stops the node, and a slow admin client must
		// not be able to cause that.
		t.awaitPlugins(idle)
	}
	return err
}

// closeEngine closes the engine and its router. The engine comes first, because closing it ends the calls that the
// router would otherwise wait for.
func (t *term) closeEngine() error {
	err := t.engine.Close()
	if t.router != nil {
		t.router.Close()
	}
	return err
}
