package node

import (
	"context"

	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
)

// enforcer implements admin.Enforcer.
type enforcer struct {
	access  *accessState
	plugins *pluginhost.Set
}

func (e enforcer) Check(ops ...definitions.Op) ([]string, error) { return e.access.check(ops...) }

func (e enforcer) Effects(ctx context.Context, changes []definitions.Entry) []string {
	return e.access.plan(changes).effects(ctx)
}

func (e enforcer) RemovalEffects(ctx context.Context, user string, changes []definitions.Entry) ([]string, bool) {
	return e.access.removalEffects(ctx, user, changes)
}

func (e enforcer) Authenticates() bool { return e.access.Authenticates() }

func (e enforcer) CheckExternalName() error { return e.access.checkExternalName() }

func (e enforcer) AnonymousClients() string { return e.access.anonymousClients() }

func (e enforcer) Enforces(kind definitions.Kind) bool { return e.access.enforces(kind) }

func (e enforcer) HashPassword(given string) (password, hash string, err error) {
	return e.plugins.HashPassword(given)
}
