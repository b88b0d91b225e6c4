package sqs

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/sqs/internal/sigv4"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

// Plugin is the SQS frontend.
type Plugin struct {
	config  Config
	host    plugins.Host
	latency *prometheus.HistogramVec

	mu      sync.Mutex
	keys    *keySet // nil if signatures are not checked
	server  *server // nil unless this node is the primary
	gate    *gate   // of the current call of Serve
	gateSet sync.Cond
}

// New returns the SQS frontend with its default configuration.
func New() *Plugin {
	return &Plugin{config: Config{
		Listen: ":9324", Account: "000000000000", SessionTokens: "accept", MQTTPayload: "auto", MaxDelay: awsMaxDelay,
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
	listeners := []plugins.Listener{
		{Name: "sqs", Address: p.config.Listen, OwnAuth: signed, AuthKey: "sqs.access_keys", ConfirmsPrimary: true},
		{
			Name:            "sqs_tls",
			Address:         p.config.TLSListen,
			OwnAuth:         signed,
			AuthKey:         "sqs.access_keys",
			ConfirmsPrimary: true,
			TLS:             true,
		},
	}
	host, mainPort, err := net.SplitHostPort(p.config.Listen)
	if err != nil {
		mainPort = p.config.Listen // an address may be a bare port
	}
	seen := map[string]bool{mainPort: true}
	for _, number := range p.config.ExtraPorts {
		if port := strconv.Itoa(number); !seen[port] {
			seen[port] = true
			extra := listeners[0]
			extra.Name = "sqs_" + port
			extra.Address = net.JoinHostPort(host, port)
			listeners = append(listeners, extra)
		}
	}
	return listeners
}

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	p.gateSet.L = &p.mu
	c := p.config.resolve(host)
	e := awswire.SharedEndpoint(host)
	e.FixedRegion = c.Region
	e.SigningRegion = c.SigningRegion
	e.Account = c.Account
	e.URLBase = c.URLBase
	e.Lenient = c.lenient()
	e.EncodeMQTT = c.MQTTPayload == "base64"
	e.EnforcesPolicies = p.enforcesPolicies
	p.latency = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "request_seconds",
		Help:    "Duration of SQS requests, including long-poll waits, by action and error code.",
		Buckets: []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 20},
	}, []string{"action", "code"})
	return host.Metrics.Register(p.latency)
}

// CredentialKind implements [plugins.CredentialStore].
func (*Plugin) CredentialKind() string { return "access_key" }

// ReadCredentials returns the keys in sqs.access_keys.
func (*Plugin) ReadCredentials(config any) (map[string]plugins.Credential, error) {
	keys := config.(*Config).AccessKeys
	if len(keys) == 0 {
		return nil, nil
	}
	credentials := make(map[string]plugins.Credential, len(keys))
	for _, k := range keys {
		if k.Secret == "" {
			return nil, fmt.Errorf("sqs.access_keys: access key %s has no secret", k.ID)
		}
		credentials[k.ID] = plugins.Credential{Secret: string(k.Secret), User: k.User}
	}
	return credentials, nil
}

// CheckCredential validates an access key.
func (*Plugin) CheckCredential(id string, c plugins.Credential) error {
	if !validKeyID(id) {
		return fmt.Errorf(`invalid ID: use 1-%d letters, digits, ".", "-" or "_"`, maxAccessKeyBytes)
	}
	if c.Secret == "" || !validSecret(c.Secret) {
		return fmt.Errorf("invalid secret: use 1-%d printable ASCII characters without spaces", maxAccessKeyBytes)
	}
	return checkKeyUser(c.User)
}

// SetCredentials changes access keys. It works on a standby as well as on the primary. Afterward, the node ends any long
// poll that was signed with a key that has been removed or changed.
func (p *Plugin) SetCredentials(changes map[string]plugins.Credential) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.keys == nil {
		verifier, _ := sigv4.New(sigv4.Options{ // cannot fail with a service and no secrets
			Service:       serviceSQS,
			OtherServices: []string{serviceSNS, serviceSTS},
			Region:        p.config.SigningRegion,
			Covered:       []string{"x-amz-target"},
			RefuseTokens:  p.config.SessionTokens == "refuse",
		})
		p.keys = &keySet{Verifier: verifier}
	}
	p.keys = p.keys.with(changes)
	if p.server != nil {
		p.server.setKeys(p.keys)
	}
}

// Serve implements [plugins.Frontend].
func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	s := p.newServer(b)
	p.setServer(s)
	defer p.setServer(nil)
	defer func(ctx context.Context) {
		if ctx.Err() != nil { // after a failure, the node may still call PauseRequests
			p.setGate(nil)
		}
	}(ctx)
	group, ctx := errgroup.WithContext(ctx)
	g := newGate(ctx, s)
	p.setGate(g)
	for _, ln := range listeners {
		group.Go(func() error { return s.serve(g, ln) })
	}
	s.survey(ctx)
	<-ctx.Done()
	return group.Wait()
}

// PauseRequests implements [plugins.Pauser].
func (p *Plugin) PauseRequests() { p.awaitGate().pause() }

// ResumeRequests implements [plugins.Pauser].
func (p *Plugin) ResumeRequests(b plugins.Broker) {
	s := p.newServer(b)
	p.setServer(s)
	p.awaitGate().open(s)
}

func (p *Plugin) setGate(g *gate) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gate = g
	p.gateSet.Broadcast()
}

// awaitGate waits for Serve, which the node starts on another goroutine.
func (p *Plugin) awaitGate() *gate {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.gate == nil {
		p.gateSet.Wait()
	}
	return p.gate
}

// setServer gives s the current access keys, and registers s to receive later changes.
func (p *Plugin) setServer(s *server) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.server = s
	if s != nil && p.keys != nil {
		s.setKeys(p.keys)
	}
}

// Description holds the settings that an SQS client needs to connect.
type Description struct {
	URLBase string `json:"url_base,omitempty"` // prefix of queue URLs; if empty, the request's host is used
	Account string `json:"account"`
	Region  string `json:"region"` // region to sign requests for
	Signed  bool   `json:"signed"` // whether requests must be signed

	ARNPrefix string `json:"arn_prefix"` // a queue's ARN without its name
}

// Describe returns a summary of the frontend's settings, as a [Description].
func (p *Plugin) Describe() any {
	c := &p.config
	e := awswire.Endpoint{FixedRegion: c.Region, SigningRegion: c.SigningRegion, Account: c.Account}
	return Description{
		URLBase: c.URLBase, Account: c.Account, Region: cmp.Or(c.SigningRegion, c.Region, awswire.DefaultRegion),
		Signed: p.needsKeys(), ARNPrefix: e.ARN(c.SigningRegion, serviceSQS, ""),
	}
}

// needsKeys reports whether requests must be signed.
func (p *Plugin) needsKeys() bool {
	if p.host.AuthRequired != nil && isSecured(&p.host) { // a disabled plugin has no host
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.keys != nil
}

// Banner returns AWS CLI commands for the startup banner.
func (p *Plugin) Banner(addrs map[string]string) []string {
	c := &p.config
	endpoint := "http://" + addrs["sqs"]
	if addrs["sqs"] == "" {
		endpoint = "https://" + addrs["sqs_tls"]
	}
	id := "x"
	secret := "x"
	if len(c.AccessKeys) > 0 {
		id = c.AccessKeys[0].ID
		secret = "..."
	} else if p.needsKeys() || p.host.Clustered { // a node gets the cluster's keys only after it has started
		id = "..."
		secret = "..."
	}
	aws := "aws --endpoint-url " + endpoint + " sqs "
	queue := endpoint + "/" + c.Account + "/orders"
	lines := []string{
		fmt.Sprintf("export AWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=%s AWS_DEFAULT_REGION=%s",
			printable.ShellWord(id), secret, cmp.Or(c.SigningRegion, c.Region, awswire.DefaultRegion)),
		aws + "create-queue --queue-name orders",
		aws + "send-message --queue-url " + queue + " --message-body hello",
		aws + "receive-message --queue-url " + queue,
	}
	if addrs["sqs"] != "" && addrs["sqs_tls"] != "" {
		lines = append(lines, "# with TLS: --endpoint-url https://"+addrs["sqs_tls"])
	}
	return lines
}
