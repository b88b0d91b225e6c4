package replica

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/internal/status"
)

// Collect emits the broker_cluster_* metrics. Which metrics it emits depends on the node's role and state.
func (r *Replica) Collect(ch chan<- prometheus.Metric) {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	emit := func(name, help string, kind prometheus.ValueType, value float64) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), kind, value)
	}
	flag := func(name, help string, on bool) { emit(name, help, gauge, oneIf(on)) }
	leading := r.members.leading.Load()
	epoch := max(leading, r.members.leaseHolder().epoch, r.members.primary().Epoch)
	if store := r.store(); store != nil {
		at := store.Applied()
		epoch = max(epoch, at.Epoch) // after a restart or a snapshot restore, only the store may know the epoch
		emit("broker_cluster_applied_sequence", "Last log record applied to this node's store.", gauge, float64(at.Seq))
	}
	if member := r.member.Load(); member != nil {
		emit("broker_cluster_appended_bytes_total", "Bytes of changes that this node has sent to the log.",
			counter, float64(member.AppendedBytes()))
	}
	primary := r.role() == peers.RolePrimary
	flag("broker_cluster_primary", "1 while this node is the primary.", primary)
	emit("broker_cluster_epoch", "Latest epoch known to this node, or 0.", gauge, float64(epoch))
	if !r.opts.Witness {
		flag("broker_cluster_async", "1 if writes are acknowledged before they are replicated and may be lost.",
			r.opts.async())
		flag("broker_cluster_store_damaged", "1 until this node's damaged store has been replaced.",
			r.storeState() == "damaged")
		flag("broker_cluster_store_diverged", "1 while this node is halted because its store conflicts with the log.",
			r.diverged.Load())
		state, _ := r.relayState()
		flag("broker_cluster_primary_reachable", "1 if this broker is the primary or its relay reaches the primary.",
			primary || state == relayOK)
	}
	st := r.latest.Load()
	emit("broker_cluster_problems", "Problems that 'broker cluster status' reports on this node.",
		gauge, float64(len(st.Problems)))
	emit("broker_cluster_quarantined", "Stores and logs in this node's quarantine directory.",
		gauge, float64(r.quarantined()))
	if !r.opts.single() { // its alert would never end
		emit("broker_cluster_failures_tolerated", "Further node failures that the cluster can survive.",
			gauge, float64(st.FailuresTolerated))
	}
	current := prometheus.NewDesc("broker_cluster_log_replica_current",
		"1 if the log replica is known to be up to date.", []string{"replica"}, nil)
	for _, l := range st.Log.Replicas {
		ch <- prometheus.MustNewConstMetric(current, gauge, oneIf(l.State == status.ReplicaCurrent), l.Name)
	}
	offset := prometheus.NewDesc("broker_cluster_clock_offset_seconds",
		"How far a node's wall clock is ahead of that of most nodes.", []string{"member"}, nil)
	for _, n := range st.Nodes {
		ch <- prometheus.MustNewConstMetric(offset, gauge, float64(n.ClockOffset)/1000, n.Node)
	}
	collectSpeed(ch, st.Nodes)
	if r.log.database != nil {
		emit("broker_cluster_database_commit_seconds", "Shortest recent commit of the primary to the database.",
			gauge, st.Log.Commit/1000)
		emit("broker_cluster_database_log_bytes", "Size of the untrimmed records in the database.",
			gauge, float64(st.Log.Bytes))
		checkpoints := r.checkpointStatus()
		emit("broker_cluster_checkpoints_total", "Checkpoints that this node has written to the database.",
			counter, float64(checkpoints.Completed))
		emit("broker_cluster_checkpoint_failures_total", "Failed attempts of this node to write a checkpoint.",
			counter, float64(checkpoints.Failed))
		if checkpoints.Known {
			flag("broker_cluster_database_holds_all_data", "On the primary, 1 if the brokers need no disks.",
				checkpoints.HoldsAllData)
		}
	}
	c := r.relay.forwarder.Counts()
	emit("broker_cluster_relayed_connections", "Client connections currently relayed to the primary.",
		gauge, float64(c.Open))
	emit("broker_cluster_relayed_total", "Client connections relayed to the primary.", counter, float64(c.Relayed))
	emit("broker_cluster_relay_refused_total", "Connections refused at the relay's connection limit.",
		counter, float64(c.Refused))
	emit("broker_cluster_relay_dropped_total", "Connections dropped because no primary was reachable.",
		counter, float64(c.Unserved))
}

func collectSpeed(ch chan<- prometheus.Metric, nodes []status.Node) {
	const gauge = prometheus.GaugeValue
	trip := prometheus.NewDesc("broker_cluster_round_trip_seconds",
		"Shortest recent round trip from a node to the log.", []string{"member"}, nil)
	loss := prometheus.NewDesc("broker_cluster_packet_loss_ratio", "Share of a node's recent probes that were lost.",
		[]string{"member"}, nil)
	fsync := prometheus.NewDesc("broker_cluster_fsync_seconds",
		"Shortest recent fsync of a node, or the age of one that has not returned.", []string{"member"}, nil)
	lag := prometheus.NewDesc("broker_cluster_lag_seconds", "How far a node's store is behind the primary's.",
		[]string{"member"}, nil)
	slow := prometheus.NewDesc("broker_cluster_slow", "1 while a node is slow because of its disk, network or lag.",
		[]string{"member", "part"}, nil)
	for _, n := range nodes {
		if !n.Reachable {
			continue
		}
		ch <- prometheus.MustNewConstMetric(trip, gauge, n.RoundTrip/1000, n.Node)
		ch <- prometheus.MustNewConstMetric(loss, gauge, n.Loss, n.Node)
		ch <- prometheus.MustNewConstMetric(fsync, gauge, n.Fsync/1000, n.Node)
		ch <- prometheus.MustNewConstMetric(lag, gauge, float64(n.LagTime)/1000, n.Node)
		for _, part := range []string{slowDisk, slowNetwork, slowLag} {
			ch <- prometheus.MustNewConstMetric(slow, gauge, oneIf(slices.Contains(n.Slow, part)), n.Node, part)
		}
	}
}

func oneIf(on bool) float64 {
	if on {
		return 1
	}
	return 0
}
