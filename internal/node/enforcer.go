package node

import (
	"context"

	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/node/pluginhost"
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

func (e enforcer) SurvivesRemoval(ctx context.Context, user string) bool {
	t := e.access.node.term.Load()
	if t == nil {
		return true
	}
	found, err := t.engine.ActsForUnlisted(ctx, user)
	return found || err != nil
}

func (e enforcer) Enforces(kind definitions.Kind) bool { return e.access.enforces(kind) }

func (e enforcer) HashPassword(given string) (password, hash string, err error) {
	return e.plugins.HashPassword(given)
}
