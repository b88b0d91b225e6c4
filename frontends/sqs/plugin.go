package sqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/frontends/awswire"
	"github.com/leasemq/broker/frontends/sqs/sigv4"
	"github.com/leasemq/broker/plugins"
)

// Plugin is the SQS frontend.
type Plugin struct {
	config  Config
	host    plugins.Host
	latency *prometheus.HistogramVec

	mu       sync.Mutex
	keys     []AccessKey     // current keys, which Reload replaces
	verifier *sigv4.Verifier // nil if there are no keys
	server   *server         // nil unless this node is the primary
}

// New returns the SQS frontend with its default configuration.
func New() *Plugin {
	return &Plugin{config: Config{
		Listen: ":9324", Region: "us-east-1", Account: "000000000000", SessionTokens: "accept", MQTTPayload: "auto",
		maxBodyBytes: defaultMaxBodyBytes, maxConnections: defaultMaxConnections,
	}}
}

// Name returns "sqs".
func (*Plugin) Name() string { return "sqs" }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// Listeners returns the HTTP and HTTPS listeners.
func (p *Plugin) Listeners() []plugins.Listener {
	signed := len(p.config.AccessKeys) > 0
	return []plugins.Listener{
		{Name: "sqs", Address: p.config.Listen, OwnAuth: signed, AuthKey: "sqs.access_keys", ConfirmsPrimary: true},
		{Name: "sqs_tls", Address: p.config.TLSListen, OwnAuth: signed, AuthKey: "sqs.access_keys", ConfirmsPrimary: true, TLS: true},
	}
}

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	c, e := p.config.resolve(host), awswire.SharedEndpoint(host)
	e.Region, e.Account, e.URLBase, e.Lenient = c.Region, c.Account, c.URLBase, c.lenient()
	e.HasKey = p.hasKey
	p.latency = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "request_seconds",
		Help:    "Duration of SQS requests, including long-poll waits, by action and error code.",
		Buckets: []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 20},
	}, []string{"action", "code"})
	if err := p.Reload(&p.config); err != nil {
		return err
	}
	return host.Metrics.Register(p.latency)
}

// Reload replaces the access keys. It works on a standby as well as on the primary. After the reload, the node ends any
// long poll that was signed with a key that has been removed.
//
// Removing all keys is an error, because that would turn authentication off.
func (p *Plugin) Reload(config any) error {
	keys := config.(*Config).AccessKeys
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(keys) == 0 {
		if len(p.keys) > 0 {
			return errors.New("sqs.access_keys: cannot remove the last key without a restart: that would disable authentication")
		}
		return nil
	}
	secrets := make(map[string]string, len(keys))
	for _, k := range keys {
		secrets[k.ID] = string(k.Secret)
	}
	verifier, err := sigv4.New(sigv4.Options{
		Secrets:       secrets,
		Service:       serviceSQS,
		OtherServices: []string{serviceSNS, serviceSTS},
		Region:        p.config.SigningRegion,
		Covered:       []string{"x-amz-target"},
		RefuseTokens:  p.config.SessionTokens == "refuse",
	})
	if err != nil {
		return fmt.Errorf("sqs.access_keys: %w", err)
	}
	p.keys, p.verifier = keys, verifier
	if p.server != nil {
		p.server.setKeys(keys, verifier)
	}
	return nil
}

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	s := p.newServer(b)
	p.setServer(s)
	defer p.setServer(nil)
	group, ctx := errgroup.WithContext(ctx)
	for _, ln := range listeners {
		group.Go(func() error { return s.serve(ctx, ln) })
	}
	s.warnAboutDenyPolicies(ctx)
	<-ctx.Done()
	return group.Wait()
}

// setServer gives s the current access keys, and registers s to receive new keys on each Reload.
func (p *Plugin) setServer(s *server) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.server = s
	if s != nil && p.verifier != nil {
		s.setKeys(p.keys, p.verifier)
	}
}

// Description holds the settings that an SQS client needs to connect.
type Description struct {
	URLBase string `json:"url_base,omitempty"` // prefix of queue URLs; if empty, the request's host is used
	Account string `json:"account"`
	Region  string `json:"region"` // region to sign requests for
	Signed  bool   `json:"signed"` // whether requests must be signed
}

// Describe returns a summary of the frontend's settings, as a [Description].
func (p *Plugin) Describe() any {
	c := &p.config
	return Description{
		URLBase: c.URLBase, Account: c.Account, Region: cmp.Or(c.SigningRegion, c.Region),
		Signed: p.hasKeys(),
	}
}

// hasKeys reports whether access keys are configured, which means that requests must be signed. It is safe to call
// before Init.
func (p *Plugin) hasKeys() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.config.AccessKeys) > 0 || len(p.keys) > 0
}

func (p *Plugin) hasKey(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.keys, func(k AccessKey) bool { return k.ID == id })
}

// AccessSettings implements [plugins.AccessSource].
func (p *Plugin) AccessSettings() (key string, entries []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.keys {
		entries = append(entries, k.ID+":"+string(k.Secret))
	}
	return "sqs.access_keys", entries
}

// Banner returns AWS CLI commands for the startup banner.
func (p *Plugin) Banner(addrs map[string]string) []string {
	c, endpoint := &p.config, "http://"+addrs["sqs"]
	if addrs["sqs"] == "" {
		endpoint = "https://" + addrs["sqs_tls"]
	}
	id, secret := "x", "x"
	if len(c.AccessKeys) > 0 {
		id, secret = c.AccessKeys[0].ID, "..."
	}
	aws, queue := "aws --endpoint-url "+endpoint+" sqs ", endpoint+"/"+c.Account+"/orders"
	return []string{
		fmt.Sprintf("export AWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=%s AWS_DEFAULT_REGION=%s", id, secret, cmp.Or(c.SigningRegion, c.Region)),
		aws + "create-queue --queue-name orders",
		aws + "send-message --queue-url " + queue + " --message-body hello",
		aws + "receive-message --queue-url " + queue,
	}
}
