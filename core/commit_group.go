package core

import (
	"context"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/settings"
)

// A CommitGroup lets several calls of one client share a commit. Its Declare, Bind and Unbind take effect at once, but
// may return before that effect is durable. Call Wait before reporting their results. A crash before then undoes the newest
// calls first, and never undoes a call while keeping a later transaction.
//
// A call that involves another shard still waits for its own commit. A CommitGroup is safe for concurrent use.
type CommitGroup struct {
	client *Client

	mu      sync.Mutex
	pending []*commit.Result
}

// GroupCommits returns an empty CommitGroup.
func (c *Client) GroupCommits() *CommitGroup { return &CommitGroup{client: c} }

// Declare is like [Client.Declare], but leaves the wait for the commit to Wait.
func (g *CommitGroup) Declare(
	ctx context.Context, name string, cfg settings.QueueConfig, bindings ...Binding,
) (Queue, bool, error) {
	return g.client.declareAndSpread(ctx, g, name, cfg, bindings)
}

// Bind is like [Client.Bind], but leaves the wait for the commit to Wait.
func (g *CommitGroup) Bind(ctx context.Context, b Binding) error {
	c := g.client
	if g.BindsRemotely() {
		return c.Bind(ctx, b)
	}
	if _, err := c.authorizeBind(b.Filter, b.Queue); err != nil {
		return c.Bind(ctx, b) // stores nothing, but succeeds if the binding exists
	}
	return c.engine.bindInGroup(ctx, c, g, b)
}

// Unbind is like [Client.Unbind], but leaves the wait for the commit to Wait.
func (g *CommitGroup) Unbind(ctx context.Context, filter, name string) error {
	return g.client.unbind(ctx, g, filter, name)
}

// BindsRemotely reports whether Bind goes to another shard. Only concurrent calls then share a commit.
func (g *CommitGroup) BindsRemotely() bool { return g.client.routed(onHomeShard, "") }

// Wait waits until the effects of the calls that have returned are durable. If they stored nothing, it returns at once.
func (g *CommitGroup) Wait(ctx context.Context) error {
	g.mu.Lock()
	pending := slices.Clone(g.pending)
	g.mu.Unlock()
	if len(pending) > 0 {
		g.client.CommitSoon()
	}
	for _, done := range pending {
		if err := done.Await(ctx); err != nil {
			return err
		}
	}
	return nil
}

// postpones reports whether a write may leave the start of its commit to Wait. A nil group stands for a call that waits
// by itself.
func (g *CommitGroup) postpones() bool { return g != nil }

// await leaves the commit to Wait, or waits for it if g is nil.
func (g *CommitGroup) await(ctx context.Context, done *commit.Result) error {
	if !g.postpones() || done == nil {
		return done.Await(ctx)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.Contains(g.pending, done) {
		g.pending = append(g.pending, done)
	}
	return nil
}
