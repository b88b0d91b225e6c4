// Package httpauth authenticates clients by sending their credentials to an HTTP service. If the service fails, logins
// are refused. See docs/deploy/authentication.md#http-service for the request and response formats.
package httpauth

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

const (
	maxRequests      = 64 // concurrent requests to the service
	maxCached        = 10_000
	maxCachedBytes   = 32 << 20 // of the groups in the cache
	maxResponseBytes = 1 << 20  // has room for thousands of groups with LDAP names
	maxNameBytes     = 128
)

// Config holds the plugin's settings.
type Config struct {
	URL       string         `yaml:"url" reload:"true" doc:"URL of an HTTP service that checks logins. The broker posts the credentials to it as JSON."`
	Token     configs.Secret `yaml:"token" reload:"true" doc:"Bearer token with which the broker authenticates to the service."`
	TokenFile string         `yaml:"token_file" reload:"true" doc:"File containing the bearer token."`
	Timeout   time.Duration  `yaml:"timeout" reload:"true" doc:"Time to wait for the service before the login is refused. At most 10s."`
	CacheTTL  time.Duration  `yaml:"cache_ttl" reload:"true" doc:"How long a successful login is cached. 0 disables the cache. SIGHUP clears it."`
}

// Validate checks the settings without contacting the service.
func (c *Config) Validate() error {
	switch {
	case c.Timeout <= 0 || c.Timeout > 10*time.Second:
		return fmt.Errorf("httpauth.timeout: invalid value %v: use a positive duration of at most 10s", c.Timeout)
	case c.CacheTTL < 0:
		return fmt.Errorf("httpauth.cache_ttl: invalid value %v: use 0 or a positive duration", c.CacheTTL)
	case c.URL == "" && c.Token != "":
		return errors.New("httpauth.url: required if httpauth.token is set")
	}
	return configs.CheckHTTPURL("httpauth.url", c.URL)
}

// Plugin authenticates clients through an HTTP service.
type Plugin struct {
	config    Config
	now       func() time.Time
	transport http.Transport
	queue     *plugins.FairQueue
	service   atomic.Pointer[service]
}

// New returns the plugin. It is disabled until httpauth.url is set.
func New() *Plugin {
	return &Plugin{
		config: Config{Timeout: 3 * time.Second, CacheTTL: time.Minute},
		transport: http.Transport{
			MaxConnsPerHost:     maxRequests,
			MaxIdleConnsPerHost: maxRequests,
			IdleConnTimeout:     time.Minute,
			TLSHandshakeTimeout: 10 * time.Second,
		},
		queue: plugins.NewFairQueue(maxRequests),
	}
}

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "httpauth" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return p.config.URL != "" }

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.now = host.Now
	p.transport.TLSClientConfig = &tls.Config{Time: host.Now}
	p.transport.ForceAttemptHTTP2 = true
	return p.Reload(&p.config)
}

// AccessSettings implements [plugins.AccessSource]. It omits the token, because each node may have its own.
func (p *Plugin) AccessSettings() (key string, entries []string) {
	return "httpauth.url", []string{p.service.Load().URL}
}

// Reload applies the settings and clears the cache.
func (p *Plugin) Reload(config any) error {
	c := *config.(*Config)
	if c.URL == "" {
		return errors.New("httpauth.url: disabling authentication requires a restart")
	}
	p.service.Store(&service{
		Config:    c,
		transport: &p.transport,
		key:       []byte(rand.Text()),
		cache:     make(map[string]cached),
	})
	return nil
}

// Close closes the connections to the service.
func (p *Plugin) Close() error {
	p.transport.CloseIdleConnections()
	return nil
}

// Authenticate implements [plugins.Authenticator]. It returns [plugins.ErrSkip] if the client sent no credentials.
func (p *Plugin) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.User == "" && c.Password == "" {
		return core.Principal{}, plugins.ErrSkip
	}
	login := request{User: c.User, Password: c.Password, ClientID: c.ClientID, Protocol: c.Protocol}
	if c.Remote != nil {
		login.Address, _, _ = net.SplitHostPort(c.Remote.String())
	}
	body, err := json.Marshal(login)
	if err != nil {
		return core.Principal{}, fmt.Errorf("%w: the credentials are not valid UTF-8", plugins.ErrUnauthenticated)
	}
	s := p.service.Load()
	if principal, ok := s.lookup(body); ok && !expired(principal, p.now()) {
		return principal, nil
	}
	release, err := p.queue.Acquire(ctx, c)
	if err != nil {
		// Return ErrUnavailable rather than ErrBusy, so that plugins.Guard counts this login as a password guess. The
		// password has already been compared with the cache, so the failure tells the client that it did not match. If
		// such failures were not counted, an attacker could overload the service and then test unlimited guesses
		// against the cache.
		return core.Principal{}, fmt.Errorf("%w: too many requests to httpauth.url are pending", plugins.ErrUnavailable)
	}
	defer release()
	r, err := s.ask(ctx, body)
	if err != nil {
		return core.Principal{}, fmt.Errorf("%w: httpauth.url: %w", plugins.ErrUnavailable, err)
	}
	principal := core.Principal{
		Name:    cmp.Or(r.User, c.User),
		Groups:  r.Groups,
		Expires: int64(math.Ceil(r.ExpiresAt * 1000)),
	}
	validName := principal.Name != "" && len(principal.Name) <= maxNameBytes && !strings.ContainsRune(principal.Name, 0)
	if !r.Allow || expired(principal, p.now()) || !validName {
		return core.Principal{}, plugins.ErrUnauthenticated
	}
	s.store(body, principal)
	return principal, nil
}

func expired(p core.Principal, now time.Time) bool {
	return p.Expires != 0 && p.Expires <= now.UnixMilli()
}

type request struct {
	User     string `json:"user"`
	Password string `json:"password"`
	ClientID string `json:"client_id"`
	Protocol string `json:"protocol"`
	Address  string `json:"address"`
}

type response struct {
	Allow     bool     `json:"allow"`
	User      string   `json:"user"`
	Groups    []string `json:"groups"`
	ExpiresAt float64  `json:"expires_at"` // Unix seconds
}

// A service holds the settings for the HTTP authentication service and a cache of the logins that the service accepted.
// A reload replaces both.
type service struct {
	Config
	transport http.RoundTripper
	key       []byte // random secret for the HMACs that serve as cache keys

	mu          sync.Mutex
	cache       map[string]cached // keyed by an HMAC of the request body, so that passwords are not kept in memory
	cachedBytes int               // sum of groupBytes over the cache
}

type cached struct {
	principal core.Principal
	until     time.Time
}

// ask sends a client's credentials to the authentication service in a POST request. It does not follow redirects,
// because that could send the password to another server.
func (s *service) ask(ctx context.Context, body []byte) (r response, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	post, err := http.NewRequestWithContext(ctx, http.MethodPost, s.URL, bytes.NewReader(body))
	if err != nil {
		return r, err
	}
	post.Header.Set("Content-Type", "application/json")
	// The service may close an idle connection just as this request reuses it. net/http retries a POST in that case
	// only if the request has an Idempotency-Key header. A nil value enables the retry without sending the header.
	post.Header["Idempotency-Key"] = nil
	if s.Token != "" {
		post.Header.Set("Authorization", "Bearer "+string(s.Token))
	}
	reply, err := s.transport.RoundTrip(post)
	if err != nil {
		return r, err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(io.LimitReader(reply.Body, maxResponseBytes+1))
	switch {
	case err != nil, reply.StatusCode == http.StatusUnauthorized, reply.StatusCode == http.StatusForbidden:
		return r, err
	case reply.StatusCode != http.StatusOK:
		return r, fmt.Errorf("the service responded with status %d", reply.StatusCode)
	case len(text) > maxResponseBytes:
		return r, errors.New("the response is larger than 1 MiB; list only the groups that the broker's rules use")
	case json.Unmarshal(text, &r) != nil:
		return r, errors.New(`invalid response: expected a JSON object such as {"allow": true}`)
	case r.ExpiresAt < 0 || r.ExpiresAt > math.MaxUint32:
		return r, errors.New("invalid response: expires_at must be a Unix time in seconds")
	}
	return r, nil
}

func (s *service) digest(body []byte) string {
	mac := hmac.New(sha256.New, s.key)
	mac.Write(body)
	return string(mac.Sum(nil))
}

func (s *service) lookup(body []byte) (core.Principal, bool) {
	key := s.digest(body)
	s.mu.Lock()
	defer s.mu.Unlock()
	entry := s.cache[key]
	return entry.principal, time.Now().Before(entry.until)
}

func (s *service) store(body []byte, p core.Principal) {
	if s.CacheTTL == 0 {
		return
	}
	key := s.digest(body)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.evictLocked(key)
	s.cachedBytes += groupBytes(p)
	for len(s.cache) == maxCached || s.cachedBytes > maxCachedBytes {
		// Prefer one of the user's own entries. A user with many client IDs could otherwise empty the cache for everyone.
		victim := ""
		sampled := 0
		for other, entry := range s.cache {
			victim = other
			sampled++
			if entry.principal.Name == p.Name || sampled == 256 {
				break
			}
		}
		s.evictLocked(victim)
	}
	s.cache[key] = cached{p, time.Now().Add(s.CacheTTL)}
}

func (s *service) evictLocked(key string) {
	s.cachedBytes -= groupBytes(s.cache[key].principal)
	delete(s.cache, key)
}

// groupBytes estimates the memory of p's groups. For any one response, it is less than maxCachedBytes.
func groupBytes(p core.Principal) (n int) {
	const stringBytes = 16
	for _, group := range p.Groups {
		n += stringBytes + len(group)
	}
	return n
}
