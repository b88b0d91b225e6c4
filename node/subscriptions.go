package node

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/printable"
)

// offlineBacklogs returns the sessions and durable subscriptions that seem to be abandoned.
func (n *Node) offlineBacklogs() []budget.Subscription {
	t := n.term.Load()
	if t == nil {
		return nil
	}
	var enough int64
	if c := &n.config; c.Cluster.DatabaseURL != "" && c.Storage.MaxSize == 0 {
		// A database does not tell its free space, and may have little more than the log needs. It holds a backlog up to
		// five times, so a sixteenth of the log's size takes a third of that.
		enough = c.Cluster.LogSize / 16
	}
	return t.engine.OfflineBacklogs(enough)
}

func (n *Node) offlineBacklogWarnings() (all []string) {
	for _, b := range n.offlineBacklogs() {
		all = append(all, fmt.Sprintf("offline subscriptions are filling the store, and %q is one of the largest; "+
			"publishes that match it are refused when space runs short: reconnect its client, or run %s",
			b.Name, printable.Hint("broker", "queue", "rm", "--", b.Name)))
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
