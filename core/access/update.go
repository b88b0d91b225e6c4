package access

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Effect says whose permissions a change of a policy concerns.
type Effect struct {
	// Broad means that someone may have lost a permission, or that clients who are not in Gained may have gained one.
	Broad  bool
	Gained []string // user names; "" is the anonymous user
}

// With returns a copy of p in which the named sections are replaced. A nil section is removed. The cost depends on the size
// of these sections, not on that of p, which may be nil.
//
// If a section is invalid, With returns an error together with a policy in which that section denies everything. Leaving
// the section out would lift its deny rules.
func (p *Policy) With(sections map[string]*Section) (*Policy, Effect, error) {
	u := update{policy: *cmp.Or(p, new(Policy)), effect: Effect{Broad: p == nil}, groupsOf: map[string]*[]string{}}
	compiled := make(map[string]*rules, len(sections))
	var errs []error
	for name, s := range sections {
		var next *rules
		if s != nil {
			var err error
			if next, err = s.compile(name); err != nil {
				errs = append(errs, fmt.Errorf("%.100s: %w", name, err))
				next = denyAll(s.Members)
			}
		}
		compiled[name] = next
		u.replace(name, cmp.Or(u.policy.sections.Get(name), new(rules)), cmp.Or(next, new(rules)))
	}
	u.policy.sections = u.policy.sections.With(compiled)
	u.policy.groupsOf = u.policy.groupsOf.With(u.groupsOf)
	return new(u.policy), u.effect, errors.Join(errs...)
}

func denyAll(members []string) *rules {
	return &rules{
		plain:   []rule{{queue: true, deny: true, pattern: "*"}, {deny: true, pattern: "#"}},
		members: slices.Compact(slices.Sorted(slices.Values(members))),
	}
}

// update is a call of Policy.With in progress.
type update struct {
	policy   Policy
	effect   Effect
	groupsOf map[string]*[]string // the changes to Policy.groupsOf
}

func (u *update) replace(name string, old, next *rules) {
	u.policy.count(old, -1)
	u.policy.count(next, 1)
	for _, member := range old.members {
		if !next.hasMember(member) {
			u.setMember(member, name, false)
			u.effect.Broad = true
		}
	}
	restricts := len(next.members) > 0 && !next.includes(new(rules))
	for _, member := range next.members {
		if !old.hasMember(member) {
			u.setMember(member, name, true)
			u.effect.Broad = u.effect.Broad || restricts || member == anyone
			u.effect.Gained = append(u.effect.Gained, member)
		}
	}
	switch user, isUser := strings.CutPrefix(name, userPrefix); {
	case u.effect.Broad:
	case !next.includes(old):
		u.effect.Broad = true
	case isUser && user != anyone:
		u.effect.Gained = append(u.effect.Gained, user)
	case name == anonymousSection:
		u.effect.Gained = append(u.effect.Gained, "")
	default: // an authenticator can put any user in a group
		u.effect.Broad = !old.includes(next)
	}
}

func (u *update) setMember(user, group string, isMember bool) {
	current, changed := u.groupsOf[user]
	if !changed {
		current = u.policy.groupsOf.Get(user)
	}
	var groups []string
	if current != nil {
		groups = slices.DeleteFunc(slices.Clone(*current), func(g string) bool { return g == group })
	}
	if isMember {
		groups = append(groups, group)
		slices.Sort(groups)
	}
	u.groupsOf[user] = nil
	if len(groups) > 0 {
		u.groupsOf[user] = &groups
	}
}

// count adds a section to the policy's totals, or subtracts it if n is -1.
func (p *Policy) count(r *rules, n int) {
	if r.usesClientID {
		p.withClientID += n
	}
	if r.bridge != 0 {
		p.withBridge += n
	}
}

func (r *rules) hasMember(user string) bool {
	_, found := slices.BinarySearch(r.members, user)
	return found
}

// includes reports whether r has every grant of old and no additional deny rule. The bridge rule must be the same, because
// the first bridge restricts other users; see Policy.HasBridges.
func (r *rules) includes(old *rules) bool {
	have := r.set()
	had := old.set()
	for u := range had {
		if !u.deny && !have[u] {
			return false
		}
	}
	for u := range have {
		if u.deny && !had[u] {
			return false
		}
	}
	return (r.bridge == 0) == (old.bridge == 0)
}

func (r *rules) set() map[rule]bool {
	all := map[rule]bool{}
	for _, u := range slices.Concat(r.plain, r.templates) {
		u.line = 0
		all[u] = true
	}
	return all
}

// CheckNesting returns an error if the named section is a group that contains a group, or is a member of one.
func (p *Policy) CheckNesting(section string) error {
	r := p.sections.Get(section)
	group, isGroup := strings.CutPrefix(section, groupPrefix)
	if r == nil || !isGroup {
		return nil
	}
	for _, name := range append([]string{group}, r.members...) {
		if p.groupsOf.Get(name) != nil && p.sections.Get(groupPrefix+name) != nil {
			return fmt.Errorf("%s is both a group and a member; groups cannot be nested", name)
		}
	}
	return nil
}
