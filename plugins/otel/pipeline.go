package otel

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/time/rate"

	"github.com/leasemq/broker/internal/fairshare"
)

const (
	maxPendingSpans = 8192 // spans that are queued or being exported
	// flushTimeout limits the export at shutdown. A node must stop within five seconds, and its frontends may use four.
	flushTimeout = 500 * time.Millisecond
)

// Values of the "reason" label of the dropped spans counter.
const (
	reasonQueueFull    = "queue_full"
	reasonExportFailed = "export_failed"
)

// pipeline passes finished spans through the SDK's batch processor to the collector, and counts every span as either
// exported or dropped.
//
// The batch processor does not report the spans that it drops. The pipeline therefore applies the queue limit itself,
// so that the processor's queue never overflows.
type pipeline struct {
	sdk.SpanProcessor
	otlp     *otlptrace.Exporter
	pending  atomic.Int64
	shares   fairshare.Gate
	exports  context.Context // canceled when the flush at shutdown runs out of time
	abort    context.CancelFunc
	exported prometheus.Counter
	dropped  *prometheus.CounterVec
	log      *slog.Logger
	warnings rate.Sometimes
}

// newPipeline starts the batch processor's goroutine, which runs until Shutdown.
func newPipeline(c *client, log *slog.Logger, metrics prometheus.Registerer) (*pipeline, error) {
	p := &pipeline{
		log: log, warnings: rate.Sometimes{Interval: time.Minute},
		exported: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "spans_exported_total",
			Help: "Spans that the collector accepted.",
		}),
		dropped: prometheus.NewCounterVec(
			prometheus.CounterOpts{Name: "spans_dropped_total", Help: "Spans that were not exported."},
			[]string{"reason"}),
	}
	p.dropped.WithLabelValues(reasonQueueFull)
	p.dropped.WithLabelValues(reasonExportFailed)
	var err error
	p.otlp, err = otlptrace.New(context.Background(), c)
	if err := errors.Join(err, metrics.Register(p.exported), metrics.Register(p.dropped)); err != nil {
		return nil, err
	}
	p.exports, p.abort = context.WithCancel(context.Background())
	p.SpanProcessor = sdk.NewBatchSpanProcessor(exporter{p}, sdk.WithMaxQueueSize(maxPendingSpans))
	return p, nil
}

// end ends a span, unless its user has taken up their share of the queue. Clients decide which spans are sampled.
func (p *pipeline) end(span trace.Span, user string) {
	if p.shares.Allow(user, int(p.pending.Load()), maxPendingSpans) {
		span.End()
	} else {
		p.dropped.WithLabelValues(reasonQueueFull).Inc()
	}
}

// OnEnd queues a span without blocking.
func (p *pipeline) OnEnd(span sdk.ReadOnlySpan) {
	if !span.SpanContext().IsSampled() {
		return
	}
	if p.pending.Add(1) > maxPendingSpans {
		p.pending.Add(-1)
		p.dropped.WithLabelValues(reasonQueueFull).Inc()
		return
	}
	p.SpanProcessor.OnEnd(span)
}

// Shutdown exports the queued spans. It drops those that remain after flushTimeout.
func (p *pipeline) Shutdown(ctx context.Context) error {
	defer p.abort()
	defer time.AfterFunc(flushTimeout, p.abort).Stop()
	return p.SpanProcessor.Shutdown(ctx)
}

// exporter receives the batches of a pipeline's batch processor.
type exporter struct{ p *pipeline }

// ExportSpans exports one batch. It logs a failure instead of returning it, because the SDK would print the error
// without a rate limit and outside the broker's log.
func (e exporter) ExportSpans(_ context.Context, spans []sdk.ReadOnlySpan) error {
	p := e.p
	defer p.pending.Add(-int64(len(spans)))
	err := p.exports.Err()
	if err == nil {
		err = p.otlp.ExportSpans(p.exports, spans)
	}
	var lost uint64
	if err != nil {
		lost = uint64(len(spans))
		if rejected, ok := errors.AsType[rejectedError](err); ok {
			lost = min(lost, uint64(rejected))
		}
		p.warnings.Do(func() { p.log.Warn("span export failed", "spans", lost, "error", err) })
	}
	p.dropped.WithLabelValues(reasonExportFailed).Add(float64(lost))
	p.exported.Add(float64(uint64(len(spans)) - lost))
	return nil
}

// Shutdown closes the connection to the collector.
func (e exporter) Shutdown(ctx context.Context) error { return e.p.otlp.Shutdown(ctx) }
