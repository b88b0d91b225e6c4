package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/internal/definitions"
)

// Limits on the search for the effects of a change. A revocation must not wait long for its own description.
const (
	previewEffectsWait = 10 * time.Second
	briefEffectsWait   = 250 * time.Millisecond
)

// effectsOfFiles describes the effects that the given files and admin settings would have on a standalone broker.
func (n *Node) effectsOfFiles(files definitions.Files, admin configs.Admin) []string {
	if n.config.Clustered() {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, previewEffectsWait)
	defer cancel()
	return n.planFiles(files, admin).effects(ctx)
}

func (n *Node) planFiles(files definitions.Files, admin configs.Admin) *accessPlan {
	plan := n.access.plan(n.definitions.PreviewSetFiles(files))
	plan.admin = admin
	plan.reloadsAdmin = true
	return plan
}

// logEffectsOfFiles warns about the files that a reload has read, before they apply.
func (n *Node) logEffectsOfFiles(admin configs.Admin) {
	if n.config.Clustered() {
		return
	}
	plan := n.planFiles(definitions.Files(n.files.defined), admin)
	ctx, cancel := context.WithTimeout(n.ctx, briefEffectsWait)
	defer cancel()
	for _, effect := range plan.effects(ctx) {
		n.log.Warn("edited files restrict access", "effect", effect)
	}
	for _, warning := range plan.keptKeyWarnings() {
		n.log.Warn("edited files remove only a password", "warning", warning)
	}
}

// accessPlan is the state of users and permissions that some changed entries would leave.
type accessPlan struct {
	current *accessState
	byKind  map[definitions.Kind][]definitions.Entry
	byKey   map[definitions.Key]definitions.Entry
	added   map[definitions.Kind]bool // the kinds with a new or replaced entry
	acl     *access.Policy            // nil if everything is allowed
	admin   configs.Admin

	reloadsAdmin bool // admin may differ from the settings in effect
}

func (a *accessState) plan(changes []definitions.Entry) *accessPlan {
	p := &accessPlan{
		current: a,
		byKind:  map[definitions.Kind][]definitions.Entry{},
		byKey:   map[definitions.Key]definitions.Entry{},
		added:   map[definitions.Kind]bool{},
		acl:     a.acl.Load(),
		admin:   a.adminSettings(),
	}
	for _, e := range changes {
		p.byKind[e.Kind] = append(p.byKind[e.Kind], e)
		p.byKey[e.Key] = e
		p.added[e.Kind] = p.added[e.Kind] || !e.Removed()
	}
	editsACL := p.acl != nil && len(p.byKind[definitions.KindPermission]) > 0
	if editsACL || p.added[definitions.KindPermission] {
		p.acl, _, _ = p.acl.With(sectionsOf(p.byKind[definitions.KindPermission])) // checkEntry reports any error
	}
	return p
}

func (p *accessPlan) get(kind definitions.Kind, name string) definitions.Entry {
	e, changed := p.byKey[definitions.Key{Kind: kind, Name: name}]
	if !changed {
		e, _ = p.current.node.definitions.Get(kind, name)
	}
	return e
}

func (p *accessPlan) has(kind definitions.Kind, name string) bool {
	return !p.get(kind, name).Removed()
}

// effects says what the changes would turn on, lock out or stop. Only a change that takes access away examines the stored
// subscriptions, rules and delayed topic messages, until ctx ends.
func (p *accessPlan) effects(ctx context.Context) []string {
	effects := slices.Concat(p.switchedOn(), p.securingEffects(ctx), p.lockout())
	shared, restricts := p.restrictedSections()
	if len(shared) > 0 {
		effects = append(effects, "the change takes permissions from clients that rely on "+strings.Join(shared, ", "))
	}
	change, revokes := p.userChanges()
	t := p.current.node.term.Load()
	if takesAccess := restricts || revokes; !takesAccess || t == nil {
		return effects
	}
	stopped, err := t.engine.FindStopped(ctx, change)
	return append(effects, stoppedEffects(stopped, err == nil)...)
}

// removalEffects is like accessPlan.effects for changes that remove a user with a password. With the same scan, it finds
// out whether the name must be disabled too.
func (a *accessState) removalEffects(
	ctx context.Context, user string, changes []definitions.Entry,
) (effects []string, disable bool) {
	var stopped inspect.Stopped
	err := core.ErrNotPrimary
	disable = true
	if t := a.node.term.Load(); t != nil {
		stopped, disable, err = t.engine.FindStoppedByRemoval(ctx, user)
	}
	if disable {
		op := definitions.Put(definitions.KindDisabled, user, definitions.Disabled{})
		changes = append(slices.Clip(changes), definitions.Entry{Key: op.Key, Value: op.Value})
	}
	effects = append(a.plan(changes).lockout(), stoppedEffects(stopped, err == nil)...)
	if disable && err != nil {
		effects = append(effects, "the name is also disabled, so that no unchecked subscription or rule keeps working")
	}
	return effects, disable
}

func stoppedEffects(stopped inspect.Stopped, complete bool) []string {
	effects := stopped.Lines("the change stops ")
	if !complete {
		effects = append(effects, "not all subscriptions, rules and delayed messages were checked in time, "+
			"so the change may stop some that are not listed; 'broker status' names stopped subscriptions and rules")
	}
	return effects
}

func (p *accessPlan) lockout() []string {
	if !p.locksOut() {
		return nil
	}
	return []string{"no administrator can log in afterward; to regain access, add a token to admin.tokens and send SIGHUP"}
}

// switchedOn describes the checks that the changes would turn on.
func (p *accessPlan) switchedOn() (effects []string) {
	add := func(kind definitions.Kind, alreadyOn bool, text string) {
		if p.added[kind] && !alreadyOn {
			effects = append(effects, text+"; the check stays on even if you remove its last entry")
		}
	}
	a := p.current
	add(definitions.KindUser, a.node.plugins.AuthRequired(),
		"the first user turns on authentication: "+
			"STOMP, MQTT, OpenWire and AMQP clients without a valid password are disconnected")
	if len(effects) > 0 && a.node.config.Dev { // otherwise, see securingEffects
		effects = append(effects, anonymousSessionsEffect)
	}
	add(definitions.KindAccessKey, a.enforces(definitions.KindAccessKey),
		"the first access key turns on signature checks: SQS and SNS requests without a valid key are refused")
	add(definitions.KindPermission, a.enforces(definitions.KindPermission),
		"the first permission turns on the ACL: every client is denied whatever no permission grants")
	if p.requiresAdminLogin() && !a.checksAdminLogins() {
		effects = append(effects,
			"the first role or token turns on admin authentication: the admin API and the console require a login; "+
				"the check stays on even if you remove the last role")
	}
	return effects
}

// restrictedSections reports whether the new ACL takes a permission from anyone. It also names the sections that do so
// and apply to more than one user.
func (p *accessPlan) restrictedSections() (shared []string, restricts bool) {
	old := p.current.acl.Load()
	if old == nil || p.acl == nil {
		return nil, p.acl != nil
	}
	restricts = p.acl.HasBridges() && !old.HasBridges() // which restricts the readers of virtual topics
	for _, e := range p.byKind[definitions.KindPermission] {
		if !old.Restricts(p.acl, e.Name) {
			continue
		}
		restricts = true
		if e.Name == "user:*" || !strings.HasPrefix(e.Name, "user:") {
			shared = append(shared, e.Name)
		}
	}
	slices.Sort(shared)
	if more := len(shared) - inspect.MaxStopped; more > 0 {
		shared = append(shared[:inspect.MaxStopped], fmt.Sprintf("and %d more", more))
	}
	return shared, restricts
}

// userChanges returns the plan as the engine needs it, and whether it may take access from a user, or refuses anonymous ones.
func (p *accessPlan) userChanges() (change *core.AccessChange, revokes bool) {
	change = &core.AccessChange{ACL: p.acl, Disabled: map[string]bool{}, Removed: map[string]bool{}}
	for _, e := range p.byKind[definitions.KindDisabled] {
		change.Disabled[e.Name] = !e.Removed()
	}
	keys := &p.current.keys
	gainedKeys := map[string]int{} // for each user whose credentials change
	for _, e := range p.byKind[definitions.KindUser] {
		gainedKeys[e.Name] = 0
	}
	for _, e := range p.byKind[definitions.KindAccessKey] {
		if _, exists := p.current.node.definitions.Get(e.Kind, e.Name); exists {
			gainedKeys[keys.userOf(e.Name)]--
		}
		if !e.Removed() {
			gainedKeys[definitions.KeyUser(e)]++
		}
	}
	change.RefusesAnonymous = p.secures() && len(p.current.node.openListeners()) == 0
	change.IsOperator = p.isOperator
	revokes = p.added[definitions.KindDisabled] || change.RefusesAnonymous || p.changesRoles()
	listsUsers := p.current.listsUsers()
	for name, gained := range gainedKeys {
		change.Removed[name] = listsUsers && !p.has(definitions.KindUser, name) && keys.count(name)+gained <= 0
		revokes = revokes || change.Removed[name]
	}
	return change, revokes
}

// keptKeyWarnings names the access keys that outlive their user's password. Removing a user from a file looks like a
// complete revocation, but the user may have keys elsewhere, for example after a rotation through the API.
func (p *accessPlan) keptKeyWarnings() (warnings []string) {
	losesPassword := map[string]bool{}
	for _, e := range p.byKind[definitions.KindUser] {
		if e.Removed() && p.current.keys.count(e.Name) > 0 && !p.has(definitions.KindDisabled, e.Name) {
			losesPassword[e.Name] = true
		}
	}
	if len(losesPassword) == 0 {
		return nil
	}
	for _, e := range p.current.node.definitions.List(definitions.KindAccessKey) {
		key := p.get(e.Kind, e.Name)
		if user := definitions.KeyUser(key); !key.Removed() && losesPassword[user] {
			warnings = append(warnings, fmt.Sprintf("user %q can still log in with the access key %q from %s; "+
				"to revoke the user, remove that key too, or run 'broker user disable'", user, e.Name, e.Source))
		}
	}
	return warnings
}

// locksOut reports whether the changes take away the last way to administer the broker.
func (p *accessPlan) locksOut() bool {
	possible := p.reloadsAdmin || p.added[definitions.KindRole] || p.added[definitions.KindDisabled]
	for _, e := range p.byKey {
		possible = possible || e.Removed() || strings.HasPrefix(e.Name, "group:")
	}
	return possible && !p.hasAdmin() && p.current.plan(nil).hasAdmin()
}

func (p *accessPlan) requiresAdminLogin() bool {
	return p.current.checksAdminLogins() || p.added[definitions.KindRole] || len(p.admin.Tokens) > 0
}

// hasAdmin reports whether anyone can use this node's admin API with the admin role.
func (p *accessPlan) hasAdmin() bool {
	if hasAdminToken(p.admin) || p.current.localToken.exists() || !p.requiresAdminLogin() {
		return true
	}
	return p.hasAdminUser(func(string) bool { return false })
}

// hasAdminUser reports whether a subject that is not ignored has the admin role and can log in.
func (p *accessPlan) hasAdminUser(ignore func(subject string) bool) bool {
	currentRoles := p.current.node.definitions.List(definitions.KindRole)
	for _, e := range slices.Concat(p.byKind[definitions.KindRole], currentRoles) {
		if definitions.Decode[definitions.Role](p.get(e.Kind, e.Name)).Role != "admin" || ignore(e.Name) {
			continue
		}
		if p.canLogIn(e.Name) || p.hasMember(e.Name) {
			return true
		}
	}
	return false
}

// hasMember reports whether the subject of a role is a group with a member who can log in.
func (p *accessPlan) hasMember(subject string) bool {
	if !strings.HasPrefix(subject, "group:") {
		return false
	}
	before, _ := p.current.node.definitions.Get(definitions.KindPermission, subject)
	members := definitions.Decode[definitions.Permission](p.get(definitions.KindPermission, subject)).Members
	if len(members) == 0 && len(definitions.Decode[definitions.Permission](before).Members) == 0 {
		return p.admin.OIDC.Enabled() || p.current.node.plugins.HasExternalLogins() // these assign their own groups
	}
	return slices.ContainsFunc(members, p.canLogIn)
}

// canLogIn reports whether a subject such as ann or cert:ann has a way to log in. The broker cannot list external users,
// so it assumes that they exist if their login method is configured.
func (p *accessPlan) canLogIn(subject string) bool {
	method, name, prefixed := strings.Cut(subject, ":")
	if !prefixed {
		method = "user"
		name = subject
	}
	if p.has(definitions.KindDisabled, subject) || p.has(definitions.KindDisabled, name) {
		return false
	}
	switch method {
	case "user":
		if e, changed := p.byKey[definitions.Key{Kind: definitions.KindUser, Name: name}]; changed {
			return !e.Removed()
		}
		return p.has(definitions.KindUser, name) || p.current.node.plugins.HasExternalLogins()
	case "cert":
		certs := p.current.node.files.certs
		return certs != nil && certs.clientAuth("admin_tls").CAFile != ""
	case "jwt":
		return p.current.node.plugins.HasExternalLogins()
	case "oidc":
		return p.admin.OIDC.Enabled()
	}
	return false
}
