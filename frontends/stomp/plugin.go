package stomp

import (
	"cmp"
	"context"
	"net"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// Plugin is the STOMP frontend.
type Plugin struct {
	config Config
	host   plugins.Host
	server atomic.Pointer[Server] // nil unless this node is the primary
}

// New returns the STOMP frontend with its default configuration.
func New() *Plugin { return &Plugin{config: defaultConfig()} }

// Name returns "stomp".
func (*Plugin) Name() string { return "stomp" }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// ReservedQueuePrefixes reserves the queues of topic subscriptions and temporary destinations.
func (*Plugin) ReservedQueuePrefixes() []string { return []string{durablePrefix, temporaryPrefix} }

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	return host.Metrics.Register(prometheus.CollectorFunc(p.collect))
}

// Listeners implements [plugins.Frontend].
func (p *Plugin) Listeners() []plugins.Listener { return p.config.Listeners(p.Name()) }

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	c := &p.config
	o := Options{
		NoAutoCreate: !c.AutoCreate, Origins: c.WSOrigins, BodyBytesMax: int(c.MaxBody), MaxConnections: c.MaxConnections,
		HeartBeatMin: c.HeartBeatMin, Hold: cmp.Or(c.Hold, -1), Prefetch: c.Prefetch, PrefetchBytes: c.PrefetchSize,
		TopicMessages: c.TopicMessages, TopicBytes: c.TopicSize, CloseSlow: c.SlowSubscriber == "close",
		NackToDeadLetter: c.Nack == "dead-letter", LooseGroups: !c.StickyGroups, Arrivals: p.host.Budget, Logger: p.host.Logger,
		NewQueue: func(name string) core.QueueConfig {
			q := DefaultNewQueue(name)
			p.host.NewQueue(name, &q)
			return q
		},
	}
	if p.host.AuthRequired {
		o.Authenticate = func(user, password string) bool {
			_, err := p.host.Auth.Authenticate(ctx, plugins.Credentials{Protocol: p.Name(), User: user, Password: password})
			return err == nil
		}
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
		if strings.HasPrefix(name, "stomp_ws") {
			serve = s.ServeWebSocket
		}
		group.Go(func() error { return serve(ctx, ln) })
	}
	<-ctx.Done()
	return group.Wait()
}
