package node

import (
	"cmp"
	"math"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/internal/cowmap"
	"github.com/leasemq/broker/internal/definitions"
)

// defaultQuota is the name of the quota that applies to all users.
const defaultQuota = "*"

// statedLimits holds the limits that a quota sets. The others are nil.
type statedLimits [quota.NumResources]*int64

// limitsOf returns the limits of a quota, or nil if it was removed.
func limitsOf(e definitions.Entry) *statedLimits {
	q := valueOf[definitions.Quota](e)
	if q == nil {
		return nil
	}
	return &statedLimits{
		quota.Connections: q.Connections, quota.Queues: q.Queues, quota.Subscriptions: q.Subscriptions,
		quota.RetainedBytes: q.RetainedSize, quota.PublishRate: q.PublishRate, quota.Fanout: q.Fanout,
	}
}

// userQuotas holds the limits that are in effect.
type userQuotas struct {
	policy atomic.Pointer[quota.Policy]
	stated atomic.Pointer[cowmap.Map[statedLimits]]
	hadACL bool // at the last call of apply
}

// apply puts changed quotas into effect. Calls must not overlap.
func (q *userQuotas) apply(entries []definitions.Entry, hasACL bool) {
	old := q.policy.Load()
	changes := map[string]*statedLimits{}
	counted := map[string]bool{}
	for _, e := range entries {
		changes[e.Name] = limitsOf(e)
		counted[e.Name] = old.Limit(e.Name, quota.RetainedBytes) > 0
	}
	updateMap(&q.stated, changes)

	var unstated quota.Limits
	if hasACL {
		// The core counts a user's retained messages only if they have a limit, and needs the count for the user's share
		// of the store.
		unstated[quota.Fanout] = quota.AutoFanout
		unstated[quota.RetainedBytes] = math.MaxInt64
	}
	next := &quota.Policy{Override: func(user string, r quota.Resource) *int64 {
		switch limits := q.stated.Load().Get(user); {
		case limits == nil || limits[r] == nil:
			return nil
		case r == quota.RetainedBytes && *limits[r] == 0:
			return &unstated[r]
		default:
			return limits[r]
		}
	}}
	for r := range quota.NumResources {
		next.Default[r] = *cmp.Or(next.Override(defaultQuota, r), &unstated[r])
	}
	// Keep the old policy if possible, because a new one makes the core count all retained messages again.
	replace := old == nil || old.Default != next.Default || hasACL != q.hadACL
	for user, was := range counted {
		replace = replace || was != (next.Limit(user, quota.RetainedBytes) > 0)
	}
	if replace {
		q.policy.Store(next)
	}
	q.hadACL = hasACL
}

func collectQuotas(ch chan<- prometheus.Metric, e *core.Engine, conns *quota.Ledger) {
	desc := prometheus.NewDesc("broker_quota_refusals_total",
		"Requests refused because a user reached a quota.", []string{"quota"}, nil)
	for r := range quota.NumResources {
		refusals := e.Quotas().Refused(r) + conns.Refused(r)
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(refusals), r.String())
	}
}

func collectDiscards(ch chan<- prometheus.Metric, e *core.Engine) {
	desc := prometheus.NewDesc("broker_messages_discarded_total",
		"Messages that the broker discarded, by reason.", []string{"reason"}, nil)
	for r := range discard.NumReasons {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(e.Discarded(r)), r.String())
	}
	desc = prometheus.NewDesc("broker_messages_deduplicated_total",
		"Messages that were dropped because they repeat an earlier one.", nil, nil)
	ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(e.Duplicates()))
}
