package stomp

import (
	"context"
	"net"
	"sync/atomic"

	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/plugins"
)

// Plugin is the STOMP frontend.
type Plugin struct {
	dest.Frontend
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

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	return nil
}

// Listeners implements [plugins.Frontend].
func (p *Plugin) Listeners() []plugins.Listener {
	listeners := p.config.Listeners(p.Name())
	for i := range listeners {
		// stomp.py reads and writes one OpenSSL connection from two threads. It can lose its CONNECT frame if a TLS 1.3
		// session ticket arrives at that moment.
		listeners[i].NoTLSResumption = listeners[i].TLS
	}
	return listeners
}

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	s := newServer(p, b)
	p.server.Store(s)
	defer p.server.Store(nil)
	return s.Serve(ctx, listeners)
}
