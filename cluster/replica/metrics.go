package replica

import (
	"cmp"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/cluster/jetstream"
)

// Collect emits the broker_cluster_* metrics. The set varies with the node's role and state.
func (r *Replica) Collect(ch chan<- prometheus.Metric) {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	emit := func(name, help string, kind prometheus.ValueType, value float64) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), kind, value)
	}
	flag := func(name, help string, on bool) {
		value := 0.0
		if on {
			value = 1
		}
		emit(name, help, gauge, value)
	}
	leading := r.members.leading.Load()
	epoch := cmp.Or(leading, r.members.leaseHolder().epoch)
	flag("broker_cluster_primary", "1 while this node is the primary.", leading != 0)
	emit("broker_cluster_epoch", "Latest epoch seen since this node started, or 0.", gauge, float64(epoch))
	if !r.opts.Witness {
		flag("broker_cluster_async", "1 if writes are acknowledged before they are replicated and may be lost.", r.opts.async())
	}
	if store := r.store(); store != nil {
		emit("broker_cluster_applied_sequence", "Last log record applied to this node's store.", gauge, float64(store.Applied().Seq))
	}
	if log := r.log.current.Load(); log != nil {
		flag("broker_cluster_log_unsynced", "1 if a log server acknowledges writes before fsync.", log.Durability() == jetstream.Unsynced)
	}
	c := r.relay.forwarder.Counts()
	emit("broker_cluster_relayed_connections", "Client connections currently relayed to the primary.", gauge, float64(c.Open))
	emit("broker_cluster_relayed_total", "Client connections relayed to the primary.", counter, float64(c.Relayed))
	emit("broker_cluster_relay_refused_total", "Connections refused at the relay's connection limit.", counter, float64(c.Refused))
	emit("broker_cluster_relay_unserved_total", "Connections dropped because no primary was reachable.", counter, float64(c.Unserved))
}
