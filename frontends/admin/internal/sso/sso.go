// Package sso is the OpenID Connect client of the web console. It uses the authorization code flow with PKCE.
//
// The broker stores nothing about a login in progress, so anonymous requests cannot fill its memory or displace other
// logins. Instead, the browser keeps an [Attempt] in a cookie.
package sso

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"golang.org/x/oauth2"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/claims"
	"github.com/leasemq/broker/internal/jwks"
	"github.com/leasemq/broker/plugins"
)

// Limits of the requests to the provider.
const (
	providerWait     = 10 * time.Second
	maxConcurrent    = 8
	maxResponseBytes = 1 << 20
	// discoveryLifetime is how long the provider's endpoints and signing keys are cached. An unknown key is fetched at once.
	discoveryLifetime = 5 * time.Minute
)

var (
	// ErrUnavailable means that the provider is unreachable, or that its discovery document is invalid.
	ErrUnavailable = errors.New("the single sign-on provider is unavailable")
	// ErrState means that a response does not belong to the browser's latest attempt.
	ErrState = errors.New("this login has expired or was started elsewhere (wrong state); try again")
)

// An Attempt is the secret of one login. The state, the nonce and the PKCE verifier are hashes of it, so someone who sees
// the URLs of a login cannot finish it.
type Attempt string

func (a Attempt) derive(purpose string) string {
	sum := sha256.Sum256([]byte(purpose + ":" + string(a)))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

func (a Attempt) matches(purpose, value string) bool {
	return a != "" && subtle.ConstantTimeCompare([]byte(a.derive(purpose)), []byte(value)) == 1
}

// Response is the provider's authorization response.
type Response struct {
	RedirectURL string // where the browser received it
	Code, State string
	Issuer      string // optional (RFC 9207)
}

// User is a person whom the provider has authenticated.
type User struct {
	Name   string
	Groups []string
}

// Client logs users in at one provider. It is safe for concurrent use.
type Client struct {
	config     configs.AdminOIDC
	now        func() time.Time
	log        *slog.Logger
	http       *http.Client
	keysHTTP   *http.Client // for the key set
	turns      *plugins.FairQueue
	discovered atomic.Pointer[discovery]
}

type discovery struct {
	*oidc.Provider
	verifier *oidc.IDTokenVerifier
	at       time.Time
}

// New returns a Client that checks expiry times against now. It does not contact the provider until the first login.
func New(config configs.AdminOIDC, now func() time.Time, log *slog.Logger) *Client {
	c := &Client{config: config, now: now, log: log, turns: plugins.NewFairQueue(maxConcurrent), http: &http.Client{
		Timeout: providerWait,
		Transport: boundedTransport{&http.Transport{
			Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSHandshakeTimeout: providerWait,
			TLSClientConfig: &tls.Config{Time: now}, ForceAttemptHTTP2: true,
		}},
		// A redirect could take the client secret to another host.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	filter := &jwks.Filter{Log: log, Parse: func(key json.RawMessage) error { return new(jose.JSONWebKey).UnmarshalJSON(key) }}
	c.keysHTTP = new(*c.http)
	c.keysHTTP.Transport = keySetTransport{c.http.Transport, filter}
	return c
}

// Start begins a login for the browser at remote. It returns the secret that the browser must keep, and the provider's
// URL that it must open.
func (c *Client) Start(
	ctx context.Context, remote net.Addr, redirectURL string,
) (a Attempt, loginURL string, err error) {
	a = Attempt(rand.Text())
	err = c.withProvider(ctx, remote, func(_ context.Context, p *discovery) error {
		loginURL = c.oauth(p, redirectURL).AuthCodeURL(a.derive("state"),
			oidc.Nonce(a.derive("nonce")), oauth2.S256ChallengeOption(a.derive("verifier")))
		return nil
	})
	return a, loginURL, err
}

// Finish redeems the response's code and returns the user. Its errors are meant for the operator: they can describe the
// provider and the network.
func (c *Client) Finish(ctx context.Context, remote net.Addr, a Attempt, r Response) (user User, err error) {
	switch {
	case !a.matches("state", r.State):
		return User{}, ErrState
	case r.Issuer != "" && r.Issuer != c.config.Issuer:
		return User{}, fmt.Errorf("the response is from another issuer, %.100q", r.Issuer)
	}
	err = c.withProvider(ctx, remote, func(ctx context.Context, p *discovery) error {
		token, err := c.oauth(p, r.RedirectURL).Exchange(ctx, r.Code, oauth2.VerifierOption(a.derive("verifier")))
		if err != nil {
			return exchangeError(err)
		}
		all, err := c.verify(ctx, p, a, token)
		if err != nil {
			return err
		}
		user, err = c.user(all)
		return err
	})
	return user, err
}

// exchangeError omits the body of the token endpoint's response, which may repeat the code or the client secret.
func exchangeError(err error) error {
	refused, ok := errors.AsType[*oauth2.RetrieveError](err)
	switch {
	case !ok:
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	case refused.Response.StatusCode >= http.StatusInternalServerError:
		return fmt.Errorf("%w: status %d", ErrUnavailable, refused.Response.StatusCode)
	}
	return fmt.Errorf("the provider refused the code: status %d, error %q",
		refused.Response.StatusCode, refused.ErrorCode)
}

// withProvider calls f when it is the turn of the remote address.
func (c *Client) withProvider(
	ctx context.Context, remote net.Addr, f func(context.Context, *discovery) error,
) error {
	ctx, cancel := context.WithTimeout(oidc.ClientContext(ctx, c.http), providerWait)
	defer cancel()
	release, err := c.turns.Acquire(ctx, plugins.Credentials{Remote: remote})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	defer release()
	p, err := c.discover(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return f(ctx, p)
}

func (c *Client) discover(ctx context.Context) (*discovery, error) {
	if d := c.discovered.Load(); d != nil && time.Since(d.at) < discoveryLifetime {
		return d, nil
	}
	p, err := oidc.NewProvider(ctx, c.config.Issuer)
	if err != nil {
		return nil, err
	}
	var endpoints oidc.ProviderConfig
	if err := p.Claims(&endpoints); err != nil {
		return nil, err
	}
	scheme, _, _ := strings.Cut(c.config.Issuer, "://")
	userInfoURL := cmp.Or(endpoints.UserInfoURL, c.config.Issuer)
	for _, address := range []string{endpoints.AuthURL, endpoints.TokenURL, endpoints.JWKSURL, userInfoURL} {
		if !strings.HasPrefix(address, "https://") && !strings.HasPrefix(address, scheme+"://") {
			return nil, fmt.Errorf("its endpoint %q is not an https URL", address)
		}
	}
	keysContext := oidc.ClientContext(context.Background(), c.keysHTTP)
	d := &discovery{p, p.VerifierContext(keysContext, &oidc.Config{ClientID: c.config.ClientID, Now: c.now}), time.Now()}
	c.discovered.Store(d)
	return d, nil
}

func (c *Client) oauth(p *discovery, redirectURL string) *oauth2.Config {
	o := &oauth2.Config{
		ClientID: c.config.ClientID, ClientSecret: string(c.config.ClientSecret),
		Endpoint: p.Endpoint(), RedirectURL: redirectURL, Scopes: c.config.Scopes,
	}
	if !slices.Contains(o.Scopes, oidc.ScopeOpenID) {
		o.Scopes = append([]string{oidc.ScopeOpenID}, o.Scopes...)
	}
	if o.ClientSecret == "" {
		o.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	}
	return o
}

// verify checks the ID token (OpenID Connect Core, section 3.1.3.7) and returns the user's claims.
func (c *Client) verify(
	ctx context.Context, p *discovery, a Attempt, token *oauth2.Token,
) (all map[string]any, _ error) {
	raw, _ := token.Extra("id_token").(string)
	id, err := p.verifier.Verify(ctx, raw)
	if err == nil {
		err = id.Claims(&all)
	}
	switch {
	case err != nil:
		return nil, err
	case !a.matches("nonce", id.Nonce):
		return nil, errors.New("the ID token has the wrong nonce")
	case all["azp"] != nil && all["azp"] != c.config.ClientID:
		return nil, errors.New("the ID token was issued to another client (azp)")
	case c.complete(all) || p.UserInfoEndpoint() == "":
		return all, nil
	}
	// Many providers return the claims of a scope only from the UserInfo endpoint (section 5.4).
	var more map[string]any
	info, err := p.UserInfo(ctx, oauth2.StaticTokenSource(token))
	if err == nil {
		err = info.Claims(&more)
	}
	switch {
	case err != nil:
		// Missing claims never raise a role, and the ID token may be enough for one.
		redacted := strings.ReplaceAll(err.Error(), token.AccessToken, "(token)")
		c.log.Warn("OpenID Connect UserInfo request failed", "error", fmt.Sprintf("%.200s", redacted))
		return all, nil
	case info.Subject == "" || info.Subject != id.Subject:
		return nil, errors.New("the UserInfo response describes another subject")
	}
	if email, ok := all["email"].(string); ok && email != info.Email {
		delete(more, "email_verified") // it describes another address
	}
	maps.Copy(more, all)
	return more, nil
}

// complete reports whether the claims identify the user and list the groups.
func (c *Client) complete(all map[string]any) bool {
	_, err := c.user(all)
	return err == nil && (c.config.GroupsClaim == "" || claims.Lookup(all, c.config.GroupsClaim) != nil)
}

func (c *Client) user(all map[string]any) (User, error) {
	name, err := claims.UserName(all, c.config.UserClaim)
	if err != nil {
		return User{}, fmt.Errorf("%w; check admin.oidc.user_claim and admin.oidc.scopes", err)
	}
	// Some providers send this flag as a string.
	if c.config.UserClaim == "email" && fmt.Sprint(all["email_verified"]) != "true" {
		return User{}, fmt.Errorf("the provider has not verified the address %q (email_verified); "+
			"with Entra ID, set admin.oidc.user_claim to oid", name)
	}
	return User{Name: name, Groups: claims.Names(claims.Lookup(all, c.config.GroupsClaim))}, nil
}

// keySetTransport removes the unusable keys from a key set, because package oidc refuses the whole set for one of them.
type keySetTransport struct {
	next   http.RoundTripper
	filter *jwks.Filter
}

func (t keySetTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(r)
	if err != nil || response.StatusCode != http.StatusOK {
		return response, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	set, err := t.filter.Apply(text)
	if err != nil {
		return nil, err
	}
	response.Body = io.NopCloser(bytes.NewReader(set.JSON))
	response.ContentLength = int64(len(set.JSON))
	return response, nil
}

// boundedTransport limits the size of responses, which package oidc reads into memory.
type boundedTransport struct{ next http.RoundTripper }

func (t boundedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(r)
	if err == nil {
		response.Body = http.MaxBytesReader(nil, response.Body, maxResponseBytes)
	}
	return response, err
}
