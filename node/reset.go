package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/storage"
)

// maxBaselineBytes limits the copy of the store that a reset restores.
const maxBaselineBytes = 64 << 20

// resetter implements plugins.Resetter. A reset replaces the contents of the store between two terms. Whatever the engine and the
// plugins hold in memory ends with the term, as in a failover, so a new feature needs no code for it.
type resetter struct {
	node  *Node
	calls chan func() error // run one at a time by serveStandalone; an error stops the node
	// ending is the previous term while a reset is in progress.
	ending atomic.Pointer[term]

	// The baseline, which only the calls use.
	stored   storage.Snapshot
	policies []definitions.Entry
}

// Reset returns a standalone node to its declared state.
func (n *Node) Reset(ctx context.Context) error {
	return n.resetter.Reset(ctx, core.Principal{Broker: true})
}

// Reset implements plugins.Resetter.
func (r *resetter) Reset(ctx context.Context, p core.Principal) error {
	return r.call(ctx, p, "state.reset", func() (fatal bool, err error) {
		if err := r.restorePolicies(p); err != nil {
			return false, err
		}
		if err := r.replaceTerm(); err != nil {
			return r.node.ctx.Err() == nil, fmt.Errorf("reset: %w", err)
		}
		r.node.log.Info("reset to the declared state")
		return false, nil
	})
}

// SaveBaseline implements plugins.Resetter.
func (r *resetter) SaveBaseline(ctx context.Context, p core.Principal) error {
	return r.call(ctx, p, "state.baseline", func() (fatal bool, err error) {
		if r.node.term.Load().engine.ClockStatus().Advanced != 0 {
			return false, fmt.Errorf("%w: the time has been advanced; reset the broker first", core.ErrInvalidArgument)
		}
		stored, err := r.node.store.db.Load().Snapshot(maxBaselineBytes)
		if err == nil {
			r.stored = stored
			r.policies = r.apiPolicies()
		}
		return false, err
	})
}

// call runs f on the goroutine that owns the term. Once f has started, it finishes even if ctx is canceled. The action
// names it in the audit log.
func (r *resetter) call(ctx context.Context, p core.Principal, action string, f func() (fatal bool, err error)) error {
	if err := cmp.Or(ctx.Err(), r.authorize(p)); err != nil {
		if errors.Is(err, core.ErrForbidden) {
			r.record(audit.Denied, p, action)
		}
		return err
	}
	// A reload between two terms could not apply its queues. Waiting here keeps a stuck reload from blocking shutdown.
	r.node.reloads.mu.Lock()
	defer r.node.reloads.mu.Unlock()
	done := make(chan error, 1)
	run := func() error {
		fatal, err := f()
		if err == nil || fatal { // a fatal error can follow the deletion
			r.record(audit.Changed, p, action)
		}
		done <- err
		return errorIf(fatal, err)
	}
	select {
	case r.calls <- run:
	case <-r.node.ctx.Done():
		return core.ErrStopped
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *resetter) record(kind audit.Kind, p core.Principal, action string) {
	r.node.audit.Record(audit.Entry{
		Kind:     kind,
		Protocol: cmp.Or(p.Protocol, "admin"),
		User:     p.Name,
		Remote:   p.Remote,
		Action:   action,
		Resource: "broker",
	})
}

// authorize considers the access rules of every protocol, because a reset deletes the data of all of them.
func (r *resetter) authorize(p core.Principal) error {
	n := r.node
	needsRole := n.access.enforces(definitions.KindPermission) || n.access.enforces(definitions.KindRole)
	role, hasRole := n.definitions.Get(definitions.KindRole, p.Name)
	switch {
	case n.config.Clustered() || n.config.Storage.Shared:
		return plugins.ErrNoReset
	case p.Broker:
		return nil
	case p.Name == "" && (needsRole || n.access.Authenticates()):
		return fmt.Errorf("%w: the broker has authentication, so sign the request with a key from sqs.access_keys",
			core.ErrForbidden)
	case needsRole && (!hasRole || definitions.Decode[definitions.Role](role).Role != "admin"):
		return fmt.Errorf("%w: the user %q needs the admin role", core.ErrForbidden, p.Name)
	}
	return nil
}

// apiPolicies returns the definitions of the policies that do not come from a file.
func (r *resetter) apiPolicies() []definitions.Entry {
	store := r.node.definitions
	all := slices.Concat(store.List(definitions.KindPolicy), store.List(definitions.KindPolicyOrder))
	return slices.DeleteFunc(all, func(e definitions.Entry) bool { return e.Source.File != "" })
}

// restorePolicies restores the only definitions that a reset changes. It must not bring back a revoked user or permission.
func (r *resetter) restorePolicies(p core.Principal) error {
	store := r.node.definitions
	ops := map[definitions.Key]definitions.Op{}
	for _, e := range r.apiPolicies() {
		ops[e.Key] = definitions.Remove(e.Kind, e.Name)
	}
	for _, e := range r.policies {
		if current, _ := store.Get(e.Kind, e.Name); current.Source.File == "" {
			ops[e.Key] = definitions.Op{Key: e.Key, Value: e.Value}
		}
	}
	_, err := store.Apply(r.node.ctx, p.Name, slices.Collect(maps.Values(ops))...)
	return err
}

func (r *resetter) replaceTerm() error {
	n := r.node
	t := n.term.Load()
	r.ending.Store(t)
	defer r.ending.Store(nil)
	paused, err := t.pause()
	err = cmp.Or(t.Stop(err, true), n.ctx.Err())
	if err == nil {
		// See "Named records" in storage/FORMAT.md. With a new receipt key, old handles do not match restored messages either.
		keep := []string{"private/", "clock"}
		drop := []string{"receipt-key"}
		err = n.store.db.Load().Revert(r.stored, keep, drop)
	}
	if err == nil {
		clock := t.engine.ClockStatus()
		err = n.startStandalone(core.Boot{LastTime: clock.Now - clock.Advanced.Milliseconds(), Clean: true}, paused)
	}
	if err != nil {
		paused.Stop()
		t.awaitPlugins(pluginhost.Stopped(paused))
	}
	return err
}
