// Package jwt authenticates clients that send a signed JSON Web Token (RFC 7519) as their password.
package jwt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/claims"
	"github.com/leasemq/broker/plugins"
)

const (
	// clockSkew allows for an issuer whose clock is ahead of the broker's. A token is accepted this much earlier than
	// its "nbf" (not before) claim permits.
	clockSkew = 30 * time.Second

	defaultAudienceClaim = "aud"
)

// Config holds the plugin's settings.
type Config struct {
	JWKSURL       string `yaml:"jwks_url" reload:"true" doc:"URL of the JSON Web Key Set (JWKS) with the issuer's public keys. Setting it lets clients log in with a token as their password."`
	JWKSFile      string `yaml:"jwks_file" reload:"true" doc:"File containing the key set, as an alternative to jwks_url."`
	Issuer        string `yaml:"issuer" reload:"true" doc:"Required value of a token's iss claim."`
	Audience      string `yaml:"audience" reload:"true" doc:"Value that a token's audience claim must contain."`
	AudienceClaim string `yaml:"audience_claim" reload:"true" doc:"Claim that contains the audience. Use client_id for Amazon Cognito's access tokens."`
	UserClaim     string `yaml:"user_claim" reload:"true" doc:"Claim that contains the user name."`
	GroupsClaim   string `yaml:"groups_claim" reload:"true" doc:"Claim that lists the user's groups, for ACLs and admin roles. Use dots for a nested claim, as in realm_access.roles."`
}

func (c *Config) enabled() bool { return c.JWKSURL != "" || c.JWKSFile != "" }

func (c *Config) audienceClaim() string { return cmp.Or(c.AudienceClaim, defaultAudienceClaim) }

// Validate checks the settings without loading the keys.
func (c *Config) Validate() error {
	switch {
	case !c.enabled() && c.Issuer == "" && c.Audience == "":
		return nil
	case (c.JWKSURL == "") == (c.JWKSFile == ""):
		return errors.New("jwt.jwks_url: set exactly one of jwt.jwks_url and jwt.jwks_file")
	case c.Issuer == "":
		return errors.New("jwt.issuer: set it to the iss claim of your tokens")
	case c.Audience == "":
		return fmt.Errorf("jwt.audience: set it to the %s claim of the tokens that are meant for this broker",
			c.audienceClaim())
	case c.UserClaim == "":
		return errors.New("jwt.user_claim: set it to the name of a claim, such as sub")
	}
	return configs.CheckHTTPURL("jwt.jwks_url", c.JWKSURL)
}

// Plugin authenticates clients by their tokens.
type Plugin struct {
	config Config
	log    *slog.Logger
	now    func() time.Time
	issuer atomic.Pointer[issuer]
}

// New returns the plugin. It is disabled until a key set is configured.
func New() *Plugin {
	return &Plugin{config: Config{AudienceClaim: defaultAudienceClaim, UserClaim: "sub", GroupsClaim: "groups"}}
}

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "jwt" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return p.config.enabled() }

// Init loads the issuer's public keys. The broker starts even if jwks_url is unreachable.
func (p *Plugin) Init(host plugins.Host) error {
	p.log = host.Logger
	p.now = host.Now
	return p.Reload(&p.config)
}

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() error {
	if p.config.JWKSFile == "" {
		return nil
	}
	_, err := loadKeys(&p.config, newFilter(slog.New(slog.DiscardHandler)), time.Now)
	return err
}

// AccessSettings implements [plugins.AccessSource]. The result is compared between nodes. It omits the signing keys,
// because nodes fetch keys at different times and can hold different keys even with identical settings.
func (p *Plugin) AccessSettings() (key string, entries []string) {
	c := &p.issuer.Load().Config
	entries = []string{"iss:" + c.Issuer, "aud:" + c.Audience, "user:" + c.UserClaim, "groups:" + c.GroupsClaim}
	if c.audienceClaim() != defaultAudienceClaim { // nodes of release 0.1.0 have no such entry
		entries = append(entries, "audience_claim:"+c.AudienceClaim)
	}
	return "jwt", entries
}

// Reload applies the settings and loads the signing keys again. If the settings have changed, all existing logins
// become invalid. If they have not, a login becomes invalid only if the key that signed its token has been removed from
// the key set.
func (p *Plugin) Reload(config any) error {
	c := *config.(*Config)
	if !c.enabled() {
		return errors.New("jwt.jwks_url: disabling authentication requires a restart")
	}
	old := p.issuer.Load()
	next := old
	if old == nil || old.Config != c {
		next = newIssuer(c, p.now, p.log)
	}
	next.loading <- struct{}{}
	defer func() { <-next.loading }()
	// A failure to load the keys is an error in two cases:
	//   - The keys come from a file.
	//   - A reload has changed the settings. Failing keeps the previous settings in effect.
	//
	// Otherwise, a failure to fetch jwks_url is only logged.
	issuerChanged := old != nil && next != old
	mustLoad := c.JWKSFile != "" || issuerChanged
	if err := next.loadLocked(); err != nil && mustLoad {
		return err
	}
	p.issuer.Store(next)
	return nil
}

// Authenticate implements [plugins.Authenticator]. It returns [plugins.ErrSkip] if the password is not a token. The
// identity comes from the token alone; the user name that the client sent is ignored.
func (p *Plugin) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	from := p.issuer.Load()
	payload := jwt.MapClaims{}
	var signer fingerprint
	token, err := from.parser.ParseWithClaims(c.Password, payload, func(t *jwt.Token) (any, error) {
		key, err := from.key(ctx, t)
		signer = fingerprintOf(key)
		return key, err
	})
	switch {
	case errors.Is(err, jwt.ErrTokenMalformed):
		return core.Principal{}, plugins.ErrSkip
	case errors.Is(err, plugins.ErrUnavailable):
		return core.Principal{}, err
	case err != nil:
		return core.Principal{}, fmt.Errorf("%w: %w", plugins.ErrUnauthenticated, err)
	}
	// Check the expiry time again, this time strictly. The parser allows for clock skew, so it accepts a token that has
	// just expired. The expiry time is never nil here, because the parser rejects tokens that have none.
	expires, _ := payload.GetExpirationTime()
	name, err := claims.UserName(payload, from.UserClaim)
	audiences := claims.Names(claims.Lookup(payload, from.audienceClaim()))
	switch {
	case !slices.Contains(audiences, from.Audience):
		return core.Principal{}, fmt.Errorf("%w: %w: claim %q must contain %q; check jwt.audience and jwt.audience_claim",
			plugins.ErrUnauthenticated, jwt.ErrTokenInvalidAudience, from.audienceClaim(), from.Audience)
	case !expires.After(p.now()):
		return core.Principal{}, fmt.Errorf("%w: %w", plugins.ErrUnauthenticated, jwt.ErrTokenExpired)
	case token.Header["crit"] != nil:
		return core.Principal{}, fmt.Errorf("%w: the token requires an unsupported extension",
			plugins.ErrUnauthenticated)
	case err != nil:
		return core.Principal{}, fmt.Errorf("%w: %w", plugins.ErrUnauthenticated, err)
	}
	return core.Principal{
		Name:    name,
		FromJWT: true,
		Groups:  claims.Names(claims.Lookup(payload, from.GroupsClaim)),
		Expires: expires.UnixMilli(),
		Valid:   func() bool { return p.issuer.Load() == from && from.keys.Load().fingerprints[signer] },
	}, nil
}
