package access

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/match"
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
	deny    bool
	verbs   Verb
	line    int32  // line number in the file
	pattern string // topic filter, or queue name in which * matches any text
	prefix  string // text before the first wildcard; comparing it first rejects most rules cheaply
}

func (u *rule) set(pattern string) {
	u.pattern, u.prefix = pattern, pattern
	if i := strings.IndexAny(pattern, "+#"); !u.queue && i >= 0 {
		u.prefix = strings.TrimSuffix(pattern[:i], "/") // drop the slash, because "a/#" also matches the topic "a"
	} else if u.queue {
		u.prefix, _, _ = strings.Cut(pattern, "*")
	}
}

// rules holds the rules of one user, one group or all clients.
type rules struct {
	plain     []rule
	templates []rule   // rules that may contain %u (user name) or %c (client ID)
	groups    []*rules // groups that the user belongs to
	bridge    int      // number of a line with the rule "bridge", or 0
}

func (r *rules) add(u rule, named bool) {
	if named {
		r.templates = append(r.templates, u)
	} else {
		r.plain = append(r.plain, u)
	}
}

// Policy is a parsed ACL file.
type Policy struct {
	users        map[string]*rules // keyed by user name; "" is the anonymous user
	groups       map[string]*rules
	everyone     rules
	usesClientID bool
	hasBridges   bool
	digest       [sha256.Size]byte
}

// Digest returns a hash of the ACL file. Comments, blank lines and indentation do not affect the hash.
func (p *Policy) Digest() string { return hex.EncodeToString(p.digest[:]) }

// HasBridges reports whether any user or group has the rule "bridge". The policy may be nil.
func (p *Policy) HasBridges() bool { return p != nil && p.hasBridges }

// Parse parses an ACL file. Errors include the line number.
func Parse(r io.Reader) (*Policy, error) {
	p := &Policy{users: make(map[string]*rules)}
	// The members map records the line on which each group member is listed, so that an error can cite that line.
	groups, members := make(map[string]*rules), make(map[string]int)
	p.groups = groups
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	// A "user" or "group" line starts a section, and the rules that follow belong to that user or group. The variables
	// user and group track the current section; group is nil outside a group's section. n is the line number.
	user, group, n := "", (*rules)(nil), 1
	for ; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		if n > MaxLines {
			return nil, fmt.Errorf("more than %d lines", MaxLines)
		}
		p.digest = sha256.Sum256(append(p.digest[:], line...))
		kind, rest, _ := strings.Cut(line, " ")
		rest = strings.TrimSpace(rest)
		switch {
		case kind == "bridge" && rest != "":
			return nil, fmt.Errorf("line %d: the rule bridge takes no arguments; put it below a user or group line", n)
		case kind == "bridge" && group != nil:
			group.bridge, p.hasBridges = n, true
			continue
		case kind == "bridge":
			p.rulesFor(user).bridge, p.hasBridges = n, true
			continue
		case rest == "":
		case kind == "user":
			user, group = rest, nil
			continue
		case kind == "group":
			if group = groups[rest]; group == nil {
				group = new(rules)
				groups[rest] = group
			}
			continue
		case kind == "member" && strings.ContainsAny(rest, " \t"):
			return nil, fmt.Errorf("line %d: a member line must name one user, without spaces", n)
		case kind == "member" && group != nil:
			members[rest] = n
			if of := p.rulesFor(rest); !slices.Contains(of.groups, group) {
				of.groups = append(of.groups, group)
			}
			continue
		}
		u, err := parseRule(kind, rest)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
		u.line = int32(n)
		p.usesClientID = p.usesClientID || strings.Contains(u.pattern, "%c")
		to := group
		if kind == "pattern" {
			to = &p.everyone
		} else if group == nil {
			to = p.rulesFor(user)
		}
		to.add(u, kind != "topic" && strings.Contains(u.pattern, "%"))
	}
	if err := lines.Err(); errors.Is(err, bufio.ErrTooLong) {
		return nil, fmt.Errorf("line %d: longer than %d bytes", n, maxLineBytes)
	} else if err != nil {
		return nil, err
	}
	for name, line := range members {
		if groups[name] != nil {
			return nil, fmt.Errorf("line %d: %s is a group; groups cannot be nested", line, name)
		}
	}
	return p, nil
}

// rulesFor returns the user's rule set, creating it if necessary.
func (p *Policy) rulesFor(user string) *rules {
	if user == anyone {
		return &p.everyone
	}
	r := p.users[user]
	if r == nil {
		r = new(rules)
		p.users[user] = r
	}
	return r
}

func parseRule(kind, rest string) (rule, error) {
	u := rule{queue: kind == "queue", verbs: Read | Write, pattern: rest}
	if kind != "queue" && kind != "topic" && kind != "pattern" {
		return u, errors.New("expected user NAME, group NAME, member NAME (inside a group), topic, pattern, queue or bridge")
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
	if u.queue {
		return u, match.CheckGlobSyntax(u.pattern)
	}
	return u, match.CheckFilterSyntax(u.pattern)
}

// Named reports whether the policy has rules for any user other than the anonymous user.
func (p *Policy) Named() bool {
	for name := range p.users {
		if name != "" {
			return true
		}
	}
	return false
}

// UsesClientID reports whether permissions can depend on the client ID.
func (p *Policy) UsesClientID() bool { return p.usesClientID }

// Of returns the permissions of a user who connects with the given client ID. The user name and the client ID may be
// empty. The user counts as a member of the given groups, in addition to any groups assigned in the ACL file.
func (p *Policy) Of(user, client string, groups ...string) *Rights {
	from := append([]*rules{&p.everyone}, p.everyone.groups...)
	if own := p.users[user]; own != nil {
		from = append(append(from, own), own.groups...)
	}
	for _, name := range groups {
		if group := p.groups[name]; group != nil && !slices.Contains(from, group) {
			from = append(from, group)
		}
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
	u.set(strings.NewReplacer("%u", user, "%c", client).Replace(before))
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

// AnyResource stands for all queues and topics in a call to [Rights.Queue] in which v is 0.
const AnyResource = "\x00any"

// Queue reports whether the client has all the permissions in v on the named queue. As a special case, if v is 0, it
// reports whether the client has any permission on the queue.
func (r *Rights) Queue(v Verb, name string) bool {
	if v == 0 && name == AnyResource {
		return slices.ContainsFunc(r.rules, func(rules []rule) bool {
			return slices.ContainsFunc(rules, func(u rule) bool { return !u.deny })
		})
	}
	allowed := Verb(0)
	for _, rules := range r.rules {
		for i := range rules {
			switch u := &rules[i]; {
			case !u.queue, !strings.HasPrefix(name, u.prefix), !match.Glob(u.pattern, name):
			case u.deny:
				return false
			default:
				allowed |= u.verbs
			}
		}
	}
	return allowed != 0 && allowed&v == v
}
