package amqp

import (
	"context"
	"net"
	"sync/atomic"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/plugins"
)

// Config is the amqp section of the configuration.
type Config struct {
	Listen         string `yaml:"listen" address:"plain" optin:":5672" doc:"Address of the TCP listener, as HOST:PORT or :PORT. If frontends names amqp and no address is set, the default is :5672."`
	TLSListen      string `yaml:"tls_listen" address:"tls" doc:"Address of the TLS listener, usually :5671. Requires tls.cert_file. Empty disables it."`
	MaxConnections int    `yaml:"max_connections" min:"1" max:"1000000" doc:"Maximum number of connections per listener."`

	UpdateClusterClients bool `yaml:"update_cluster_clients" doc:"Send the addresses of the cluster's brokers to each client after login, for the failover: URLs of Qpid JMS."`
}

func (c *Config) listeners() push.Config {
	return push.Config{Listen: c.Listen, TLSListen: c.TLSListen, MaxConnections: c.MaxConnections}
}

// Plugin is the AMQP frontend.
type Plugin struct {
	destination.Frontend
	config Config
	host   plugins.Host
	server atomic.Pointer[server] // nil unless this node is the primary
}

// New returns the AMQP frontend with its default configuration, in which it has no listener.
func New() *Plugin {
	return &Plugin{config: Config{MaxConnections: 10_000}}
}

// Name returns "amqp".
func (*Plugin) Name() string { return "amqp" }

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

// server holds the state that all connections share. A new one is created each time this node becomes the primary.
type server struct {
	*destination.Server
	host    plugins.Host
	broker  plugins.Broker
	id      string // the broker's container ID
	buffers bufpool.Pool

	updateClients bool // Config.UpdateClusterClients

	oldClients *frontends.SampledLogger
}

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	s := &server{
		host:          p.host,
		updateClients: p.config.UpdateClusterClients,
		broker:        b,
		id:            "leasemq-" + core.NewMessageID().String(),
	}
	s.oldClients = frontends.NewSampledLogger(p.Name(), "client uses another version of AMQP", p.host.Logger)
	s.Server = destination.NewServer(destination.Options{
		Options: push.Options{
			Name:       p.Name(),
			Host:       p.host,
			Config:     p.config.listeners(),
			Broker:     b,
			NewHandler: s.newHandler,
		},
		Frontend: &p.Frontend,
		Origin:   core.OriginAMQP,
		Sweep: func(h push.Handler, now int64) {
			h.(*conn).checkAckTimeout(now)
			h.(*conn).checkReplyLinks()
		},
	})
	p.server.Store(s)
	defer p.server.Store(nil)
	return s.Serve(ctx, listeners)
}
