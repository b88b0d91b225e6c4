package trigger

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

// retryInterval is the pause after an error of the broker's own, such as a missing queue.
const retryInterval = 500 * time.Millisecond

// trigger is a running Trigger. It consumes its queue through one session after another.
type trigger struct {
	definition
	plugin *Plugin
	broker plugins.Broker
	worker *worker
	limit  *limiter
	health health
	streak streak
	stop   context.CancelFunc // ends the receives; used only by Plugin.Run

	id      string      // identifies the trigger's failures; a queue can have several triggers
	removed atomic.Bool // a reload has changed or removed the trigger

	log      *slog.Logger
	warnings loglimit.Limiter
}

func newTrigger(p *Plugin, b plugins.Broker, d definition, limit *limiter) *trigger {
	w := newWorker(&d, p.host)
	return &trigger{
		definition: d, plugin: p, broker: b, worker: w, limit: limit, id: rand.Text(),
		log: p.host.Logger.With("queue", d.Queue, "worker", w.name),
	}
}

// consume receives messages until receives ends, and then waits for the running requests. Those are interrupted when calls
// ends.
func (t *trigger) consume(receives, calls context.Context) {
	defer t.worker.close()
	for receives.Err() == nil {
		if err := newSession(t, calls).run(receives); err != nil && receives.Err() == nil {
			t.warn("trigger restarted", err)
			wait.For(receives.Done(), retryInterval)
		}
	}
}

func (t *trigger) warn(message string, err error) {
	if !errors.Is(err, core.ErrDraining) && t.warnings.Allow() {
		t.log.Warn(message, "error", err)
	}
}

// record counts a finished request.
func (t *trigger) record(o outcome, probe bool, took time.Duration) {
	t.plugin.calls.WithLabelValues(t.Queue, string(o.result)).Inc()
	t.plugin.duration.WithLabelValues(t.Queue).Observe(took.Seconds())
	t.health.observe(o, probe)
	if o.problem != "" {
		t.warn("trigger request failed", errors.New(o.problem))
	}
}
