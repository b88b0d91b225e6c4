package pluginhost

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

var errDisabled = fmt.Errorf("%w: the user is disabled", plugins.ErrUnauthenticated)

// loginChain asks the authenticators that are in use, and refuses a disabled user whichever of them accepts the login.
type loginChain struct {
	current  atomic.Pointer[plugins.Chain]
	disabled func(user string) bool
	secured  func() bool                 // see Clients.Secured
	prepare  func(context.Context) error // see Clients.PrepareAdminLogin
}

// required reports whether any authenticator is in use.
func (l *loginChain) required() bool { return len(*l.current.Load()) > 0 }

// refusesAnonymous reports whether clients must log in, unless their listener allows anonymous ones.
func (l *loginChain) refusesAnonymous() bool {
	if l.secured != nil && l.secured() {
		return true
	}
	return l.required()
}

func (l *loginChain) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.Protocol == "admin" && l.prepare != nil && l.prepare(ctx) != nil {
		return core.Principal{}, plugins.ErrUnavailable
	}
	chain := *l.current.Load()
	if !c.AllowAnonymous && l.refusesAnonymous() {
		c.RequireLogin = true
	}
	p, err := chain.Authenticate(ctx, c)
	trusted := c.TrustName && c.User != "" && len(chain) == 0
	if trusted && err == nil {
		p.Name = c.User
		p.Valid = func() bool { return !l.refusesAnonymous() }
		if c.AllowAnonymous {
			p.Valid = func() bool { return !l.required() }
		}
	}
	switch {
	case err != nil:
		return p, err
	case l.disabled(p.Name):
		return core.Principal{}, errDisabled
	case len(chain) > 0 || p.Name != "":
	case c.Protocol == "admin": // an empty chain ignores passwords
		return core.Principal{}, plugins.ErrUnauthenticated
	case !c.AllowAnonymous:
		p.Valid = func() bool { return !l.refusesAnonymous() }
	}
	return p, nil
}

func (l *loginChain) RecognizesSecret(c plugins.Credentials) bool {
	return l.current.Load().RecognizesSecret(c)
}

// throttledLogins puts a loginChain behind a plugins.Guard once there are passwords to guess.
type throttledLogins struct {
	chain *loginChain
	guard plugins.Authenticator
}

func (t throttledLogins) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	if t.chain.required() {
		return t.guard.Authenticate(ctx, c)
	}
	return t.chain.Authenticate(ctx, c)
}

// updateLogins rebuilds the chain of authenticators.
func (s *Set) updateLogins() {
	var chain plugins.Chain
	for p, a := range Implementing[plugins.Authenticator](s.enabled) {
		if !p.dormant.Load() {
			chain = append(chain, guardedAuthenticator{p, a})
		}
	}
	s.logins.current.Store(&chain)
}

// AwaitCredentials turns off the checks that the plugins' own settings have turned on, until SetCredentials is called. In
// a cluster, only the replicated definitions decide.
func (s *Set) AwaitCredentials() {
	for p := range Implementing[plugins.CredentialStore](s.enabled) {
		_, isFrontend := p.impl.(plugins.Frontend)
		p.dormant.Store(!isFrontend)
		for i := range p.listeners {
			p.listeners[i].OwnAuth = false
		}
	}
	s.updateLogins()
}

// AuthRequired reports whether any authenticator is in use.
func (s *Set) AuthRequired() bool { return s.logins.required() }

// HasExternalLogins reports whether an authenticator accepts users that are not among the definitions.
func (s *Set) HasExternalLogins() bool {
	for p := range Implementing[plugins.Authenticator](s.enabled) {
		if p.credentials == "" && !p.dormant.Load() {
			return true
		}
	}
	return false
}

// ListsUsers reports whether a plugins.UserDirectory is in use.
func (s *Set) ListsUsers() bool {
	return slices.ContainsFunc(s.enabled, func(p *Plugin) bool {
		_, lists := p.impl.(plugins.UserDirectory)
		return lists && !p.dormant.Load()
	})
}

// HasUser reports whether an enabled plugins.UserDirectory has the user.
func (s *Set) HasUser(name string) bool {
	return slices.ContainsFunc(s.enabled, func(p *Plugin) bool {
		directory, lists := p.impl.(plugins.UserDirectory)
		return lists && directory.HasUser(name)
	})
}

// CredentialStore returns the plugin that verifies credentials of a kind, or nil.
func (s *Set) CredentialStore(kind definitions.Kind) (*Plugin, plugins.CredentialStore) {
	for p, store := range Implementing[plugins.CredentialStore](s.all) {
		if p.credentials == kind {
			return p, store
		}
	}
	return nil, nil
}

// KindIn returns the kind of definitions that a file holds, or "".
func (s *Set) KindIn(f configs.File) definitions.Kind {
	if f.Setting.Key == "acl_file" {
		return definitions.KindPermission
	}
	for _, p := range s.all {
		if p.name == f.Setting.Section {
			return p.credentials
		}
	}
	return ""
}

// SetCredentials passes changed secrets to their plugin, and puts the plugin to use.
func (s *Set) SetCredentials(kind definitions.Kind, secrets map[string]plugins.Credential) {
	p, store := s.CredentialStore(kind)
	if p == nil {
		return
	}
	_ = p.Do("SetCredentials", func() { store.SetCredentials(secrets) }) // Do logs a panic
	if p.dormant.Swap(false) {
		s.updateLogins()
	}
}

// passwordHasher is implemented by the plugins.CredentialStore for users.
type passwordHasher interface {
	HashPassword(password string) (_, hash string, err error)
}

// HashPassword returns the password and the hash to store for it. If the password is empty, it generates one.
func (s *Set) HashPassword(password string) (_, hash string, err error) {
	for _, hasher := range Implementing[passwordHasher](s.all) {
		if password, hash, err = hasher.HashPassword(password); err != nil {
			return "", "", fmt.Errorf("%w: %w", definitions.ErrInvalid, err)
		}
		return password, hash, nil
	}
	return "", "", fmt.Errorf("%w: no plugin in this build checks passwords", definitions.ErrInvalid)
}

// auditedAuthenticator records the failed logins of every protocol.
type auditedAuthenticator struct {
	inner plugins.Authenticator
	log   *audit.Log
}

func (a auditedAuthenticator) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	p, err := a.inner.Authenticate(ctx, c)
	if err != nil {
		a.log.Record(audit.Entry{
			Kind: audit.LoginFailed, Protocol: c.Protocol, User: c.User, Remote: c.Remote,
			Action: "login", Resource: c.ClientID, Reason: err.Error(),
		})
	}
	return p, err
}
