package openwire

import (
	"context"
	"net"
	"sync"

	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/plugins"
)

// Plugin is the OpenWire frontend.
type Plugin struct {
	destination.Frontend
	config Config
	host   plugins.Host
}

// New returns the OpenWire frontend with its default configuration, in which it has no listener.
func New() *Plugin { return &Plugin{config: Config{MaxConnections: 10_000}} }

// Name returns "openwire".
func (*Plugin) Name() string { return "openwire" }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler]. The frontend runs only if it has a listener address.
func (p *Plugin) Enabled() bool { return p.config.Listen != "" || p.config.TLSListen != "" }

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	return nil
}

// Listeners implements [plugins.Frontend]. There are no WebSocket listeners.
func (p *Plugin) Listeners() []plugins.Listener {
	c := p.config.listeners()
	list := c.Listeners(p.Name())[:2]
	for i := range list {
		list[i].Advertise = p.config.UpdateClusterClients
	}
	return list
}

// Banner lists the frontend's addresses for the startup banner.
func (p *Plugin) Banner(addrs map[string]string) []string { return push.Banner(p.Name(), "", addrs) }

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	s := newServer(p, b)
	defer s.WatchTemporaries(s.temporaries.record)()
	var announcer sync.WaitGroup
	defer crash.Wait(&announcer)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	announcer.Go(func() { s.announce(ctx) })
	if p.config.UpdateClusterClients {
		announcer.Go(func() { s.updateClients(ctx) })
	}
	return s.Serve(ctx, listeners)
}
