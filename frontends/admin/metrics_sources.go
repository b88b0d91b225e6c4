package admin

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/leasemq/broker/internal/metric"
)

const (
	// defaultScrapeTimeout is Prometheus's default. It applies unless the client announces a shorter timeout.
	defaultScrapeTimeout = 10 * time.Second
	// maxMetricAge is how long the previous values of a blocked source are repeated.
	maxMetricAge = 2 * time.Minute
)

// A metricSource is a group of metrics that can block, on a lock or on the disk, without holding up the others.
type metricSource struct {
	gatherer prometheus.Gatherer
	latest   metric.Latest[gathered]
}

// gathered is one reading of a source. Scrapes share it, and must not modify it.
type gathered struct {
	families []*dto.MetricFamily
	err      error
	at       time.Time
}

func (s *metricSource) read() gathered {
	families, err := s.gatherer.Gather()
	return gathered{families, err, time.Now()}
}

// Gather implements prometheus.Gatherer.
func (g gathered) Gather() ([]*dto.MetricFamily, error) {
	if time.Since(g.at) > maxMetricAge {
		return nil, errors.New("some metrics could not be read in time")
	}
	return g.families, g.err
}

// readSources reads all sources at once. Those that need more than a third of the client's timeout contribute their
// previous values, because a scrape that times out reports a running node as down.
func readSources(r *http.Request, sources []*metricSource) prometheus.Gatherers {
	timeout, err := time.ParseDuration(r.Header.Get("X-Prometheus-Scrape-Timeout-Seconds") + "s")
	if err != nil || timeout <= 0 || timeout > defaultScrapeTimeout {
		timeout = defaultScrapeTimeout
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), timeout/3)
	defer cancel()
	results := make(prometheus.Gatherers, len(sources))
	var reading sync.WaitGroup
	for i, s := range sources {
		reading.Go(func() { results[i] = s.latest.Get(ctx, s.read) })
	}
	reading.Wait()
	return results
}
