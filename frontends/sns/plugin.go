package sns

import (
	"context"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

const (
	pluginName = "sns"
	// prefix starts the names of the plugin's topics, internal queues and records.
	prefix = awswire.TopicPrefix
)

// Plugin is the SNS service.
type Plugin struct {
	config   Config
	host     plugins.Host
	aws      *awswire.Endpoint
	dialer   endpointDialer
	roots    *x509.CertPool
	client   atomic.Pointer[http.Client]
	attempts *prometheus.CounterVec
	// generateKey returns the key for a store that has none. It runs once, because it takes far longer than a reset of the store.
	generateKey func() (*rsa.PrivateKey, error)

	signForQueues atomic.Bool // Config.SignQueueEnvelopes
	declared      atomic.Pointer[[]Topic]
	sweepNow      chan struct{}           // see requestSweep
	running       atomic.Pointer[service] // nil unless this node is the primary of shard 0

	placeholderWarning, deliveryWarning loglimit.Limiter
}

// New returns the plugin with its default configuration.
func New() *Plugin { return &Plugin{config: Config{Enabled: true}, sweepNow: make(chan struct{}, 1)} }

// Name returns "sns".
func (*Plugin) Name() string { return pluginName }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return p.config.Enabled }

// Describe implements [plugins.Describer].
func (p *Plugin) Describe() any { return map[string]bool{"enabled": p.config.Enabled} }

// ReservedQueuePrefixes implements [plugins.QueueReserver].
func (*Plugin) ReservedQueuePrefixes() []string { return []string{prefix} }

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() error {
	_, err := p.loadRoots()
	return err
}

// loadRoots returns the certificates in sns.ca_file, or nil for the system's.
func (p *Plugin) loadRoots() (*x509.CertPool, error) {
	if p.config.CAFile == "" {
		return nil, nil
	}
	pool, err := textfile.ReadCertPool(p.config.CAFile)
	if err != nil {
		return nil, fmt.Errorf("sns.ca_file: %w", err)
	}
	return pool, nil
}

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	roots, err := p.loadRoots()
	if err != nil {
		return err
	}
	p.host = host
	p.aws = awswire.SharedEndpoint(host)
	p.dialer.ownAddrs = host.Addrs
	p.aws.SNS = true
	p.aws.SNSTraffic = host.Traffic
	p.roots = roots
	p.generateKey = sync.OnceValues(newKey)
	p.attempts = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "http_attempts_total",
		Help: "Requests to the endpoints of HTTP and HTTPS subscriptions, by outcome: delivered, retried or failed.",
	}, []string{"outcome"})
	for _, outcome := range []string{outcomeDelivered, outcomeRetried, outcomeFailed} {
		p.attempts.WithLabelValues(outcome)
	}
	p.addAdminRoutes()
	if err := p.Reload(&p.config); err != nil {
		return err
	}
	return host.Metrics.Register(p.attempts)
}

// Reload implements [plugins.Reloader]. The node applies the declared topics; see DeclaredSection.
func (p *Plugin) Reload(config any) error {
	c := config.(*Config)
	allowed, err := parseAllowList(c.AllowedEndpoints, p.host.Dev)
	if err != nil {
		return fmt.Errorf("sns.allowed_endpoints: %w", err)
	}
	for i, t := range c.Topics {
		if err := p.checkNewPolicy(attrPolicy, t.Attributes[attrPolicy]); err != nil {
			return fmt.Errorf("sns.topics[%d]: %s", i, strings.TrimPrefix(err.Error(), textInvalid))
		}
	}
	p.dialer.allowed.Store(allowed)
	// The open connections were checked against the old list, so they must not be used again.
	if old := p.client.Swap(p.newClient()); old != nil {
		old.CloseIdleConnections()
	}
	p.signForQueues.Store(c.SignQueueEnvelopes)
	p.declared.Store(new(c.Topics))
	return nil
}

func (p *Plugin) newClient() *http.Client {
	return &http.Client{
		// The transport uses no proxy, because the address that it dials must be the one that was checked.
		Transport: &http.Transport{
			DialContext:            p.dialer.dial,
			TLSClientConfig:        &tls.Config{RootCAs: p.roots, Time: p.host.Now},
			DisableCompression:     true,
			MaxIdleConns:           2 * maxWindow,
			MaxIdleConnsPerHost:    maxWindow,
			IdleConnTimeout:        30 * time.Second,
			MaxResponseHeaderBytes: 16 << 10,
			TLSHandshakeTimeout:    requestTimeout, // a handshake continues after its request has timed out
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Timeout:       requestTimeout,
	}
}

// requestSweep makes Run call service.sweep soon.
func (p *Plugin) requestSweep() { wait.Signal(p.sweepNow) }

// OpenTopics implements [core.TopicService].
func (p *Plugin) OpenTopics(c *core.Client) (core.CallHandler, error) {
	s, err := openService(p, c)
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Run implements [plugins.Runner]. It delivers to HTTP endpoints and removes what has expired.
func (p *Plugin) Run(ctx context.Context, b plugins.Broker) error {
	if p.host.Shard != core.HomeShard {
		return nil
	}
	client := b.Client(core.Principal{Broker: true})
	handler, err := client.Service(pluginName)
	for ; err != nil; handler, err = client.Service(pluginName) {
		if !wait.For(ctx.Done(), time.Second) {
			return nil
		}
		p.host.Logger.Warn("cannot load SNS topics; retrying", "error", err)
	}
	s := handler.(*service)
	s.operator = client
	p.running.Store(s)
	defer p.running.Store(nil)
	defer func() { p.client.Load().CloseIdleConnections() }()
	defer s.startOutboxes(ctx, b)()
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	for {
		s.sweep(ctx)
		select {
		case <-ctx.Done():
			return nil
		case <-p.sweepNow:
		case <-tick.C:
		}
	}
}
