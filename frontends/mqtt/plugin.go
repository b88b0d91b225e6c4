package mqtt

import (
	"context"
	"net"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/plugins"
)

// Plugin is the MQTT frontend.
type Plugin struct {
	config Config
	host   plugins.Host
	server atomic.Pointer[Server] // nil unless this node is the primary
}

// New returns the MQTT frontend with its default configuration.
func New() *Plugin { return &Plugin{config: defaultConfig()} }

// Name returns "mqtt".
func (*Plugin) Name() string { return "mqtt" }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// ReservedQueuePrefixes reserves the queues of sessions and shared subscriptions.
func (*Plugin) ReservedQueuePrefixes() []string { return []string{"mqtt/", sharePrefix} }

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	return p.registerMetrics()
}

// Listeners implements [plugins.Frontend].
func (p *Plugin) Listeners() []plugins.Listener {
	return []plugins.Listener{
		{Name: "mqtt", Address: p.config.Listen, UsesAuth: true},
		{Name: "mqtt_tls", Address: p.config.TLSListen, UsesAuth: true, TLS: true},
		{Name: "mqtt_ws", Address: p.config.WSListen, UsesAuth: true},
		{Name: "mqtt_ws_tls", Address: p.config.WSTLSListen, UsesAuth: true, TLS: true},
	}
}

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	c := &p.config
	o := Options{
		PacketBytesMax: int(c.MaxPacket), ReceiveMax: c.ReceiveMaximum, MaxConnections: c.MaxConnections,
		SessionExpiryMax: c.SessionExpiry, KeepAliveMax: c.KeepAliveMax, DenyFilters: c.DenySubscribe,
		LooseMessages: c.QueueMessages, LooseBytes: c.QueueSize, SessionMessages: c.SessionMessages,
		SessionBytes: c.SessionSize, DropOldest: c.SessionOverflow == "drop-oldest", Origins: c.WSOrigins,
		Version: p.host.Version, Arrivals: p.host.Budget, Logger: p.host.Logger,
	}
	if p.host.AuthRequired {
		o.Auth = p.host.Auth
	}
	s, err := NewServer(b, o)
	if err != nil {
		return err
	}
	p.server.Store(s)
	defer p.server.Store(nil)
	group, ctx := errgroup.WithContext(ctx)
	for name, ln := range listeners {
		serve := s.Serve
		if strings.HasPrefix(name, "mqtt_ws") {
			serve = s.ServeWebSocket
		}
		group.Go(func() error { return serve(ctx, ln) })
	}
	<-ctx.Done()
	return group.Wait()
}
