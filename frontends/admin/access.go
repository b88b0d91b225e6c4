package admin

import (
	"context"
	"crypto/sha256"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
)

// digest is the SHA-256 hash of a secret. Secrets are looked up by their hash, so that the duration of a lookup reveals
// nothing about the secret.
type digest = [sha256.Size]byte

// grants holds the roles and static tokens from the admin settings. A grants value is never modified. Reloading the
// configuration replaces it with a new one.
type grants struct {
	required      bool // whether clients must authenticate
	users, groups map[string]role
	tokens        map[digest]string // maps the hash of each static token to the token's name
}

// accessControl decides which role a user has, and cancels requests when their user loses access.
type accessControl struct {
	grants  atomic.Pointer[grants]
	inGroup func(user, group string) bool // see Options.InGroup

	mu      sync.Mutex
	watched map[*caller]func() // for each running request, a function that cancels it if its user has lost access
}

// SetAccess applies the roles and tokens in c. For users who have lost access, it also ends their console sessions and
// cancels their waiting requests, such as long polls. On a configuration reload, call SetAccess after reloading the
// authenticator plugins, so that it sees which credentials were revoked.
//
// Once authentication is on, SetAccess never turns it off. Otherwise, removing the last role from the configuration
// would open the API to everyone.
func (s *Server) SetAccess(c configs.Admin) {
	s.access.set(c)
	s.logins.removeIf(func(l *login) bool { return s.access.roleOf(l.principal) == roleNone })
}

func (a *accessControl) set(c configs.Admin) {
	g := &grants{users: map[string]role{}, groups: map[string]role{}, tokens: map[digest]string{}}
	for r, names := range [][]string{roleMonitor: c.Roles.Monitor, roleOperator: c.Roles.Operator, roleAdmin: c.Roles.Admin} {
		for _, name := range names {
			if group, ok := strings.CutPrefix(name, "group:"); ok {
				g.groups[group] = role(r)
			} else {
				g.users[name] = role(r)
			}
		}
	}
	for _, t := range c.Tokens {
		if t.Secret != "" {
			g.tokens[sha256.Sum256([]byte(t.Secret))] = t.Name
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	before := a.grants.Load()
	g.required = c.AuthRequired() || before != nil && before.required
	a.grants.Store(g)
	for _, check := range a.watched {
		check()
	}
}

func (a *accessControl) required() bool { return a.grants.Load().required }

// token looks up a static token, which is an API token defined in the configuration. It returns the identity that
// belongs to the given secret, or false if no token has that secret.
func (a *accessControl) token(secret string) (core.Principal, bool) {
	key := sha256.Sum256([]byte(secret))
	name, ok := a.grants.Load().tokens[key]
	return core.Principal{Name: name, Valid: func() bool { return a.grants.Load().tokens[key] == name }}, ok
}

// roleOf returns the user's highest role. It returns roleNone if the user's credentials have expired or been revoked.
func (a *accessControl) roleOf(p core.Principal) role {
	if p.Name == "" || p.Valid != nil && !p.Valid() || p.Expires != 0 && time.Now().UnixMilli() >= p.Expires {
		return roleNone
	}
	g := a.grants.Load()
	highest := max(roleNone, g.users[p.Name])
	for group, r := range g.groups {
		if slices.Contains(p.Groups, group) || a.inGroup != nil && a.inGroup(p.Name, group) {
			highest = max(highest, r)
		}
	}
	return highest
}

// callerRole returns the caller's role under the current access settings, which may have changed since the request
// began.
func (a *accessControl) callerRole(c *caller) role {
	switch {
	case c.open && !a.required():
		return roleAdmin
	case c.peer:
		return roleMonitor
	}
	return a.roleOf(c.principal)
}

// watch returns a context for a running request. If the caller loses the role that the request needs, the context is
// canceled with errRevoked. Call the returned function when the request is done.
func (a *accessControl) watch(ctx context.Context, c *caller, needed role) (_ context.Context, stop func()) {
	stopTimer := func() {}
	if expires := c.principal.Expires; expires != 0 {
		ctx, stopTimer = context.WithDeadlineCause(ctx, time.UnixMilli(expires), errRevoked)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	check := func() {
		if a.callerRole(c) < needed {
			cancel(errRevoked)
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.watched[c] = check
	// Check once now. A reload between the request's authorization and its registration above would otherwise go
	// unnoticed.
	check()
	return ctx, func() {
		stopTimer()
		cancel(nil)
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.watched, c)
	}
}
