package admin

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// maxScrapes limits the number of concurrent requests for /metrics.
const maxScrapes = 4

// scrapeWait limits the time that one scrape spends reading queues.
const scrapeWait = 5 * time.Second

// metrics returns the handler for /metrics. It avoids the global Prometheus registry, so that several nodes in one
// process do not share metrics.
func (s *Server) metrics() (http.Handler, error) {
	registry := prometheus.NewRegistry()
	all := append([]prometheus.Collector{
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		newQueueCollector(s),
	}, s.options.Collectors...)
	for _, c := range all {
		if err := registry.Register(c); err != nil {
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}
	return promhttp.HandlerFor(append(prometheus.Gatherers{registry}, s.options.Gatherers...), promhttp.HandlerOpts{
		ErrorLog:            slog.NewLogLogger(s.log.Handler(), slog.LevelWarn),
		ErrorHandling:       promhttp.ContinueOnError,
		MaxRequestsInFlight: maxScrapes,
	}), nil
}

// queueCollector reads queue statistics only when Prometheus scrapes the node. It does no work between scrapes.
type queueCollector struct {
	acquire func() *backend
	limit   int
	log     *slog.Logger

	messages, bytes, oldest, waiters, total, refused *prometheus.Desc
	dropped                                          prometheus.Counter
}

func newQueueCollector(s *Server) *queueCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	return &queueCollector{
		acquire: s.acquire, limit: s.options.MetricQueues, log: s.log,
		messages: desc("broker_queue_messages", "Messages in a queue, by state.", "queue", "state"),
		bytes:    desc("broker_queue_bytes", "Bytes of bodies and attributes in a queue.", "queue"),
		oldest:   desc("broker_queue_oldest_message_age_seconds", "Age of the oldest message in a queue; 0 if it is empty.", "queue"),
		waiters:  desc("broker_queue_waiting_receives", "Receive calls waiting for a message.", "queue"),
		total:    desc("broker_queues", "Number of queues."),
		refused:  desc("broker_copies_refused_total", "Copies from topics and routes that the destination queue refused, by reason.", "reason"),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "broker_series_dropped_total",
			Help: "Number of queues left out of scrapes because the broker has more queues than the admin.metric_queues limit.",
		}),
	}
}

// Describe implements prometheus.Collector.
func (c *queueCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.messages, c.bytes, c.oldest, c.waiters, c.total, c.refused} {
		ch <- d
	}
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
	ctx, cancel := context.WithTimeout(context.Background(), scrapeWait)
	defer cancel()
	// Choose the largest queues first, which needs only their message counts, and read full statistics only for those.
	// Reading a queue's statistics loads the queue into memory, so doing it for every queue would load them all.
	largest, all, err := a.largest(ctx, c.limit)
	if err != nil {
		c.log.Warn("listing queues for metrics failed", "error", err)
	}
	for _, b := range largest {
		c.queue(ctx, ch, a, b.Name)
	}
	c.dropped.Add(float64(max(0, all.queues-max(0, c.limit))))
	ch <- prometheus.MustNewConstMetric(c.total, prometheus.GaugeValue, float64(all.queues))
	n := a.engine.Refused()
	for reason, v := range map[string]int64{"full": n.Full, "too_large": n.TooLarge, "no_queue": n.NoQueue, "denied": n.Denied} {
		ch <- prometheus.MustNewConstMetric(c.refused, prometheus.CounterValue, float64(v), reason)
	}
}

func (c *queueCollector) queue(ctx context.Context, ch chan<- prometheus.Metric, a *backend, name string) {
	st, err := a.client.Stats(ctx, name)
	if err != nil {
		c.log.Debug("reading queue metrics failed", "queue", name, "error", err)
		return
	}
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, append([]string{name}, labels...)...)
	}
	gauge(c.messages, float64(st.Ready), "ready")
	gauge(c.messages, float64(st.InFlight), "inflight")
	gauge(c.messages, float64(st.Delayed), "delayed")
	gauge(c.bytes, float64(st.Bytes))
	gauge(c.waiters, float64(st.Waiters))
	age := 0.0
	if st.OldestAt != 0 {
		age = max(0, float64(a.engine.Now()-st.OldestAt)/1000)
	}
	gauge(c.oldest, age)
}
