package stomp

import (
	"context"
	"net"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/plugins"
)

// Plugin is the STOMP frontend.
type Plugin struct {
	config Config
	host   plugins.Host
	server atomic.Pointer[server] // nil unless this node is the primary
}

// New returns the STOMP frontend with its default configuration.
func New() *Plugin { return &Plugin{config: defaultConfig()} }

// Name returns "stomp".
func (*Plugin) Name() string { return "stomp" }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// ReservedQueuePrefixes returns the prefixes of internal queues for topic subscriptions and temporary destinations.
func (*Plugin) ReservedQueuePrefixes() []string { return dest.ReservedQueuePrefixes() }

// Sessions implements [plugins.SessionManager]. It lists the durable subscriptions.
func (p *Plugin) Sessions(ctx context.Context, after string, visit func(plugins.Session) bool) error {
	return p.destinations().Sessions(ctx, after, visit)
}

// DeleteSession implements [plugins.SessionManager].
func (p *Plugin) DeleteSession(ctx context.Context, id string) error {
	return p.destinations().DeleteSession(ctx, id)
}

// destinations returns nil unless this node is the primary.
func (p *Plugin) destinations() *dest.Server {
	if s := p.server.Load(); s != nil {
		return s.dest
	}
	return nil
}

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	return host.Metrics.Register(prometheus.CollectorFunc(p.collect))
}

// Listeners implements [plugins.Frontend].
func (p *Plugin) Listeners() []plugins.Listener { return p.config.Listeners(p.Name()) }

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	s := newServer(p, b)
	defer s.dest.Close()
	p.server.Store(s)
	defer p.server.Store(nil)
	var sweeper sync.WaitGroup
	defer sweeper.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sweeper.Go(func() { s.sweep(ctx) })
	return s.Serve(ctx, listeners)
}
