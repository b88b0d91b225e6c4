package admin

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/cowmap"
)

// roleTable holds the roles of users and groups. It is immutable.
type roleTable struct {
	users  cowmap.Map[adminapi.Role]
	groups map[string]adminapi.Role
}

// with returns a copy of t with the given roles, by subject as in admin.roles. A nil role is removed.
func (t *roleTable) with(roles map[string]*adminapi.Role) roleTable {
	users := map[string]*adminapi.Role{}
	groups := maps.Collect(maps.All(t.groups))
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
func (t *roleTable) highest(p core.Principal, inGroup func(user, group string) bool) adminapi.Role {
	highest := adminapi.RoleNone
	if t == nil {
		return highest
	}
	if r := t.users.Get(p.Name); r != nil {
		highest = *r
	}
	for group, r := range t.groups {
		member := slices.Contains(p.Groups, group)
		if !member && inGroup != nil {
			member = inGroup(p.Name, group)
		}
		if member {
			highest = max(highest, r)
		}
	}
	return highest
}

// SetRoles changes the roles of the given subjects, and turns on authentication. An empty or unknown role is removed. These
// roles apply in addition to those of [Server.SetAccess], which the caller must then call to end revoked sessions and requests.
func (s *Server) SetRoles(changed map[string]string) {
	roles := make(map[string]*adminapi.Role, len(changed))
	for subject, name := range changed {
		roles[subject] = nil
		if r := parseRole(name); r != adminapi.RoleNone {
			roles[subject] = &r
		}
	}
	a := &s.access
	a.mu.Lock()
	defer a.mu.Unlock()
	a.shared.Store(new(cmp.Or(a.shared.Load(), new(roleTable)).with(roles)))
}

// parseRole returns the role with the given name, or adminapi.RoleNone.
func parseRole(name string) adminapi.Role {
	for r := adminapi.RoleMonitor; r <= adminapi.RoleAdmin; r++ {
		if r.String() == name {
			return r
		}
	}
	return adminapi.RoleNone
}

// isDisabled reports whether a user is disabled. Disabling "ann" also disables "cert:ann" and the other prefixed forms,
// but never a static token.
func (a *accessControl) isDisabled(p principal) bool {
	if a.disabled == nil || p.isToken() {
		return false
	}
	_, user, prefixed := strings.Cut(p.Name, ":")
	if prefixed && a.disabled(user) {
		return true
	}
	return a.disabled(p.Name)
}
