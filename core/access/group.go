package access

import "slices"

// InGroup reports whether the policy lists the user by name as a member of the group. A nil Policy has no groups.
func (p *Policy) InGroup(user, group string) bool {
	return p != nil && p.users[user] != nil && slices.Contains(p.users[user].groups, p.groups[group])
}
