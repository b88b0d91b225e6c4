package admin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/plugins"
)

// maxScrapes limits how many responses for /metrics are built at once.
const maxScrapes = 2

// scrapeWait limits the time that one scrape spends reading queues.
const scrapeWait = 5 * time.Second

// metrics returns the handler for /metrics. It avoids the global Prometheus registry, so that several nodes in one
// process do not share metrics.
func (s *Server) metrics() (http.Handler, error) {
	var gatherers []prometheus.Gatherer
	for _, group := range [][]prometheus.Collector{
		{collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})},
		{newQueueCollector(s)},
		{newProblemCollector(s)},
		s.options.Collectors,
	} {
		registry := prometheus.NewRegistry()
		for _, c := range group {
			if err := registry.Register(guardedCollector{c}); err != nil {
				return nil, fmt.Errorf("register metrics: %w", err)
			}
		}
		gatherers = append(gatherers, registry)
	}
	var sources []*metricSource
	for _, g := range append(gatherers, s.options.Gatherers...) {
		sources = append(sources, &metricSource{gatherer: withShardLabel(g, s.options.Shard)})
	}
	options := promhttp.HandlerOpts{ErrorLog: scrapeLog{s.log}, ErrorHandling: promhttp.ContinueOnError}
	return shareScrapes(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		promhttp.HandlerFor(readSources(r, sources), options).ServeHTTP(w, r)
	})), nil
}

// guardedCollector keeps Prometheus from recovering from a panic in the core.
type guardedCollector struct{ prometheus.Collector }

// Collect implements prometheus.Collector.
func (c guardedCollector) Collect(ch chan<- prometheus.Metric) {
	defer crash.Guard()
	c.Collector.Collect(ch)
}

// scrapeLog logs the errors of scrapes. It omits failed writes to a response that has been abandoned, because promhttp
// reports one for each metric.
type scrapeLog struct{ log *slog.Logger }

// Println implements promhttp.Logger.
func (l scrapeLog) Println(values ...any) {
	for _, v := range values {
		if err, ok := v.(error); ok && (errors.Is(err, context.Canceled) || errors.Is(err, http.ErrHandlerTimeout)) {
			return
		}
	}
	l.log.Warn("scrape is incomplete", "error", strings.TrimSpace(fmt.Sprintln(values...)))
}

// shareScrapes lets client addresses take turns at h. A turn ends when the response is in a buffer, so a client that
// does not read the response delays nobody.
func shareScrapes(h http.Handler) http.Handler {
	turns := plugins.NewFairQueue(maxScrapes)
	buffered := http.TimeoutHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		release, err := turns.Acquire(r.Context(), plugins.Credentials{Remote: callerOf(r).remote})
		if err != nil {
			http.Error(w, errBusy.Error(), http.StatusServiceUnavailable)
			return
		}
		defer release()
		h.ServeHTTP(w, r)
	}), readWait, errBusy.Error())
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		charged := newChargedWriter(w, r)
		defer charged.close()
		buffered.ServeHTTP(charged, r)
	})
}

// withShardLabel adds the label "shard" to the metrics of g. Shard 0 gets no label, so that its series continue when
// the cluster grows.
func withShardLabel(g prometheus.Gatherer, shard int) prometheus.Gatherer {
	if shard == core.HomeShard {
		return g
	}
	label := &dto.LabelPair{Name: new("shard"), Value: new(strconv.Itoa(shard))}
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := g.Gather()
		for _, family := range families {
			for _, m := range family.Metric {
				i, found := slices.BinarySearchFunc(m.Label, label, func(a, b *dto.LabelPair) int {
					return strings.Compare(a.GetName(), b.GetName())
				})
				if !found {
					m.Label = slices.Insert(slices.Clone(m.Label), i, label) // the collector still owns the slice
				}
			}
		}
		return families, err
	})
}

// queueCollector reads queue statistics only when Prometheus scrapes the node. It does no work between scrapes.
type queueCollector struct {
	acquire func() *backend
	limit   int
	log     *slog.Logger

	dropped prometheus.Counter

	messages, bytes, oldest, waiters, consumers, paused, deadLetter, total, stored, refused *prometheus.Desc
	timeOffset, grace                                                                       *prometheus.Desc
	historyBytes, historyOldest, historySkipped                                             *prometheus.Desc
	perQueue, nodeWide                                                                      []counterMetric
}

// counterMetric exports one field of core.Counters.
type counterMetric struct {
	desc  *prometheus.Desc
	value func(core.Counters) uint64
}

func newQueueCollector(s *Server) *queueCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	published := func(c core.Counters) uint64 { return c.Published }
	delivered := func(c core.Counters) uint64 { return c.Delivered }
	redelivered := func(c core.Counters) uint64 { return c.Redelivered }
	acknowledged := func(c core.Counters) uint64 { return c.Acknowledged }
	deadLettered := func(c core.Counters) uint64 { return c.DeadLettered }
	expired := func(c core.Counters) uint64 { return c.Expired }
	return &queueCollector{
		acquire:  s.acquire,
		limit:    s.options.MetricQueues,
		log:      s.log,
		messages: desc("broker_queue_messages", "Messages in a queue, by state.", "queue", "state"),
		bytes:    desc("broker_queue_bytes", "Bytes of bodies and attributes in a queue.", "queue"),
		oldest: desc("broker_queue_oldest_message_age_seconds",
			"Age of the oldest message in a queue; 0 if it is empty.", "queue"),
		waiters:   desc("broker_queue_waiting_receives", "Receive calls waiting for a message.", "queue"),
		consumers: desc("broker_queue_consumers", "Push subscriptions, long polls, and SQS connections that polled a queue in the last minute.", "queue"),
		paused:    desc("broker_queue_paused", "1 if delivery from a queue is paused.", "queue"),
		deadLetter: desc("broker_queue_is_dead_letter",
			"1 if another queue uses this queue as its dead-letter queue, or the broker created it as one.", "queue"),
		historyBytes: desc("broker_queue_history_bytes", "Bytes in the history of a queue.", "queue"),
		historyOldest: desc("broker_queue_history_oldest_seconds",
			"Age of the oldest entry in the history of a queue; 0 if it is empty.", "queue"),
		historySkipped: desc("broker_history_skipped_total",
			"Finished messages that got no entry in their queue's history, as on a full disk."),
		stored: desc("broker_messages_stored", "Messages in all stored queues."),
		timeOffset: desc("broker_time_offset_seconds",
			"How far the broker's time is ahead of the wall clock; 0 within a second."),
		grace: desc("broker_expiry_grace_seconds",
			"Remaining grace period after a restore or a gap in time, or 0."),
		perQueue: []counterMetric{
			{desc("broker_queue_published_total", "Messages that entered a queue.", "queue"), published},
			{
				desc("broker_queue_delivered_total", "Deliveries from a queue, including redeliveries.", "queue"),
				delivered,
			},
			{
				desc("broker_queue_redelivered_total", "Deliveries from a queue that were flagged as redeliveries.", "queue"),
				redelivered,
			},
			{
				desc("broker_queue_acknowledged_total", "Messages that consumers deleted from a queue.", "queue"),
				acknowledged,
			},
			{
				desc("broker_queue_dead_lettered_total", "Messages moved from a queue to its dead-letter queue.", "queue"),
				deadLettered,
			},
			{desc("broker_queue_expired_total", "Messages that expired in a queue.", "queue"), expired},
		},
		nodeWide: []counterMetric{
			{
				desc("broker_messages_published_total", "Messages that entered any queue; each topic copy counts."),
				published,
			},
			{desc("broker_messages_delivered_total", "Deliveries from all queues, including redeliveries."), delivered},
			{
				desc("broker_messages_acknowledged_total", "Messages that consumers deleted from any queue."),
				acknowledged,
			},
		},
		total: desc("broker_queues", "Number of queues."),
		refused: desc("broker_copies_refused_total",
			"Copies from topics and forwarding rules that the destination queue refused, by reason.", "reason"),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "broker_series_dropped_total",
			Help: "Number of queues left out of scrapes because the broker has more queues than the " +
				"admin.metric_queues limit.",
		}),
	}
}

// Describe implements prometheus.Collector.
func (c *queueCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		c.messages, c.bytes, c.oldest, c.waiters, c.consumers, c.paused, c.deadLetter, c.total, c.stored, c.refused,
		c.historyBytes, c.historyOldest, c.historySkipped,
	} {
		ch <- d
	}
	for _, m := range slices.Concat(c.perQueue, c.nodeWide) {
		ch <- m.desc
	}
	ch <- c.timeOffset
	ch <- c.grace
	c.dropped.Describe(ch)
}

// Collect reports queue metrics if the node has an engine. Unreadable queues are logged and skipped.
func (c *queueCollector) Collect(ch chan<- prometheus.Metric) {
	defer c.dropped.Collect(ch)
	a := c.acquire()
	if a == nil {
		return
	}
	defer a.release()
	clock := a.engine.ClockStatus()
	ch <- prometheus.MustNewConstMetric(c.timeOffset, prometheus.GaugeValue, clock.Offset.Seconds())
	ch <- prometheus.MustNewConstMetric(c.grace, prometheus.GaugeValue, float64(max(clock.GraceEnd-clock.Now, 0))/1000)
	if a.suspended() {
		return // an autoscaler must not see the counts of a shard that has lost messages
	}
	ctx, cancel := context.WithTimeout(context.Background(), scrapeWait)
	defer cancel()
	n := a.engine.Refused()
	for reason, v := range map[string]int64{
		"full":      n.Full,
		"too_large": n.TooLarge,
		"no_queue":  n.NoQueue,
		"denied":    n.Denied,
	} {
		ch <- prometheus.MustNewConstMetric(c.refused, prometheus.CounterValue, float64(v), reason)
	}
	skipped := a.engine.Histories().Skipped()
	ch <- prometheus.MustNewConstMetric(c.historySkipped, prometheus.CounterValue, float64(skipped))
	top, all, err := a.exported.update(ctx, a.engine, c.limit)
	if err != nil {
		c.log.Warn("listing queues for metrics failed", "error", err)
		return // export no totals, because Prometheus would read incomplete counters as a reset
	}
	for i := range top {
		c.queue(ctx, ch, a, &top[i].Activity)
	}
	c.dropped.Add(float64(all.Queues - len(top)))
	ch <- prometheus.MustNewConstMetric(c.total, prometheus.GaugeValue, float64(all.Queues))
	ch <- prometheus.MustNewConstMetric(c.stored, prometheus.GaugeValue, float64(all.Messages))
	for _, m := range c.nodeWide {
		ch <- prometheus.MustNewConstMetric(m.desc, prometheus.CounterValue, float64(m.value(all.Counters)))
	}
}

// queue reports this shard's part of a queue, so that the series of all shards can be summed.
func (c *queueCollector) queue(ctx context.Context, ch chan<- prometheus.Metric, a *backend, q *core.Activity) {
	name := q.Name
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, append([]string{name}, labels...)...)
	}
	described, err := a.engine.Catalog().Describe(name)
	if err == nil && q.Messages == 0 && !slices.Contains(described.Placement.Partitions, a.engine.Shard()) {
		// The queue's messages are on other shards, but its consumers can be connected to this one.
		if n := a.engine.Consumers(name); n > 0 {
			gauge(c.consumers, float64(n))
		}
		return
	}
	report, err := a.engine.Catalog().Report(ctx, name)
	if err != nil {
		c.log.Debug("reading queue metrics failed", "queue", name, "error", err)
		return
	}
	st := apiStats(report)
	gauge(c.messages, float64(st.Ready), "ready")
	gauge(c.messages, float64(st.Blocked), "blocked")
	gauge(c.messages, float64(st.InFlight), "in_flight")
	gauge(c.messages, float64(st.Delayed), "delayed")
	gauge(c.bytes, float64(st.Bytes))
	gauge(c.waiters, float64(st.Waiters))
	gauge(c.consumers, float64(report.Consumers))
	gauge(c.paused, float64(min(described.Config.PausedAt, 1)))
	gauge(c.oldest, oldestSeconds(a.engine, name))
	if h := report.History; hasHistory(&described.Config, h) {
		gauge(c.historyBytes, float64(h.Bytes))
		gauge(c.historyOldest, ageSeconds(a.engine, h.OldestAt))
	}
	if used, err := a.engine.Catalog().IsDeadLetterQueue(name); err != nil {
		c.log.Debug("reading dead-letter sources for metrics failed", "queue", name, "error", err)
	} else if used || described.Config.ForDeadLetters || isFallbackQueue(name) {
		gauge(c.deadLetter, 1)
	} else {
		gauge(c.deadLetter, 0)
	}
	for _, m := range c.perQueue {
		ch <- prometheus.MustNewConstMetric(m.desc, prometheus.CounterValue, float64(m.value(q.Counters)), name)
	}
}
