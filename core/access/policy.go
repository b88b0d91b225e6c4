package access

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/internal/cowmap"
)

// ErrForbidden means that a user lacks a permission.
var ErrForbidden = errors.New("access is denied")

// Verb is a bit set of permissions.
type Verb uint8

// Permissions that a rule can grant.
const (
	// Read allows a user to subscribe to a topic, and to receive, peek at and delete a queue's messages.
	Read Verb = 1 << iota
	// Write allows a user to publish to a topic and to send to a queue.
	Write
	// Manage allows a user to create, change, bind, purge and delete a queue, and to create, change and delete an SNS topic.
	Manage
)

// See allows a user to find a queue and to read its settings and counters. Any other permission on the queue implies it.
const See Verb = 0

// Limits on an ACL file.
const (
	MaxLines     = 1_000_000
	maxLineBytes = match.MaxBytes + 1<<10
)

// anyone is the user name whose rules apply to all clients.
const anyone = "*"

// rule is one line of an ACL file that starts with "topic", "pattern" or "queue".
type rule struct {
	queue   bool // applies to queues instead of topics
	byLevel bool // the queue pattern has the level +
	deny    bool
	verbs   Verb
	line    int32  // line number in the file
	pattern string // topic filter, or queue name in which * matches any text
	prefix  string // text before the first wildcard; comparing it first rejects most rules cheaply
}

func (u *rule) set(pattern string) {
	u.pattern = pattern
	u.prefix = pattern
	if i := strings.IndexAny(pattern, "+#"); !u.queue && i >= 0 {
		u.prefix = strings.TrimSuffix(pattern[:i], "/") // drop the slash, because "a/#" also matches the topic "a"
	} else if u.queue {
		u.prefix, _, _ = strings.Cut(pattern, "*")
	}
}

// rules is a compiled Section.
type rules struct {
	plain     []rule
	templates []rule   // rules that may contain %u (user name) or %c (client ID)
	members   []string // of a group, sorted
	bridge    int      // number of a line with the rule "bridge", or 0

	usesClientID bool
}

// add parses a rule, given its first word, the remaining text and its line number.
func (r *rules) add(kind, rest string, line int) error {
	if kind == "bridge" {
		if rest != "" {
			return errors.New("the rule bridge takes no arguments; put it below a user or group line")
		}
		r.bridge = line
		return nil
	}
	u, err := parseRule(kind, rest)
	if err != nil {
		return err
	}
	u.line = int32(line)
	r.usesClientID = r.usesClientID || strings.Contains(u.pattern, "%c")
	if kind != "topic" && strings.Contains(u.pattern, "%") {
		r.templates = append(r.templates, u)
	} else {
		r.plain = append(r.plain, u)
	}
	return nil
}

// Policy is an ACL. The zero value denies everything.
type Policy struct {
	sections cowmap.Map[rules]
	groupsOf cowmap.Map[[]string] // for each member, the names of its groups' sections

	withClientID, withBridge int // numbers of sections
}

// HasBridges reports whether any user or group has the rule "bridge". The policy may be nil.
func (p *Policy) HasBridges() bool { return p != nil && p.withBridge > 0 }

// Parse parses an ACL file. Errors include the line number.
func Parse(r io.Reader) (*Policy, error) { return policyOf(Split(r)) }

// ParseStored is like [Parse] for rules that are already in effect, which it accepts even if their wording misleads.
func ParseStored(r io.Reader) (*Policy, error) {
	return policyOf(split(r, func(string) error { return nil }))
}

func policyOf(sections map[string]*Section, err error) (*Policy, error) {
	if err != nil {
		return nil, err
	}
	p, _, err := new(Policy).With(sections)
	return p, err
}

func parseRule(kind, rest string) (rule, error) {
	u := rule{queue: kind == "queue", verbs: Read | Write, pattern: rest}
	if kind != "queue" && kind != "topic" && kind != "pattern" {
		return u, errors.New("expected user NAME, group NAME, member NAME (inside a group), " +
			"topic, pattern, queue or bridge")
	}
	word, name, two := strings.Cut(rest, " ")
	known := true
	switch {
	case word == "deny":
		u.deny = true
	case word == "read":
		u.verbs = Read
	case word == "write":
		u.verbs = Write
	case word == "readwrite":
	case word == "manage":
		u.verbs = Manage
	case word == "all":
		u.verbs = Read | Write | Manage
	default:
		known = false
	}
	if known {
		u.pattern = strings.TrimSpace(name)
	}
	switch {
	case u.pattern == "":
		return u, fmt.Errorf("%s rule is missing a name", kind)
	case two && !known:
		return u, fmt.Errorf("%q is not a valid permission for a %s", word, kind)
	}
	u.set(u.pattern)
	if u.queue && slices.Contains(strings.Split(u.pattern, "."), "+") {
		u.byLevel = true
		u.prefix, _, _ = strings.Cut(u.prefix, "+")
		return u, checkLevels(u.pattern)
	}
	if u.queue {
		return u, match.CheckGlobSyntax(u.pattern)
	}
	return u, match.CheckFilterSyntax(u.pattern)
}

// checkLevels checks a queue pattern that has the level +.
func checkLevels(pattern string) error {
	hasPlaceholder := strings.Contains(pattern, "%u") || strings.Contains(pattern, "%c")
	if strings.Contains(strings.TrimSuffix(pattern, ".*"), "*") || hasPlaceholder {
		return fmt.Errorf("%.100q is not a valid queue pattern: "+
			"with the level +, use no %%u or %%c, and * only as the last level", pattern)
	}
	others := slices.DeleteFunc(strings.Split(pattern, "."), func(level string) bool { return level == "+" })
	return match.CheckGlobSyntax(strings.Join(others, "."))
}

// matchesQueue reports whether a queue rule applies to the name.
func (u *rule) matchesQueue(name string) bool {
	if !u.byLevel {
		return match.Glob(u.pattern, name)
	}
	more := true
	for want := range strings.SplitSeq(u.pattern, ".") {
		if !more || want == "*" {
			return more
		}
		var level string
		level, name, more = strings.Cut(name, ".")
		if level != want && (want != "+" || level == "") {
			return false
		}
	}
	return !more
}

// InGroup reports whether the policy lists the user by name as a member of the group. A nil Policy has no groups.
func (p *Policy) InGroup(user, group string) bool {
	return p != nil && user != anyone && slices.Contains(p.groups(user), groupPrefix+group)
}

// groups returns the names of the sections that list the member.
func (p *Policy) groups(member string) []string {
	if names := p.groupsOf.Get(member); names != nil {
		return *names
	}
	return nil
}

// Named reports whether the policy has rules for any user other than the anonymous user.
func (p *Policy) Named() bool {
	for name, r := range p.sections.All() {
		namesUser := strings.HasPrefix(name, userPrefix) && name != everyoneSection
		if namesUser || slices.ContainsFunc(r.members, func(m string) bool { return m != anyone }) {
			return true
		}
	}
	return false
}

// Distinguishes reports whether a user's permissions can differ between two client IDs. The policy may be nil.
func (p *Policy) Distinguishes(a, b string) bool {
	return p != nil && a != b && (p.withClientID > 0 || hasWildcard(a) != hasWildcard(b))
}

// hasWildcard reports whether a user name or client ID has an MQTT wildcard. As on Mosquitto, no pattern rule grants
// anything to such a client, even if the rule has no placeholder.
func hasWildcard(name string) bool { return strings.ContainsAny(name, "+#") }

// denials returns only the deny rules of r, which may be nil.
func (r *rules) denials() *rules {
	if r == nil {
		return new(rules)
	}
	isAllowRule := func(u rule) bool { return !u.deny }
	return &rules{
		plain:     slices.DeleteFunc(slices.Clone(r.plain), isAllowRule),
		templates: slices.DeleteFunc(slices.Clone(r.templates), isAllowRule),
	}
}

// Of returns the permissions of a user who connects with the given client ID. The user name and the client ID may be
// empty. The user counts as a member of the given groups, in addition to any groups assigned in the ACL file.
func (p *Policy) Of(user, client string, groups ...string) *Rights {
	from := make([]*rules, 0, 8)
	include := func(sections ...string) {
		for _, name := range sections {
			if r := p.sections.Get(name); r != nil && !slices.Contains(from, r) {
				from = append(from, r)
			}
		}
	}
	include(everyoneSection)
	if hasWildcard(user) || hasWildcard(client) {
		from = append(from, p.sections.Get(patternSection).denials())
	} else {
		include(patternSection)
	}
	include(p.groups(anyone)...)
	if user == "" {
		include(anonymousSection)
	} else {
		include(userPrefix + user)
		include(p.groups(user)...)
	}
	for _, name := range groups {
		include(groupPrefix + name)
	}
	r := &Rights{rules: make([][]rule, 0, len(from)+1)}
	var named []rule
	for _, f := range from {
		r.rules = append(r.rules, f.plain)
		r.bridge = max(r.bridge, f.bridge)
		for _, u := range f.templates {
			if u.expand(user, client) {
				named = append(named, u)
			}
		}
	}
	r.rules = append(r.rules, named)
	return r
}

// expand replaces %u with the user name and %c with the client ID.
//
// A client must not gain access through its choice of name or ID. For example, the ID "#" would turn "devices/%c" into
// "devices/#". So expand returns false, and the rule is ignored, if an inserted value:
//   - is empty
//   - adds a wildcard
//   - adds a slash to a rule that grants access, since a slash separates topic levels, and the user in "dsub/USER/NAME"
//   - makes a topic filter start with $
func (u *rule) expand(user, client string) bool {
	special := "+#"
	if u.queue {
		special = "*"
	}
	if !u.deny {
		special += "/"
	}
	for place, name := range map[string]string{"%u": user, "%c": client} {
		if strings.Contains(u.pattern, place) && (name == "" || strings.ContainsAny(name, special)) {
			return false
		}
	}
	before := u.pattern
	if !u.byLevel { // such a rule has no placeholders
		u.set(strings.NewReplacer("%u", user, "%c", client).Replace(before))
	}
	return u.queue || strings.HasPrefix(u.pattern, "$") == strings.HasPrefix(before, "$")
}

// Rights holds one client's permissions. To save memory, most rules are shared with the Policy. Only rules that contain
// %u (user name) or %c (client ID) are copied, because they expand differently for each client.
type Rights struct {
	// rules first lists the rule sets shared with the Policy: those for all clients, for the user and for groups. It
	// ends with this client's own copies of the rules that contain %u or %c.
	rules [][]rule
	// bridge is the number of a line that authorizes the client as a bridge, or 0.
	bridge int
}

// Bridge reports whether the client may pass on messages from another broker with their origin and sender.
func (r *Rights) Bridge() bool { return r.bridge != 0 }

// Topic reports whether all permissions in v are granted on every topic that the filter matches. The filter may be a
// plain topic.
func (r *Rights) Topic(v Verb, filter string) bool {
	for _, rules := range r.rules {
		for i := range rules {
			switch u := &rules[i]; {
			case u.queue:
			case u.deny && match.Overlap(u.pattern, filter):
				return false
			case !u.deny && u.verbs&v != 0 && strings.HasPrefix(filter, u.prefix) && match.Covers(u.pattern, filter):
				v &^= u.verbs
			}
		}
	}
	return v == 0
}

// AnyResource stands for all queues and topics in a call to [Rights.Queue] in which v is See.
const AnyResource = "\x00any"

// Queue reports whether the client has all the permissions in v on the named queue. For See, any permission
// is enough.
func (r *Rights) Queue(v Verb, name string) bool {
	if v == See && name == AnyResource {
		return slices.ContainsFunc(r.rules, func(rules []rule) bool {
			return slices.ContainsFunc(rules, func(u rule) bool { return !u.deny })
		})
	}
	allowed := Verb(0)
	for _, rules := range r.rules {
		for i := range rules {
			switch u := &rules[i]; {
			case !u.queue, !strings.HasPrefix(name, u.prefix), !u.matchesQueue(name):
			case u.deny:
				return false
			default:
				allowed |= u.verbs
			}
		}
	}
	return allowed != 0 && allowed&v == v
}
