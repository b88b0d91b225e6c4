package node

import (
	"context"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/wait"
)

// upgradePollInterval is how long declared settings may stay without effect after the store's format can be raised.
const upgradePollInterval = time.Second

// needsFormat reports whether a policy has a setting that requires core.Engine.RequireFormat. Even a value that turns the
// setting off does, because an earlier version cannot decode its key.
func needsFormat(p configs.Policy) bool { return p.History != nil || p.DeliveryRate != nil }

func entryNeedsFormat(e definitions.Entry) bool {
	if e.Kind != definitions.KindPolicy || e.Removed() {
		return false
	}
	list, _ := decodePolicies([]definitions.Entry{e}) // checkPolicies reports any error
	return needsFormat(list[0])
}

// finishUpgrade applies the declared settings that need store format 8, once no queue from v0.1.0 has a name that the format
// reserves. It runs until ctx is canceled.
func (t *term) finishUpgrade(ctx context.Context) {
	n := t.node
	for wait.Tick(ctx.Done(), upgradePollInterval) {
		waiting := n.policies.withheld.Load() != nil || n.declared.awaitsUpgrade.Load()
		if !waiting || t.engine.CheckFormat() != nil {
			continue
		}
		n.policies.applyWithheld()
		if n.declared.awaitsUpgrade.Load() && t.provisions() {
			if _, err := t.provision(ctx, occasion{}); err != nil && ctx.Err() == nil {
				n.log.Error("applying the declared queues failed", "error", err)
			}
		}
	}
}
