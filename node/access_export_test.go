package node

import (
	"context"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/definitions"
)

// ClientFor returns a client with the permissions of a user.
func (n *Node) ClientFor(user string) *core.Client {
	return n.term.Load().engine.Client(core.Principal{Name: user})
}

// CheckAndDefine validates and applies a write, as the admin API does.
func (n *Node) CheckAndDefine(ops ...definitions.Op) (warnings []string, err error) {
	if warnings, err = n.access.check(ops...); err == nil {
		_, err = n.definitions.Apply(n.ctx, "test", ops...)
	}
	return warnings, err
}

// Define stores definitions without the checks of the API, as an earlier release may have done.
func (n *Node) Define(ops ...definitions.Op) error {
	_, err := n.definitions.Apply(n.ctx, "test", ops...)
	return err
}

// RemovalEffects describes the removal of a user's password.
func (n *Node) RemovalEffects(ctx context.Context, user string) (effects []string, disable bool) {
	key := definitions.Key{Kind: definitions.KindUser, Name: user}
	return n.access.removalEffects(ctx, user, []definitions.Entry{{Key: key}})
}
