package node

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/internal/definitions"
)

// IsOperator implements core.Users.
func (a *accessState) IsOperator(u access.User) bool {
	unchanged := accessPlan{current: a, acl: a.acl.Load()}
	return unchanged.isOperator(u)
}

// isOperator implements core.Users.IsOperator for the state after the plan.
//
// A broker that has no passwords or no roles at all may have been started without its files, which removes nobody.
func (p *accessPlan) isOperator(u access.User) bool {
	d := p.current.node.definitions
	_, plain, _ := strings.Cut(u.Name, ":")
	for _, name := range []string{u.Name, plain} {
		if p.has(definitions.KindDisabled, name) || d.Reused(name) {
			return false
		}
	}

	knowsUsers := d.HasFile(definitions.KindUser) || d.Count(definitions.KindUser) > 0
	if u.Listed && knowsUsers && !p.has(definitions.KindUser, u.Name) {
		return false
	}

	knowsRoles := d.HasExternal(definitions.KindRole) || d.Count(definitions.KindRole) > 0 ||
		d.Removed(definitions.KindRole, u.Name)
	return !knowsRoles || p.hasOperatorRole(u)
}

// hasOperatorRole reports whether a user or one of the user's groups has the operator or admin role.
func (p *accessPlan) hasOperatorRole(u access.User) bool {
	grants := func(subject string) bool {
		role := definitions.Decode[definitions.Role](p.get(definitions.KindRole, subject)).Role
		return role == "operator" || role == "admin"
	}
	if grants(u.Name) {
		return true
	}
	roles := slices.Concat(p.byKind[definitions.KindRole], p.current.node.definitions.List(definitions.KindRole))
	return slices.ContainsFunc(roles, func(e definitions.Entry) bool {
		group, isGroup := strings.CutPrefix(e.Name, "group:")
		member := slices.Contains(u.Groups, group) || p.acl.InGroup(u.Name, group)
		return isGroup && member && grants(e.Name)
	})
}

// changesRoles reports whether the plan edits an existing role, or the members of a group that has one.
func (p *accessPlan) changesRoles() bool {
	for key := range p.byKey {
		isGroup := key.Kind == definitions.KindPermission && strings.HasPrefix(key.Name, "group:")
		if key.Kind != definitions.KindRole && !isGroup {
			continue
		}
		if _, exists := p.current.node.definitions.Get(definitions.KindRole, key.Name); exists {
			return true
		}
	}
	return false
}
