package node

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/printable"
)

// offlineBytes returns core.Options.OfflineBytes. A database does not tell its free space, so without storage.max_size,
// the only hint of its size is the log that it must hold.
func (n *Node) offlineBytes() int64 {
	if c := &n.config; c.Cluster.DatabaseURL != "" && c.Storage.MaxSize == 0 {
		return c.Cluster.LogSize / 2
	}
	return 0
}

func (n *Node) offlineBacklogWarnings() (all []string) {
	t := n.term.Load()
	if t == nil {
		return nil
	}
	for _, b := range t.engine.OfflineBacklogs() {
		effect := "will be refused if it keeps growing"
		if t.engine.RefusesSubscription(b.Name) {
			effect = "are refused now"
		}
		all = append(all, fmt.Sprintf("offline subscriptions are filling the store, and %q is one of the largest; "+
			"publishes that match it %s: reconnect its client, or run %s",
			b.Name, effect, printable.Hint("broker", "queue", "rm", "--", b.Name)))
	}
	return all
}

func collectOfflineBacklogs(ch chan<- prometheus.Metric, backlogs []budget.Subscription) {
	desc := prometheus.NewDesc("broker_offline_subscription_bytes",
		"Backlog of the largest offline sessions and durable subscriptions, or 0 unless they are filling the store.",
		[]string{"queue"}, nil)
	if len(backlogs) == 0 {
		backlogs = []budget.Subscription{{}} // a value of 0 tells a healthy broker from one that lacks the metric
	}
	for _, b := range backlogs {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(b.Bytes), b.Name)
	}
}
