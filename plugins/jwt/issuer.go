package jwt

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/time/rate"

	"github.com/leasemq/broker/internal/jwks"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/plugins"
)

const (
	refreshAge = 5 * time.Minute // a login reloads keys that are older than this
	maxKeyAge  = 24 * time.Hour  // if reloads keep failing, cached keys are trusted up to this age
	// loadInterval and loadBurst limit how often the keys are reloaded. Without a limit, an attacker could force a
	// reload with every forged token.
	loadInterval   = 5 * time.Second
	loadBurst      = 3
	fetchTimeout   = 3 * time.Second
	maxKeySetBytes = 1 << 20
)

// An issuer holds the settings and the cached keys of a token issuer. The keys are refreshed during logins rather than
// on a timer, so an idle broker sends no requests to the issuer.
type issuer struct {
	Config
	now     func() time.Time
	parser  *jwt.Parser
	log     *slog.Logger
	filter  *jwks.Filter
	keys    atomic.Pointer[keySet]
	failing atomic.Bool // the latest attempt to load the keys failed
	loads   *rate.Limiter
	loading chan struct{} // a lock that is held while the keys are being loaded
}

func newIssuer(c Config, now func() time.Time, log *slog.Logger) *issuer {
	i := &issuer{
		Config:  c,
		now:     now,
		log:     log,
		filter:  newFilter(log),
		loads:   rate.NewLimiter(rate.Every(loadInterval), loadBurst),
		loading: make(chan struct{}, 1),
		parser: jwt.NewParser(jwt.WithValidMethods(jwks.Algorithms), jwt.WithIssuer(c.Issuer),
			jwt.WithExpirationRequired(), jwt.WithLeeway(clockSkew), jwt.WithTimeFunc(now)),
	}
	i.keys.Store(new(keySet))
	return i
}

func newFilter(log *slog.Logger) *jwks.Filter {
	return &jwks.Filter{Log: log, Parse: func(key json.RawMessage) error {
		_, err := keyfunc.NewJWKJSON(key)
		return err
	}}
}

// key returns the public key that verifies the token. It first reloads the cached key set if the set is old or lacks
// that key.
func (i *issuer) key(ctx context.Context, token *jwt.Token) (any, error) {
	set := i.keys.Load()
	age := time.Since(set.loaded)
	key := set.signer(token)
	id, _ := token.Header["kid"].(string)
	missing := func() bool { return key == nil && (id == "" || !slices.Contains(set.ids, id)) }
	// Reload the keys if the token's key is missing or the cached keys are too old to trust. If the keys are merely due
	// for a refresh, reload them only if no other login is already doing so. This login can then use the cached keys
	// without waiting.
	shouldRefresh := age > refreshAge && len(i.loading) == 0
	if missing() || age > maxKeyAge || shouldRefresh {
		select {
		case i.loading <- struct{}{}:
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", plugins.ErrUnavailable, ctx.Err())
		}
		if i.keys.Load() == set && i.loads.Allow() {
			_ = i.loadLocked() // a failure is logged, and the cached keys remain
		}
		set = i.keys.Load()
		<-i.loading
		key = set.signer(token)
	}
	// Report the issuer as unavailable, instead of rejecting the token, in two cases. In the first, the cached keys are
	// too old to trust. In the second, the token's key is unknown and the last reload failed, so the key may be a valid
	// one that the issuer has just introduced.
	mayBeNewKey := missing() && i.failing.Load()
	if time.Since(set.loaded) > maxKeyAge || mayBeNewKey {
		return nil, fmt.Errorf("%w: the signing keys could not be loaded", plugins.ErrUnavailable)
	}
	if key == nil {
		return nil, errors.New("no signing key matches the token")
	}
	return key, nil
}

func (i *issuer) loadLocked() error {
	set, err := loadKeys(&i.Config, i.filter, i.now)
	i.failing.Store(set == nil)
	if set != nil {
		i.keys.Store(set)
	}
	if err != nil {
		i.log.Warn("loading token signing keys failed", "error", err)
	}
	return err
}

// A keySet is an immutable JSON Web Key Set (RFC 7517).
type keySet struct {
	lookup       jwt.Keyfunc
	ids          []string
	fingerprints map[fingerprint]bool
	loaded       time.Time
}

// signer returns the key that verifies the token's signature, or nil if the set has none. If the token has no key ID,
// every key is tried.
func (s *keySet) signer(token *jwt.Token) jwt.VerificationKey {
	if s.lookup == nil {
		return nil // no keys have been loaded yet
	}
	found, err := s.lookup(token)
	if err != nil {
		return nil
	}
	candidates, ok := found.(jwt.VerificationKeySet)
	if !ok {
		candidates.Keys = []jwt.VerificationKey{found}
	}
	signed := token.Raw[:strings.LastIndexByte(token.Raw, '.')]
	for _, key := range candidates.Keys {
		if token.Method.Verify(signed, token.Signature, key) == nil {
			return key
		}
	}
	return nil
}

// A fingerprint is a hash that identifies a public key. The key's ID ("kid") cannot serve that purpose, because IDs are
// optional and can be reused.
type fingerprint [sha256.Size]byte

func fingerprintOf(key jwt.VerificationKey) fingerprint {
	der, _ := x509.MarshalPKIXPublicKey(key) // fails only for key types that no accepted algorithm uses
	return sha256.Sum256(der)
}

// loadKeys reads the key set. For a file without a usable key, it returns both an error and the empty set, which must take
// effect: removing the last key revokes it.
func loadKeys(c *Config, filter *jwks.Filter, now func() time.Time) (set *keySet, err error) {
	setting := "jwt.jwks_url"
	source := c.JWKSURL
	read := func(url string) ([]byte, error) { return fetch(url, now) }
	if c.JWKSFile != "" {
		setting = "jwt.jwks_file"
		source = c.JWKSFile
		read = func(path string) ([]byte, error) { return textfile.ReadUTF8(path, textfile.MaxBytes) }
	}
	text, err := read(source)
	var usable jwks.Set
	if err == nil {
		usable, err = filter.Apply(text)
	}
	if err == nil {
		set, err = parseKeys(usable)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", setting, err)
	}
	if len(usable.IDs) == 0 && c.JWKSFile != "" {
		return set, errors.Join(fmt.Errorf("%s: %s has no usable signing key", setting, source), errors.Join(usable.Skipped...))
	}
	return set, nil
}

func parseKeys(usable jwks.Set) (*keySet, error) {
	keys, err := keyfunc.NewJWKSetJSON(usable.JSON)
	if err != nil {
		return nil, err
	}
	public, err := keys.VerificationKeySet(context.Background())
	if err != nil {
		return nil, err
	}
	set := &keySet{lookup: keys.Keyfunc, ids: usable.IDs, fingerprints: make(map[fingerprint]bool), loaded: time.Now()}
	for _, key := range public.Keys {
		set.fingerprints[fingerprintOf(key)] = true
	}
	return set, nil
}

func fetch(url string, now func() time.Time) ([]byte, error) {
	client := http.Client{
		Timeout: fetchTimeout,
		Transport: &http.Transport{
			Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSHandshakeTimeout: fetchTimeout,
			TLSClientConfig: &tls.Config{Time: now}, ForceAttemptHTTP2: true,
		},
		// Do not follow redirects. One could lead from HTTPS to plain HTTP, where an attacker could replace the keys.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	response, err := client.Get(url)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the server responded with status %d", response.StatusCode)
	}
	return io.ReadAll(io.LimitReader(response.Body, maxKeySetBytes))
}
