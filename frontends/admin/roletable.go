package admin

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/cowmap"
	"github.com/leasemq/broker/internal/definitions"
)

// roleTable holds the roles of users and groups. It is immutable.
type roleTable struct {
	users  cowmap.Map[role]
	groups map[string]role
}

// with returns a copy of t with the given roles, by subject as in admin.roles. A nil role is removed.
func (t *roleTable) with(roles map[string]*role) roleTable {
	users, groups := map[string]*role{}, maps.Collect(maps.All(t.groups))
	for name, r := range roles {
		switch group, isGroup := strings.CutPrefix(name, "group:"); {
		case !isGroup:
			users[name] = r
		case r == nil:
			delete(groups, group)
		default:
			groups[group] = *r
		}
	}
	return roleTable{t.users.With(users), groups}
}

// highest returns the highest role of a user and the user's groups. The table and inGroup may be nil.
func (t *roleTable) highest(p core.Principal, inGroup func(user, group string) bool) role {
	highest := roleNone
	if t == nil {
		return highest
	}
	if r := t.users.Get(p.Name); r != nil {
		highest = *r
	}
	for group, r := range t.groups {
		if slices.Contains(p.Groups, group) || inGroup != nil && inGroup(p.Name, group) {
			highest = max(highest, r)
		}
	}
	return highest
}

// SetRoles changes the roles of the given subjects, and turns on authentication. An empty or unknown role is removed. These
// roles apply in addition to those of [Server.SetAccess], which the caller must then call to end revoked sessions and requests.
func (s *Server) SetRoles(changed map[string]string) {
	roles := make(map[string]*role, len(changed))
	for subject, name := range changed {
		roles[subject] = nil
		if r := parseRole(name); r != roleNone {
			roles[subject] = &r
		}
	}
	a := &s.access
	a.mu.Lock()
	defer a.mu.Unlock()
	a.shared.Store(new(cmp.Or(a.shared.Load(), new(roleTable)).with(roles)))
}

// parseRole returns the role with the given name, or roleNone.
func parseRole(name string) role {
	for r := roleMonitor; r <= roleAdmin; r++ {
		if r.String() == name {
			return r
		}
	}
	return roleNone
}

// localRoles returns the configured roles without those that the definitions decide. What remains are the roles of tokens
// that only this node knows.
func (a *accessControl) localRoles(configured map[string]*role, tokens []configs.AdminToken) map[string]*role {
	if a.store == nil {
		return configured
	}
	local := map[string]*role{}
	for _, t := range tokens {
		if _, defined := a.store.Get(definitions.KindRole, t.Name); !defined && !a.store.Removed(definitions.KindRole, t.Name) {
			local[t.Name] = configured[t.Name]
		}
	}
	return local
}

// maxTokenRole returns the highest role that a static token can have on this node. Roles are replicated and secrets are not,
// so a role from another node's file may be meant for another secret. The shared table may be nil.
func (a *accessControl) maxTokenRole(token core.Principal, configured, shared *roleTable) role {
	if r := configured.users.Get(token.Name); r != nil {
		return *r
	}
	limit := max(configured.highest(token, a.inGroup), a.roleFromAPI(token.Name))
	if shared != nil && a.inGroup != nil {
		for group := range shared.groups {
			if a.inGroup(token.Name, group) {
				limit = max(limit, a.roleFromAPI("group:"+group))
			}
		}
	}
	return limit
}

// roleFromAPI returns the role that a subject was given through the API, or roleNone.
func (a *accessControl) roleFromAPI(subject string) role {
	if a.store != nil {
		if e, ok := a.store.Get(definitions.KindRole, subject); ok && e.Source.File == "" {
			return parseRole(definitions.Decode[definitions.Role](e).Role)
		}
	}
	return roleNone
}

// isDisabled reports whether a subject is disabled. Disabling "ann" also disables "cert:ann" and the other prefixed forms.
func (a *accessControl) isDisabled(subject string) bool {
	_, user, prefixed := strings.Cut(subject, ":")
	return a.disabled != nil && (a.disabled(subject) || prefixed && a.disabled(user))
}
