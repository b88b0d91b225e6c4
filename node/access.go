package node

import (
	"crypto/rand"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/internal/cowmap"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

// accessState puts the definitions into effect, whether they come from a file, the API or another node. The work for a change
// does not depend on the number of users. Only a change that may concern connected clients visits connections.
type accessState struct {
	node     *Node
	acl      atomic.Pointer[access.Policy] // nil if everything is allowed
	disabled atomic.Pointer[cowmap.Map[definitions.Disabled]]
	quotas   userQuotas
	keys     keyOwners
	enforced sync.Map // the set of kinds for which enforces is true

	secured       atomic.Bool // see secure
	withoutLogins sync.Map    // the *frontends.Listener of each name that guardWithoutLogins guards
	localToken    localToken

	mu          sync.Mutex               // held during a change
	admin       configs.Admin            // the node's own settings
	credentials map[definitions.Key]bool // the users and access keys that are in effect
	reused      int                      // the number of reused names at the last change
}

// recheck collects what a change has made out of date.
type recheck struct {
	stored    bool // the decisions that bindings and forwarding rules have cached
	consumers bool // those, and the permissions of connected consumers
	stopped   bool // the list of subscriptions and rules whose users lack access
}

// switchedKinds lists the kinds whose first entry turns on a check. Nothing turns it off while the node runs.
var switchedKinds = []definitions.Kind{
	definitions.KindUser, definitions.KindAccessKey, definitions.KindPermission, definitions.KindRole,
}

// enforces reports whether the node checks passwords, signatures, permissions or admin roles, depending on the kind.
func (a *accessState) enforces(kind definitions.Kind) bool {
	_, ok := a.enforced.Load(kind)
	return ok
}

// Disabled implements core.Users.
func (a *accessState) Disabled(user string) bool {
	if a.node.definitions.Reused(user) {
		return true // until the former user is retired
	}
	names := a.disabled.Load()
	return names != nil && names.Get(user) != nil
}

// ACL implements core.Users.
func (a *accessState) ACL() *access.Policy { return a.acl.Load() }

// Quotas implements core.Users.
func (a *accessState) Quotas() *quota.Policy { return a.quotas.policy.Load() }

// Listed implements core.Users.
func (a *accessState) Listed(name string) bool {
	return a.node.plugins.HasUser(name) || a.keys.count(name) > 0
}

// Removed implements core.Users. A node that lists no users treats none as removed.
func (a *accessState) Removed(name string) bool { return !a.Listed(name) && a.listsUsers() }

// listsUsers reports whether the node checks passwords or access keys.
func (a *accessState) listsUsers() bool {
	return a.node.plugins.ListsUsers() || a.enforces(definitions.KindAccessKey)
}

// apply puts changed entries into effect, and returns once the connections that they revoke are closed.
func (a *accessState) apply(changed []definitions.Entry) {
	byKind := map[definitions.Kind][]definitions.Entry{}
	for _, kind := range switchedKinds {
		if !a.enforces(kind) && a.node.definitions.Enforced(kind) {
			byKind[kind] = []definitions.Entry{}
		}
	}
	for _, e := range changed {
		if !e.Removed() || a.enforces(e.Kind) || !slices.Contains(switchedKinds, e.Kind) {
			byKind[e.Kind] = append(byKind[e.Kind], e)
		}
	}
	a.applyKinds(byKind)
	a.localToken.update(a.node)
}

// applyKinds applies and enforces each kind whose list is not nil.
func (a *accessState) applyKinds(byKind map[definitions.Kind][]definitions.Entry) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := a.node
	var due recheck
	// Old secrets are revoked first, so that they gain no permissions. New users and secrets are added last, so
	// that none is logged in with the old permissions, or without its deny rules and quotas.
	rightsChange := byKind[definitions.KindPermission] != nil || byKind[definitions.KindRole] != nil
	if byKind[definitions.KindUser] != nil || byKind[definitions.KindAccessKey] != nil {
		a.secure()
	}
	a.keys.begin(byKind[definitions.KindAccessKey])
	a.setDisabled(byKind[definitions.KindDisabled], &due)
	for _, kind := range credentialKinds {
		a.revokeCredentials(kind, byKind[kind], rightsChange, &due)
	}
	a.setPermissions(byKind[definitions.KindPermission], &due)
	a.quotas.apply(byKind[definitions.KindQuota], a.acl.Load() != nil)
	a.setRoles(byKind[definitions.KindRole])
	reused := n.definitions.CountReused()
	due.stored = due.stored || byKind[definitions.KindRole] != nil || reused != a.reused
	a.reused = reused
	for _, kind := range credentialKinds {
		a.putCredentials(kind, byKind[kind], &due)
	}
	a.keys.finish(byKind[definitions.KindAccessKey])
	n.admin.SetAccess(a.admin) // ends revoked console sessions and admin requests, whose numbers are bounded
	if t := n.term.Load(); t != nil && due.consumers {
		t.engine.Reauthorize()
	} else if t != nil && due.stored {
		t.engine.ReauthorizeStored()
	}
	if t := n.term.Load(); t != nil && due.stopped {
		t.engine.LogStopped()
	}
	if byKind[definitions.KindPolicy] != nil || byKind[definitions.KindPolicyOrder] != nil {
		if err := n.policies.set(n.definitions.Policies(), n.plugins); err != nil {
			n.log.Error("some policy settings have no effect", "error", err)
		}
	}
}

func (a *accessState) setDisabled(entries []definitions.Entry, due *recheck) {
	if len(entries) == 0 {
		return
	}
	changes := map[string]*definitions.Disabled{}
	for _, e := range entries {
		changes[e.Name] = valueOf[definitions.Disabled](e)
	}
	updateMap(&a.disabled, changes)
	a.closeRevoked(entries)
	due.stored = true
	due.stopped = true
}

// revokeCredentials applies the removals, replaces the secrets of existing users, and closes the affected connections.
// With suspend, the new secrets do not work until putCredentials is called.
func (a *accessState) revokeCredentials(
	kind definitions.Kind, entries []definitions.Entry, suspend bool, due *recheck,
) {
	// The first credentials revoke the clients that were admitted without any. Without an ACL, those have no access to gain.
	first := suspend && entries != nil && !a.enforces(kind) && a.acl.Load() != nil
	secrets := map[string]plugins.Credential{}
	for _, e := range entries {
		switch {
		case e.Removed():
			secrets[e.Name] = plugins.Credential{}
		case first, a.credentials[e.Key] && suspend:
			secrets[e.Name] = plugins.Credential{Secret: a.unusableSecret(e)}
		case a.credentials[e.Key]:
			secrets[e.Name] = credentialOf(e)
		}
		due.consumers = due.consumers || e.Removed()
		due.stopped = due.stopped || e.Removed()
	}
	if first {
		a.node.plugins.SetCredentials(kind, secrets)
		a.node.conns.closeRevoked(nil)
	} else if len(secrets) > 0 {
		a.node.plugins.SetCredentials(kind, secrets)
		a.closeRevoked(entries)
	}
}

// unusableSecret returns a random replacement for an entry's secret. Removing the user instead would make its stored
// subscriptions miss messages.
func (a *accessState) unusableSecret(e definitions.Entry) string {
	if e.Kind == definitions.KindAccessKey {
		return rand.Text()
	}
	_, hash, err := a.node.plugins.HashPassword("") // a generated password needs no slow hash
	if err != nil {
		return credentialOf(e).Secret // the plugin cannot generate passwords
	}
	return hash
}

func (a *accessState) putCredentials(kind definitions.Kind, entries []definitions.Entry, due *recheck) {
	if entries == nil {
		return
	}
	if a.credentials == nil {
		a.credentials = map[definitions.Key]bool{}
	}
	secrets := make(map[string]plugins.Credential, len(entries))
	for _, e := range entries {
		secrets[e.Name] = credentialOf(e)
		if e.Removed() {
			delete(a.credentials, e.Key)
		} else {
			a.credentials[e.Key] = true
		}
	}
	a.node.plugins.SetCredentials(kind, secrets)
	due.stored = true
	if _, already := a.enforced.Swap(kind, true); already {
		a.closeRevoked(entries)
		return
	}
	a.node.conns.closeRevoked(nil) // the clients that were admitted without credentials
	due.consumers = true
	due.stopped = true // their webhooks
}

// closeRevoked checks the connections of the users that the entries name, or to whom their keys have belonged.
func (a *accessState) closeRevoked(entries []definitions.Entry) {
	users := map[string]bool{}
	for _, e := range entries {
		user := e.Name
		if e.Kind == definitions.KindAccessKey {
			user = a.keys.userOf(e.Name)
		}
		if a.node.conns.hasUser(user) {
			users[user] = true
		}
	}
	if len(users) > 0 {
		a.node.conns.closeRevoked(users)
	}
}

func (a *accessState) setPermissions(entries []definitions.Entry, due *recheck) {
	if entries == nil {
		return
	}
	acl, effect, err := a.acl.Load().With(sectionsOf(entries))
	if err != nil {
		a.node.log.Error("invalid permissions deny all access to their users", "error", err)
	}
	a.acl.Store(acl)
	a.node.logHints(definitionHints(entries))
	a.enforced.Store(definitions.KindPermission, true)
	due.stored = true
	due.stopped = due.stopped || effect.Broad
	due.consumers = due.consumers || effect.Broad || slices.ContainsFunc(effect.Gained, a.node.conns.hasUser)
}

func (a *accessState) setRoles(entries []definitions.Entry) {
	if entries == nil {
		return
	}
	roles := make(map[string]string, len(entries))
	for _, e := range entries {
		roles[e.Name] = definitions.Decode[definitions.Role](e).Role
	}
	a.node.admin.SetRoles(roles)
	_, already := a.enforced.Swap(definitions.KindRole, true)
	if !already && a.node.config.Clustered() && !a.admin.AuthRequired() {
		a.node.log.Warn(noAdminToken) // adminWarnings cannot tell from the settings that this node is secured
	}
}

// setAdmin applies the node's own admin settings, such as its tokens. Roles come only from the definitions.
func (a *accessState) setAdmin(c configs.Admin) {
	defer a.localToken.update(a.node)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.admin = c
	a.node.admin.SetAccess(a.admin)
	if c.AuthRequired() {
		a.node.definitions.SetExternal(definitions.KindRole)
	}
	if len(c.Tokens) > 0 || c.OIDC.Enabled() {
		a.setRoles([]definitions.Entry{})
	}
}

// adminSettings returns what setAdmin has applied.
func (a *accessState) adminSettings() configs.Admin {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.admin
}

// Authenticates reports whether any client can log in as a user.
func (a *accessState) Authenticates() bool {
	return a.enforces(definitions.KindUser) || a.enforces(definitions.KindAccessKey) ||
		identifiesUsers(a.node.config, a.node.plugins)
}

// valueOf returns an entry's value, or nil if it was removed.
func valueOf[T any](e definitions.Entry) *T {
	if e.Removed() {
		return nil
	}
	return new(definitions.Decode[T](e))
}

// credentialOf returns the hash of a user, or an access key. The secret is empty if the entry was removed.
func credentialOf(e definitions.Entry) plugins.Credential {
	if e.Kind == definitions.KindUser {
		return plugins.Credential{Secret: definitions.Decode[definitions.User](e).Hash}
	}
	key := definitions.Decode[definitions.AccessKey](e)
	return plugins.Credential{Secret: key.Secret, User: key.User}
}

// sectionOf returns a permission as a part of the ACL, or nil if it was removed.
func sectionOf(e definitions.Entry) *access.Section {
	if p := valueOf[definitions.Permission](e); p != nil {
		return &access.Section{Rules: p.Rules, Members: p.Members}
	}
	return nil
}

func sectionsOf(permissions []definitions.Entry) map[string]*access.Section {
	sections := make(map[string]*access.Section, len(permissions))
	for _, e := range permissions {
		sections[e.Name] = sectionOf(e)
	}
	return sections
}

// updateMap changes a map that has only one writer. A nil pointer stands for an empty map.
func updateMap[V any](p *atomic.Pointer[cowmap.Map[V]], changes map[string]*V) {
	var m cowmap.Map[V]
	if old := p.Load(); old != nil {
		m = *old
	}
	p.Store(new(m.With(changes)))
}
