package access

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/match"
)

// Within returns only those rules of r that can affect permission v on the topics that the filter matches. The caller
// can then check each message against these few rules instead of the whole ACL. The result is nil if the client has
// the permission on none of those topics.
func (r *Rights) Within(v Verb, filter string) *Rights {
	allow, deny := r.topicRules(v, filter)
	if len(allow) == 0 {
		return nil
	}
	return &Rights{rules: [][]rule{append(deny, allow...)}}
}

// topicRules returns the rules that allow or deny the verb v for at least one topic that the filter matches.
//
// The result omits an allow rule that a deny rule cancels completely. That happens in two cases: the deny rule matches
// every topic that the allow rule matches, or it matches every topic that the filter matches.
func (r *Rights) topicRules(v Verb, filter string) (allow, deny []rule) {
	for _, rules := range r.rules {
		for _, u := range rules {
			switch {
			case u.queue || !match.Overlap(u.pattern, filter):
			case u.deny:
				deny = append(deny, u)
			case u.verbs&v != 0:
				allow = append(allow, u)
			}
		}
	}
	return slices.DeleteFunc(allow, func(a rule) bool {
		return slices.ContainsFunc(deny, func(d rule) bool {
			return match.Covers(d.pattern, filter) || match.Covers(d.pattern, a.pattern)
		})
	}), deny
}

// SeekTopic is like [match.Seek] for the topics on which r may grant permission v. It ignores deny rules.
func (r *Rights) SeekTopic(v Verb, topic string) (next string, ok bool) {
	for _, rules := range r.rules {
		for _, u := range rules {
			if u.queue || u.deny || u.verbs&v == 0 {
				continue
			}
			if match.Matches(u.pattern, topic) {
				return topic + "\x00", true
			}
			if candidate, more := match.Seek(u.pattern, topic); more && (!ok || candidate < next) {
				next = candidate
				ok = true
			}
		}
	}
	return next, ok
}

// Key returns a short hash of the rules. Two Rights have the same key if, and only if, they have the same queue and topic
// rules, in any order. Shards compare keys, so the encoding must not change.
func (r *Rights) Key() string {
	var lines []string
	for _, u := range slices.Concat(r.rules...) {
		lines = append(lines, fmt.Sprintf("%t %t %d %q\n", u.queue, u.deny, u.verbs, u.pattern))
	}
	slices.Sort(lines)
	sum := sha256.Sum256([]byte(strings.Join(slices.Compact(lines), "")))
	return string(sum[:])
}

// Decision explains the outcome of an access check.
type Decision struct {
	Allowed  bool
	Filtered bool  // the client may subscribe, but may read only some of the topics that the filter matches
	Lines    []int // line numbers of the deciding rules, in order; empty if no rule applies
}

// ExplainTopic explains whether the client may subscribe to a filter (Read), publish to a topic (Write) or manage a topic.
func (r *Rights) ExplainTopic(v Verb, filter string) Decision {
	allow, deny := r.topicRules(v, filter)
	all := r.Topic(v, filter)
	if all {
		allow = slices.DeleteFunc(allow, func(u rule) bool { return !match.Covers(u.pattern, filter) })
	}
	return Decision{
		Allowed:  len(allow) > 0,
		Filtered: len(allow) > 0 && !all,
		Lines:    lineNumbers(append(deny, allow...)),
	}
}

// ExplainQueue explains whether the client has permission v on the named queue. v must be a single permission.
func (r *Rights) ExplainQueue(v Verb, name string) Decision {
	allowed := r.Queue(v, name)
	deciding := slices.DeleteFunc(slices.Concat(r.rules...), func(u rule) bool {
		permits := allowed && u.verbs&v != 0
		decides := u.deny || permits
		return !decides || !u.queue || !u.matchesQueue(name)
	})
	return Decision{Allowed: allowed, Lines: lineNumbers(deciding)}
}

// ExplainBridge explains whether the client is authorized as a bridge.
func (r *Rights) ExplainBridge() Decision {
	if !r.Bridge() {
		return Decision{}
	}
	return Decision{Allowed: true, Lines: []int{r.bridge}}
}

func lineNumbers(rules []rule) (lines []int) {
	for _, u := range rules {
		lines = append(lines, int(u.line))
	}
	slices.Sort(lines)
	return lines
}
