// Package advisory is a plugin that publishes broker events as messages. It provides ActiveMQ's advisory topics, and
// topics under $SYS that report when MQTT clients connect and disconnect.
//
// The plugin reserves its topics (see [plugins.TopicReserver]), which has two effects. Clients cannot publish to those
// topics. Messages on those topics produce no events, so one advisory never triggers another.
package advisory

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/plugins"
)

const (
	burstSeconds = 10 // the burst limit is Config.MaxRate * burstSeconds events
	// maxAge is the age at which an unpublished event is dropped. Without this limit, a node that became the primary
	// again would publish stale events left over from its previous term.
	maxAge = 30 * time.Second
)

// Config holds the plugin's settings.
type Config struct {
	Enabled bool     `yaml:"enabled" doc:"Publish broker events on the ActiveMQ.Advisory topics, and MQTT presence events under $SYS."`
	Events  []string `yaml:"events" doc:"Events to publish: connection, presence, consumer, destination, slow-consumer, no-consumer, queue-full, expired and dead-letter."`
	MaxRate int      `yaml:"max_rate" min:"1" max:"1000000" doc:"Maximum events per second of each kind and user, with bursts of ten times as many. Further events are dropped and counted."`
}

// kindsByName maps each value of Config.Events to the core events that it needs.
var kindsByName = map[string][]string{
	"connection":    {event.Connected, event.Disconnected},
	"presence":      {event.Connected, event.Disconnected},
	"consumer":      {event.ConsumerStarted, event.ConsumerStopped},
	"destination":   {event.QueueCreated, event.QueueDeleted, event.ConsumerStarted, event.ConsumerStopped},
	"slow-consumer": {event.SlowConsumer},
	"no-consumer":   {event.NoConsumer},
	"queue-full":    {event.QueueFull},
	"expired":       {event.Expired},
	"dead-letter":   {event.DeadLettered},
}

// Validate checks the event names.
func (c *Config) Validate() error {
	known := slices.Sorted(maps.Keys(kindsByName))
	for _, name := range c.Events {
		if !slices.Contains(known, name) {
			return fmt.Errorf("advisory.events: unknown event %q: use %s", name, strings.Join(known, ", "))
		}
	}
	return nil
}

// Plugin publishes advisories, which are messages about broker events such as a client connecting.
type Plugin struct {
	config             Config
	host               plugins.Host
	pending            *eventBuffer
	published, dropped prometheus.Counter
	warnings           rate.Sometimes
}

// New returns the plugin, which is disabled by default.
func New() *Plugin {
	events := []string{
		"connection", "presence", "consumer", "destination", "slow-consumer", "queue-full", "expired", "dead-letter",
	}
	return &Plugin{config: Config{Events: events, MaxRate: 1000}, warnings: rate.Sometimes{Interval: time.Minute}}
}

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "advisory" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return p.config.Enabled }

// ReservedTopicPrefixes implements [plugins.TopicReserver].
func (*Plugin) ReservedTopicPrefixes() []string { return []string{TopicPrefix, presencePrefix} }

// EventKinds implements [event.SelectiveObserver].
func (p *Plugin) EventKinds() (kinds []string) {
	for _, name := range p.config.Events {
		kinds = append(kinds, kindsByName[name]...)
	}
	return kinds
}

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	p.pending = newEventBuffer(p.config.MaxRate)
	p.published = prometheus.NewCounter(prometheus.CounterOpts{Name: "published_total", Help: "Advisories published."})
	p.dropped = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "dropped_total",
		Help: "Advisories that could not be published.",
	})
	return errors.Join(host.Metrics.Register(p.published), host.Metrics.Register(p.dropped))
}

// Observe implements [event.Observer]. It only buffers the event, and Run publishes it later. Observe cannot publish
// directly, because it may be called before Run has started.
func (p *Plugin) Observe(e event.Event) {
	if err := p.pending.add(&e); err != nil {
		p.drop(e.Kind, err.Error())
	}
}

// Run implements [plugins.Runner].
func (p *Plugin) Run(ctx context.Context, b plugins.Broker) error {
	client := b.Client(core.Principal{Broker: true})
	for e := p.pending.next(ctx); e != nil; e = p.pending.next(ctx) {
		if b.Now()-e.At > maxAge.Milliseconds() {
			p.drop(e.Kind, "the event is out of date")
		} else {
			p.publish(client, e)
		}
	}
	return nil
}

func (p *Plugin) publish(client *core.Client, e *event.Event) {
	for _, n := range noticesFor(client, e) {
		if !slices.Contains(p.config.Events, n.name) {
			continue
		}
		request, err := n.encode()
		if err == nil {
			err = client.PublishTopicAsync(request, nil)
		}
		if err != nil {
			p.drop(e.Kind, err.Error())
		} else {
			p.published.Inc()
		}
	}
}

func (p *Plugin) drop(kind, reason string) {
	p.dropped.Inc()
	p.warnings.Do(func() { p.host.Logger.Warn("advisory dropped", "event", kind, "reason", reason) })
}
