package node

import (
	"cmp"
	"maps"
	"math"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/quota"
)

// setQuotas puts the configured limits into effect.
func (n *Node) setQuotas(c configs.Quotas) {
	var fanout, retained int64
	if n.config.ACLFile != "" {
		// The core counts a user's retained messages only if they have a limit, and needs the count for the user's share
		// of the store.
		fanout, retained = quota.AutoFanout, math.MaxInt64
	}
	limits := func(u configs.UserQuota) quota.Limits {
		return quota.Limits{
			quota.Connections:   *cmp.Or(u.Connections, &c.Connections),
			quota.Queues:        *cmp.Or(u.Queues, &c.Queues),
			quota.Subscriptions: *cmp.Or(u.Subscriptions, &c.Subscriptions),
			quota.RetainedBytes: cmp.Or(*cmp.Or(u.RetainedSize, &c.RetainedSize), retained),
			quota.PublishRate:   *cmp.Or(u.PublishRate, &c.PublishRate),
			quota.Fanout:        *cmp.Or(u.Fanout, c.Fanout, &fanout),
		}
	}
	next := &quota.Policy{Default: limits(configs.UserQuota{}), Users: make(map[string]quota.Limits, len(c.Users))}
	for _, u := range c.Users {
		next.Users[u.Name] = limits(u)
	}
	// Store the new quota.Policy only if the quotas have changed. Replacing the policy is expensive, because it makes
	// the core count all retained messages again.
	if old := n.quotas.Load(); old == nil || old.Default != next.Default || !maps.Equal(old.Users, next.Users) {
		n.quotas.Store(next)
	}
}

func collectQuotas(ch chan<- prometheus.Metric, e *core.Engine, conns *quota.Ledger) {
	desc := prometheus.NewDesc("broker_quota_refusals_total", "Requests refused because a user reached a quota.", []string{"quota"}, nil)
	for r := range quota.NumResources {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(e.Quotas().Refused(r)+conns.Refused(r)), r.String())
	}
}

func collectDiscards(ch chan<- prometheus.Metric, e *core.Engine) {
	desc := prometheus.NewDesc("broker_messages_discarded_total", "Messages that the broker discarded, by reason.", []string{"reason"}, nil)
	for r := range discard.NumReasons {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(e.Discarded(r)), r.String())
	}
	desc = prometheus.NewDesc("broker_messages_deduplicated_total", "Messages that were dropped because they repeat an earlier one.", nil, nil)
	ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(e.Duplicates()))
}
