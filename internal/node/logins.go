package node

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

var errDisabled = fmt.Errorf("%w: the user is disabled", plugins.ErrUnauthenticated)

// loginChain asks the authenticators that are in use, and refuses a disabled user whichever of them accepts the login.
type loginChain struct {
	current  atomic.Pointer[plugins.Chain]
	disabled func(user string) bool
	prepare  func(context.Context) error // see Node.prepareAdminLogin; may be nil
}

// required reports whether any authenticator is in use.
func (l *loginChain) required() bool { return len(*l.current.Load()) > 0 }

func (l *loginChain) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.Protocol == "admin" && l.prepare != nil && l.prepare(ctx) != nil {
		return core.Principal{}, plugins.ErrUnavailable
	}
	chain := *l.current.Load()
	p, err := chain.Authenticate(ctx, c)
	switch {
	case err != nil:
		return p, err
	case l.disabled(p.Name):
		return core.Principal{}, errDisabled
	case len(chain) > 0 || p.Name != "":
	case c.Protocol == "admin": // an empty chain ignores passwords
		return core.Principal{}, plugins.ErrUnauthenticated
	case !c.AllowAnonymous:
		p.Valid = func() bool { return !l.required() }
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
func (s *pluginSet) updateLogins() {
	var chain plugins.Chain
	for p, a := range implementing[plugins.Authenticator](s.enabled) {
		if !p.dormant.Load() {
			chain = append(chain, guardedAuthenticator{p, a})
		}
	}
	s.logins.current.Store(&chain)
}

// awaitCredentials turns off the checks that the plugins' own settings have turned on, until setCredentials is called. In
// a cluster, only the replicated definitions decide.
func (s *pluginSet) awaitCredentials() {
	for p := range implementing[plugins.CredentialStore](s.enabled) {
		_, isFrontend := p.impl.(plugins.Frontend)
		p.dormant.Store(!isFrontend)
		for i := range p.listeners {
			p.listeners[i].OwnAuth = false
		}
	}
	s.updateLogins()
}

// listsUsers reports whether a plugins.UserDirectory is in use.
func (s *pluginSet) listsUsers() bool {
	return slices.ContainsFunc(s.enabled, func(p *plugin) bool {
		_, lists := p.impl.(plugins.UserDirectory)
		return lists && !p.dormant.Load()
	})
}

// credentialStore returns the plugin that verifies credentials of a kind, or nil.
func (s *pluginSet) credentialStore(kind definitions.Kind) (*plugin, plugins.CredentialStore) {
	for p, store := range implementing[plugins.CredentialStore](s.all) {
		if p.credentials == kind {
			return p, store
		}
	}
	return nil, nil
}

// kindIn returns the kind of definitions that a file holds, or "".
func (s *pluginSet) kindIn(f configs.File) definitions.Kind {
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

// setCredentials passes changed secrets to their plugin, and puts the plugin to use.
func (s *pluginSet) setCredentials(kind definitions.Kind, secrets map[string]plugins.Credential) {
	p, store := s.credentialStore(kind)
	if p == nil {
		return
	}
	_ = p.do("SetCredentials", func() { store.SetCredentials(secrets) }) // do logs a panic
	if p.dormant.Swap(false) {
		s.updateLogins()
	}
}

// passwordHasher is implemented by the plugins.CredentialStore for users.
type passwordHasher interface {
	HashPassword(password string) (_, hash string, err error)
}

// hashPassword returns the password and the hash to store for it. If the password is empty, it generates one.
func (s *pluginSet) hashPassword(password string) (_, hash string, err error) {
	for _, hasher := range implementing[passwordHasher](s.all) {
		if password, hash, err = hasher.HashPassword(password); err != nil {
			return "", "", fmt.Errorf("%w: %w", definitions.ErrInvalid, err)
		}
		return password, hash, nil
	}
	return "", "", fmt.Errorf("%w: no plugin in this build checks passwords", definitions.ErrInvalid)
}
