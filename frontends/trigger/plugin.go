// Package trigger posts the messages of queues to HTTP workers and Lambda functions. A request is a receive, and its
// response is the acknowledgement. See docs/build/triggers.md.
//
// The rules are:
//  1. A message is deleted only after a response that reports its success. After a failure, the queue's own settings for
//     retries and dead letters apply.
//  2. The lease lasts as long as the request.
//  3. A request that cannot be sent, that gets status 429 or 503, or that the broker interrupts, counts no attempt.
//  4. While the worker cannot be reached, times out, or responds with 429, 502, 503 or 504, the trigger makes growing pauses
//     between its requests. A failure that the worker itself reports causes no pause.
//  5. If a message of a FIFO group fails, the group's later messages in that batch return too, and count no attempt.
package trigger

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

const (
	pluginName = "trigger"

	// drainTime is how long requests may go on at an orderly stop. It leaves time to return the messages of the others.
	drainTime         = frontends.MaxDrain - time.Second
	drainPollInterval = 100 * time.Millisecond
)

// Plugin runs the triggers on the primary of shard 0.
type Plugin struct {
	config   Config
	host     plugins.Host
	aws      *awswire.Endpoint
	calls    *prometheus.CounterVec
	duration *prometheus.HistogramVec

	memory atomic.Int64 // bytes that the requests of all triggers hold

	wanted   atomic.Pointer[[]definition]
	reloaded chan struct{}              // wakes Run; capacity 1
	running  atomic.Pointer[[]*trigger] // nil unless Run is running
}

// New returns the plugin, without any trigger.
func New() *Plugin { return &Plugin{reloaded: make(chan struct{}, 1)} }

// Name returns "trigger".
func (*Plugin) Name() string { return pluginName }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() error {
	_, err := p.config.definitions()
	return err
}

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	p.aws = awswire.SharedEndpoint(host)
	p.calls = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "calls_total",
		Help: "Requests to the workers of triggers, by queue and result: success, partial, failure, unavailable or interrupted.",
	}, []string{"queue", "result"})
	p.duration = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "call_seconds",
		Help:    "Duration of the requests to the workers of triggers, by queue.",
		Buckets: []float64{.001, .005, .025, .1, .25, 1, 2.5, 10, 30, 60, 300, 900},
	}, []string{"queue"})
	return errors.Join(p.Reload(&p.config), host.Metrics.Register(p.calls), host.Metrics.Register(p.duration))
}

// Reload implements [plugins.Reloader]. A trigger that is changed or removed finishes its running requests.
func (p *Plugin) Reload(config any) error {
	all, err := config.(*Config).definitions()
	if err != nil {
		return err
	}
	for _, d := range all { // so that a rate over a counter includes its first call
		p.duration.WithLabelValues(d.Queue)
		for _, r := range []result{success, partial, failure, unavailable, interrupted} {
			p.calls.WithLabelValues(d.Queue, string(r))
		}
	}
	p.wanted.Store(&all)
	wait.Signal(p.reloaded)
	return nil
}

// Run implements [plugins.Runner].
func (p *Plugin) Run(ctx context.Context, b plugins.Broker) error {
	if p.host.Shard != core.HomeShard {
		return nil
	}
	calls, interrupt := context.WithCancel(context.WithoutCancel(ctx))
	defer interrupt()
	var group sync.WaitGroup
	triggers := map[definition]*trigger{}
	limits := map[configs.SecretURL]*limiter{} // outlast a reload, so that old and new triggers share them

	for ctx.Err() == nil {
		wanted := *p.wanted.Load()
		for d, t := range triggers {
			if !slices.Contains(wanted, d) {
				t.stop()
				t.removed.Store(true)
				delete(triggers, d)
			}
		}
		for _, d := range wanted {
			if triggers[d] != nil {
				continue
			}
			if limits[d.endpoint()] == nil {
				limits[d.endpoint()] = newLimiter()
			}
			t := newTrigger(p, b, d, limits[d.endpoint()])
			var receives context.Context
			receives, t.stop = context.WithCancel(ctx)
			triggers[d] = t
			group.Go(func() { t.consume(receives, calls) })
		}
		p.running.Store(new(slices.Collect(maps.Values(triggers))))
		select {
		case <-p.reloaded:
		case <-ctx.Done():
		}
	}
	p.running.Store(nil)

	// A node that is no longer the primary cannot store the results, so it does not wait for them.
	draining, drained := context.WithTimeout(calls, drainTime)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		client := b.Client(core.Principal{Broker: true})
		for wait.Tick(draining.Done(), drainPollInterval) && client.ConfirmPrimary() == nil {
		}
		interrupt()
	})
	crash.Wait(&group)
	drained()
	crash.Wait(&watcher)
	return nil
}

// ExplainQueue implements [plugins.QueueExplainer].
func (p *Plugin) ExplainQueue(queue string) (findings []plugins.Finding) {
	running := p.running.Load()
	if running == nil {
		return nil
	}
	for _, t := range *running {
		if t.Queue == queue {
			findings = append(findings, t.health.explain(t.worker.name)...)
		}
	}
	return findings
}
