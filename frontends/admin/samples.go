package admin

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// Limits of the samples for the console's charts. At these limits, the samples take about 5 MB.
const (
	sampleInterval   = 10 * time.Second
	maxSamples       = int(time.Hour / sampleInterval)
	maxSampledQueues = 200
)

// series holds the latest samples of the node or of one queue.
type series[S interface{ SampledAt() time.Time }] struct {
	samples  []S
	counters core.Counters // values at the latest sample
}

// rates returns a Sample with the rates since the previous call, which was the given number of seconds ago.
func (s *series[S]) rates(now time.Time, seconds float64, messages int64, c core.Counters) adminapi.Sample {
	rate := func(current, previous uint64) float64 {
		if current < previous {
			previous = 0 // the counter was reset
		}
		return perSecond(current-previous, seconds)
	}
	before := s.counters
	s.counters = c
	return adminapi.Sample{
		Time: now.UTC().Truncate(time.Second), Messages: messages, Published: rate(c.Published, before.Published),
		Delivered: rate(c.Delivered, before.Delivered), Acknowledged: rate(c.Acknowledged, before.Acknowledged),
	}
}

func perSecond(n uint64, seconds float64) float64 { return math.Round(float64(n)/seconds*1000) / 1000 }

func (s *series[S]) add(sample S) {
	if len(s.samples) == maxSamples {
		s.samples = slices.Delete(s.samples, 0, 1)
	}
	s.samples = append(s.samples, sample)
}

// after returns a copy of the samples that are newer than the given time.
func (s *series[S]) after(since time.Time, shard *int) adminapi.History[S] {
	newer := slices.DeleteFunc(slices.Clone(s.samples), func(x S) bool { return !x.SampledAt().After(since) })
	return adminapi.History[S]{IntervalSeconds: int(sampleInterval / time.Second), Samples: newer, Shard: shard}
}

// queueSeries holds the samples of one queue.
type queueSeries struct {
	series[adminapi.QueueSample]
	id core.QID // distinguishes the queue from a later queue with the same name; 0 if unknown
}

// isOf reports whether the series can belong to the queue with the given ID.
func (s *queueSeries) isOf(id core.QID) bool { return s != nil && (s.id == id || s.id == 0) }

// sampler records the activity of one engine.
type sampler struct {
	selection selection

	mu        sync.Mutex
	sampledAt time.Time // time of the latest sample, or of the engine's start
	accepted  int64     // messages accepted from clients until then
	node      series[adminapi.NodeSample]
	queues    map[string]*queueSeries
}

// RecordSamples samples the engine's activity every 10 seconds until ctx is canceled. Without it, the routes for charts
// return no samples. It must not be called concurrently.
func (s *Server) RecordSamples(ctx context.Context) {
	for tick := time.Tick(sampleInterval); ; {
		s.sampleOnce(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
	}
}

func (s *Server) sampleOnce(ctx context.Context) {
	s.conns.traffic.sample(s.conns.matching(clientFilter{}))
	if a := s.acquire(); a != nil {
		err := a.sampler.sample(ctx, a.engine, s.resources(), s.frontendsAccepted()+a.accepted.Load())
		if err != nil && ctx.Err() == nil && !isStop(err) {
			s.log.Warn("sampling the activity failed", "error", err)
		}
		a.release()
	}
}

func (s *Server) frontendsAccepted() int64 {
	if s.options.Accepted == nil {
		return 0
	}
	return s.options.Accepted()
}

// sample adds one sample for the node and for each selected queue. It discards the samples of all other queues.
func (h *sampler) sample(ctx context.Context, e *core.Engine, r adminapi.Resources, accepted int64) error {
	top, totals, err := h.selection.update(ctx, e, maxSampledQueues)
	if err != nil {
		return err
	}
	now := time.Now()
	gauges := make([]adminapi.QueueSample, len(top))
	for i := range top {
		gauges[i].Consumers = e.Consumers(top[i].Name)
		gauges[i].Polling = e.Polling(top[i].Name)
		if top[i].Messages > 0 {
			gauges[i].OldestSeconds = oldestSeconds(e, top[i].Name)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	elapsed := now.Sub(h.sampledAt)
	seconds := max(1, elapsed.Seconds())
	h.sampledAt = now
	node := adminapi.NodeSample{
		Sample:      h.node.rates(now, seconds, totals.Messages, totals.Counters),
		Connections: r.Connections.Total, MemoryBytes: r.Memory.ResidentBytes, Unmeasured: elapsed < time.Second,
	}
	// The count falls if a message that was received before the previous sample is refused after it.
	node.Accepted = perSecond(uint64(max(0, accepted-h.accepted)), seconds)
	h.accepted = accepted
	if r.Disk != nil {
		node.DiskBytes = r.Disk.StoreBytes
	}
	h.node.add(node)
	// If the previous sample had room for every queue, a queue without a series must have been created since then.
	unseenAreNew := len(h.queues) < maxSampledQueues
	queues := make(map[string]*queueSeries, len(top))
	for i := range top {
		q := &top[i]
		s := h.queues[top[i].Name]
		// An older queue that has just been selected has no previous counters, so its first sample is skipped.
		hasRates := s != nil || unseenAreNew
		if !s.isOf(q.ID) {
			s = new(queueSeries)
		}
		s.id = q.ID
		queues[q.Name] = s
		gauges[i].Sample = s.rates(now, seconds, q.Messages, q.Counters)
		if hasRates {
			s.add(gauges[i])
		}
	}
	h.queues = queues
	return nil
}

// oldestSeconds returns the age of a queue's oldest message, or 0 if the queue is empty.
func oldestSeconds(e *core.Engine, queue string) float64 { return ageSeconds(e, e.OldestAt(queue)) }

// ageSeconds returns the time since at, which is in Unix milliseconds. It returns 0 if at is 0.
func ageSeconds(e *core.Engine, at int64) float64 {
	if at == 0 {
		return 0
	}
	return max(0, float64(e.Now()-at)/1000)
}

// querySince parses the "since" parameter. It returns the zero time if the parameter is absent.
func querySince(r *http.Request) (since time.Time, err error) {
	if text := r.URL.Query().Get("since"); text != "" {
		if since, err = configs.ParseTime(text); err != nil {
			err = fmt.Errorf("%w: invalid since %.100q: %w", errBadRequest, text, err)
		}
	}
	return since, err
}

func (a *backend) nodeSamples(r *http.Request) (adminapi.History[adminapi.NodeSample], error) {
	since, err := querySince(r)
	if err != nil {
		return adminapi.History[adminapi.NodeSample]{}, err
	}
	a.sampler.mu.Lock()
	defer a.sampler.mu.Unlock()
	return a.sampler.node.after(since, a.ownShard()), nil
}

func (a *backend) queueSamples(r *http.Request) (adminapi.History[adminapi.QueueSample], error) {
	since, err := querySince(r)
	if err != nil {
		return adminapi.History[adminapi.QueueSample]{}, err
	}
	q, err := a.client.Queue(r.Context(), r.PathValue("queue"))
	if err != nil {
		return adminapi.History[adminapi.QueueSample]{}, err
	}
	a.sampler.mu.Lock()
	defer a.sampler.mu.Unlock()
	s := a.sampler.queues[q.Name]
	if !s.isOf(q.ID) {
		s = new(queueSeries)
	}
	return s.after(since, a.ownShard()), nil
}
