package core

import (
	"cmp"
	"context"
	"time"

	"github.com/leasemq/broker/core/claim"
)

// Claims gives access to the claims of all sessions.
type Claims struct{ client *Client }

// Claims returns the broker's claims.
func (c *Client) Claims() Claims { return Claims{c} }

// NewSession returns a session for the client's user. The caller must close it.
func (c Claims) NewSession(h claim.Holder) claim.Session {
	if r := c.client.homeRouter(); r != nil {
		return r.NewClaimSession(c.client, h)
	}
	return c.client.engine.claims.NewSession(c.client.principal.Name, h)
}

// List returns the names that are claimed in a space, in no particular order.
func (c Claims) List(ctx context.Context, space string) ([]string, error) {
	if r := c.client.homeRouter(); r != nil {
		return r.ListClaims(ctx, space)
	}
	return c.client.engine.claims.List(space), nil
}

// Challenge asks the holder of a claim to release it; see [claim.Table.Challenge].
func (c Claims) Challenge(ctx context.Context, key claim.Key, request string, wait time.Duration) (bool, error) {
	if r := c.client.homeRouter(); r != nil {
		return r.Challenge(ctx, key, request, wait)
	}
	return c.client.engine.claims.Challenge(ctx, key, request, wait)
}

// Lookup returns an announced claim, or claim.ErrNoClaim. Every shard has a copy of these claims, so Lookup is cheap enough to
// call for every message. While that copy may be outdated, a missing claim yields ErrShardUnavailable instead.
func (c Claims) Lookup(ctx context.Context, key claim.Key) (claim.Claim, error) {
	table := c.client.engine.claims
	found, err := table.Lookup(key)
	if r := c.client.homeRouter(); r != nil && err != nil {
		if err = r.AwaitDirectory(ctx); err == nil {
			return table.Lookup(key)
		}
	}
	return found, err
}

// Watch reports the announced claims and their changes until stop is called; see [claim.Table.Watch].
func (c Claims) Watch(notify func(c claim.Claim, held bool)) (stop func()) {
	return c.client.engine.claims.Watch(notify)
}

// Mirror adds or removes a claim in this shard's copy of the announced claims. Only a [Router] calls it.
func (c Claims) Mirror(announced claim.Claim, held bool) {
	c.client.engine.claims.Mirror(announced, held)
}

// claimHost provides an engine's claim table with storage and with the other shards.
type claimHost struct{ broker *Client }

// Load implements claim.Store.
func (h claimHost) Load(ctx context.Context, prefix string, visit func(name string, value []byte) bool) error {
	return h.broker.Records(ctx, prefix, "", visit)
}

// Commit implements claim.Store.
func (h claimHost) Commit(put map[string][]byte, drop []string, done func(error)) (err error) {
	tx := h.broker.Begin()
	for name, value := range put {
		err = cmp.Or(err, tx.PutRecord(name, value))
	}
	for _, name := range drop {
		err = cmp.Or(err, tx.DropRecord(name))
	}
	if err != nil {
		return err
	}
	return tx.CommitAsync(func(_ []Published, err error) { done(err) })
}

func (h claimHost) awaitWatchers(ctx context.Context) {
	if r := h.broker.engine.currentRouter(); r != nil {
		r.AwaitWatchers(ctx)
	}
}
