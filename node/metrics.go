package node

import (
	"runtime"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/internal/metric"
	"github.com/leasemq/broker/storage"
)

func newFsyncHistogram() prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "broker_fsync_seconds",
		Help:    "Duration of write-ahead log fsyncs.",
		Buckets: prometheus.ExponentialBuckets(.0001, 2, 16), // 0.1 ms to 3.3 s
	})
}

func newDroppedConnections() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "broker_listeners_dropped_connections_total",
		Help: "Connections refused or evicted because of a connection limit, by listener and reason.",
	}, []string{"listener", "reason"})
}

func newBuildInfo(version, revision string) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name:        "broker_build_info",
		Help:        "Always 1; the labels identify the build.",
		ConstLabels: prometheus.Labels{"version": version, "revision": revision, "go": runtime.Version()},
	}, func() float64 { return 1 })
}

// nodeCollector collects metrics about the store, plugin hooks and the cluster each time Prometheus scrapes the node.
type nodeCollector struct{ node *Node }

// Describe declares no metrics, which tells Prometheus to accept whatever Collect sends. A fixed list would not work,
// because the metrics change with the node's role.
func (nodeCollector) Describe(chan<- *prometheus.Desc) {}

func (c nodeCollector) Collect(ch chan<- prometheus.Metric) {
	c.node.memory.collect(ch)
	if c.node.config.Storage.Shared {
		collectStandby(ch, 0)
	}
	if db := c.node.store.db.Load(); db != nil {
		collectStore(ch, c.node.store.readMetrics(db))
	}
	stall := prometheus.NewDesc("broker_disk_stall_seconds",
		"Age of the oldest read, write or fsync that has not returned.", nil, nil)
	ch <- prometheus.MustNewConstMetric(stall, prometheus.GaugeValue, c.node.diskStall().Seconds())
	if t := c.node.term.Load(); t != nil {
		collectQuotas(ch, t.engine, &c.node.conns.quotas)
		collectDiscards(ch, t.engine)
		collectOfflineBacklogs(ch, t.engine.OfflineBacklogs())
		collectShards(ch, t.router, t.engine.Shard())
		s := t.engine.HookStats()
		metric.Counter(ch, "broker_plugin_events_dropped_total",
			"Events dropped because an observer fell behind.", s.DroppedEvents)
		metric.Counter(ch, "broker_plugin_observer_panics_total", "Panics in observers.", s.ObserverPanics)
		metric.Counter(ch, "broker_plugin_interceptor_panics_total", "Panics in interceptors.", s.InterceptorPanics)
	}
	metric.Gauge(ch, "broker_config_unapplied",
		"1 if a part of the configuration is not in effect, and 0 otherwise.", int64(min(len(c.node.unapplied()), 1)))
	collectAudit(ch, c.node.audit, c.node.plugins.Frontends())
	collectClients(ch, c.node.plugins.Enabled(), &c.node.conns)
	c.node.dropped.Collect(ch)
	if certs := c.node.files.certs; certs != nil {
		metric.Gauge(ch, "broker_tls_certificate_expiry_timestamp_seconds",
			"Unix time at which the TLS server certificate expires.", certs.expiry().Unix())
	}
	if r := c.node.replica; r != nil {
		r.Collect(ch)
	}
}

func collectStore(ch chan<- prometheus.Metric, m storage.Metrics) {
	full := 0
	damaged := 0
	if m.Damaged {
		damaged = 1
	}
	if m.DiskFull {
		full = 1
	}
	metric.Gauge(ch, "broker_store_disk_bytes",
		"Disk space used by the store, including recycled log files.", m.DiskBytes)
	metric.Gauge(ch, "broker_store_wal_bytes", "Bytes of write-ahead log that a restart would replay.", m.LiveLogBytes)
	metric.Gauge(ch, "broker_store_memtable_bytes", "Size of the memtables.", m.MemTableBytes)
	metric.Gauge(ch, "broker_store_cache_bytes", "Size of the block cache.", m.CacheBytes)
	metric.Gauge(ch, "broker_store_tombstones", "Estimated number of tombstones awaiting compaction.", m.TombstoneCount)
	metric.Gauge(ch, "broker_store_compaction_debt_bytes",
		"Estimated bytes awaiting compaction.", m.CompactionDebtBytes)
	metric.Gauge(ch, "broker_store_read_amplification",
		"Number of tables that a read may have to search.", m.ReadAmplification)
	metric.Counter(ch, "broker_store_commits_total", "Committed changes.", m.Commits)
	metric.Counter(ch, "broker_store_committed_bytes_total", "Bytes of committed changes.", m.CommittedBytes)
	metric.Counter(ch, "broker_store_wal_written_bytes_total",
		"Bytes written to the write-ahead log.", m.LogBytesWritten)
	metric.Counter(ch, "broker_store_wal_discarded_bytes_total",
		"Bytes of incomplete write-ahead log tail discarded when the store was opened.", m.DiscardedLogBytes)
	metric.Counter(ch, "broker_store_flushed_bytes_total", "Bytes written by flushes.", m.FlushBytesWritten)
	metric.Counter(ch, "broker_store_compacted_bytes_total", "Bytes written by compactions.", m.CompactionBytesWritten)
	metric.Counter(ch, "broker_store_flushes_total", "Memtable flushes.", m.Flushes)
	metric.Counter(ch, "broker_store_compactions_total", "Compactions.", m.Compactions)
	metric.Counter(ch, "broker_store_cache_hits_total", "Block cache hits.", m.CacheHits)
	metric.Counter(ch, "broker_store_cache_misses_total", "Block cache misses.", m.CacheMisses)
	metric.Counter(ch, "broker_store_write_stalls_total",
		"Write stalls caused by pending flushes or compactions.", m.WriteStalls)
	metric.Counter(ch, "broker_store_space_waits_total", "Writes that had to wait for disk space.", m.SpaceWaits)
	metric.Counter(ch, "broker_store_background_errors_total",
		"Flushes and compactions that failed and were retried.", m.BackgroundErrors)
	metric.Counter(ch, "broker_store_corruptions_total", "Corrupt blocks or records detected.", m.Corruptions)
	metric.Gauge(ch, "broker_store_damaged", "1 once damage has been found in the open store.", damaged)
	metric.Counter(ch, "broker_store_scrub_bytes_total", "Bytes verified by the background scrub.", m.ScrubbedBytes)
	metric.Counter(ch, "broker_store_scrub_passes_total", "Completed scrub passes that found no damage.", m.ScrubPasses)
	metric.Gauge(ch, "broker_disk_free_bytes", "Free space on the store's disk.", m.DiskFreeBytes)
	metric.Gauge(ch, "broker_disk_total_bytes", "Capacity of the store's disk.", m.DiskTotalBytes)
	metric.Gauge(ch, "broker_disk_full", "1 while producers are refused because disk space is low.", full)
}
