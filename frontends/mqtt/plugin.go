package mqtt

import (
	"context"
	"net"
	"sync/atomic"

	"github.com/leasemq/broker/plugins"
)

// Plugin is the MQTT frontend.
type Plugin struct {
	config Config
	host   plugins.Host
	server atomic.Pointer[server] // nil unless this node is the primary
}

// New returns the MQTT frontend with its default configuration.
func New() *Plugin { return &Plugin{config: defaultConfig()} }

// Name returns "mqtt".
func (*Plugin) Name() string { return "mqtt" }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// ReservedQueuePrefixes returns the name prefixes of the internal queues for sessions and shared subscriptions.
func (*Plugin) ReservedQueuePrefixes() []string { return []string{"mqtt/", sharePrefix} }

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	return nil
}

// Listeners implements [plugins.Frontend]. MQTT runs only on shard 0, which stores the topics and sessions.
func (p *Plugin) Listeners() []plugins.Listener {
	listeners := p.config.Listeners("mqtt")
	for i := range listeners {
		listeners[i].HomeOnly = true
	}
	return listeners
}

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	s := newServer(&p.config, p.host, b)
	p.server.Store(s)
	defer p.server.Store(nil)
	return s.serve(ctx, listeners)
}
