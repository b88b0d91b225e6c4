// Package metric reports Prometheus metrics without labels, for collectors that read their values at scrape time.
package metric

import "github.com/prometheus/client_golang/prometheus"

// Gauge sends the current value of a gauge to ch. It panics if name is not a valid metric name.
func Gauge[T int | int64 | uint64](ch chan<- prometheus.Metric, name, help string, value T) {
	ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.GaugeValue, float64(value))
}

// Counter sends the current value of a counter to ch. It panics if name is not a valid metric name.
func Counter[T int64 | uint64](ch chan<- prometheus.Metric, name, help string, value T) {
	desc := prometheus.NewDesc(name, help, nil, nil)
	ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(value))
}
