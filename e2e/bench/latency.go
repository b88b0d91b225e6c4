package main

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// step identifies what a latency sample measures, such as a send or a delete.
type step int

const (
	stepSend     step = iota // From the scheduled send time to the server's acknowledgement.
	stepReceive              // From a receive request to its response. Empty responses are not measured.
	stepDelete               // From a delete request to its response.
	stepEndToEnd             // From the scheduled send time to the delivery.
	numSteps
)

const (
	maxLatency = time.Hour
	// latencyShards is the number of histograms for each kind of latency. Producers and consumers are spread over the
	// histograms to reduce lock contention.
	latencyShards = 16
)

// latencies records a latency histogram for each step, such as sending or deleting. It is safe for concurrent use.
type latencies struct {
	enabled atomic.Bool // False during the warmup.
	shards  [numSteps][latencyShards]struct {
		sync.Mutex
		histogram *hdrhistogram.Histogram
	}
}

func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, maxLatency.Microseconds(), 3) }

func (l *latencies) record(s step, worker int, d time.Duration) {
	if !l.enabled.Load() {
		return
	}
	shard := &l.shards[s][worker%latencyShards]
	shard.Lock()
	defer shard.Unlock()
	if shard.histogram == nil {
		shard.histogram = newHistogram()
	}
	_ = shard.histogram.RecordValue(min(max(d, 0), maxLatency).Microseconds()) // Cannot fail: the value is clamped.
}

// percentiles summarizes the latency of one step, in milliseconds.
type percentiles struct {
	Step  string  `json:"step"`
	Count int64   `json:"count"`
	Min   float64 `json:"min_ms"`
	P50   float64 `json:"p50_ms"`
	P90   float64 `json:"p90_ms"`
	P99   float64 `json:"p99_ms"`
	P999  float64 `json:"p999_ms"`
	Max   float64 `json:"max_ms"`
}

// summarize returns the percentiles of each step that has samples.
func (l *latencies) summarize() []percentiles {
	var all []percentiles
	for s, name := range [numSteps]string{"send", "receive", "delete", "end-to-end"} {
		h := newHistogram()
		for i := range latencyShards {
			shard := &l.shards[s][i]
			shard.Lock()
			if shard.histogram != nil {
				h.Merge(shard.histogram)
			}
			shard.Unlock()
		}
		at := func(p float64) float64 { return float64(h.ValueAtPercentile(p)) / 1e3 }
		if h.TotalCount() > 0 {
			fastest := float64(h.Min()) / 1e3
			all = append(all, percentiles{name, h.TotalCount(), fastest, at(50), at(90), at(99), at(99.9), at(100)})
		}
	}
	return all
}
