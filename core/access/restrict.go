package access

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/match"
)

// Restricts reports whether the named section of next may take a permission from a client, compared to that of p. It
// ignores what other sections grant.
func (p *Policy) Restricts(next *Policy, section string) bool {
	none := new(rules)
	before := cmp.Or(p.sections.Get(section), none)
	after := cmp.Or(next.sections.Get(section), none)
	left := slices.ContainsFunc(before.members, func(m string) bool {
		return !after.hasMember(m) && !after.hasMember(anyone)
	})
	joined := slices.ContainsFunc(after.members, func(m string) bool { return !before.hasMember(m) })
	switch {
	case left && !none.keeps(before), joined && !after.keeps(none):
		return true
	}
	return !after.keeps(before)
}

// keeps reports whether r grants all that old does, and denies no more.
func (r *rules) keeps(old *rules) bool {
	if old.bridge != 0 && r.bridge == 0 {
		return false
	}
	have := r.set()
	had := old.set()
	after := slices.Concat(r.plain, r.templates)
	before := slices.Concat(old.plain, old.templates)
	for u := range had {
		if !u.deny && !have[u] && !u.coveredBy(after) {
			return false
		}
	}
	for u := range have {
		if u.deny && !had[u] && !u.coveredBy(before) {
			return false
		}
	}
	return true
}

// ReadsAllOf reports whether r is certain to allow reading every topic of the filter that old does.
func (r *Rights) ReadsAllOf(old *Rights, filter string) bool {
	allowed, denied := old.topicRules(Read, filter)
	allow, deny := r.topicRules(Read, filter)
	wholeFilter := rule{verbs: Read, pattern: filter}.coveredBy(allow)
	deny = slices.DeleteFunc(deny, func(d rule) bool { return d.coveredBy(denied) })
	for _, u := range allowed {
		u.verbs = Read
		covered := wholeFilter || u.coveredBy(allow)
		if !covered || slices.ContainsFunc(deny, func(d rule) bool { return match.Overlap(d.pattern, u.pattern) }) {
			return false
		}
	}
	return true
}

// coveredBy reports whether the other rules are certain to grant all that u grants, or to deny all that it denies.
func (u rule) coveredBy(others []rule) bool {
	missing := u.verbs
	for _, o := range others {
		switch {
		case o.queue != u.queue, o.deny != u.deny:
		case o.pattern == u.pattern,
			!u.queue && match.Covers(o.pattern, u.pattern),
			u.queue && !o.byLevel && match.Glob(o.pattern, u.pattern):
			missing &^= o.verbs
		}
	}
	return missing == 0
}
