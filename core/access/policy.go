package access

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/match"
)

// Verb is what is done, or several such.
type Verb uint8

// The verbs.
const (
	Read   Verb = 1 << iota // subscribe to a topic; receive, look at and delete messages of a queue
	Write                   // publish to a topic; send to a queue
	Manage                  // create, change, bind, purge and delete a queue
)

// Bounds of a policy.
const (
	MaxLines     = 1_000_000
	maxLineBytes = match.MaxBytes + 1<<10
)

// anyone is the user whose lines are for everybody.
const anyone = "*"

// rule is a line.
type rule struct {
	queue   bool // it is of queues, not of topics
	deny    bool
	verbs   Verb
	pattern string // a filter of topics, or a name of queues with * for any text
	begins  string // so does all that pattern matches: most rules are passed over by it
}

func (u *rule) set(pattern string) {
	u.pattern, u.begins = pattern, pattern
	if i := strings.IndexAny(pattern, "+#"); !u.queue && i >= 0 {
		u.begins = strings.TrimSuffix(pattern[:i], "/") // "a/#" matches "a"
	} else if u.queue {
		u.begins, _, _ = strings.Cut(pattern, "*")
	}
}

// rules are those of one user, of a group, or of everybody.
type rules struct {
	plain  []rule
	named  []rule   // with %u and %c
	groups []*rules // that the user is a member of
}

func (r *rules) add(u rule, named bool) {
	if named {
		r.named = append(r.named, u)
	} else {
		r.plain = append(r.plain, u)
	}
}

// Policy says who may do what.
type Policy struct {
	users    map[string]*rules // by name; "": of those without
	everyone rules
}

// Parse reads a policy. Errors tell the line.
func Parse(r io.Reader) (*Policy, error) {
	p := &Policy{users: make(map[string]*rules)}
	groups, members := make(map[string]*rules), make(map[string]int) // with a line of each
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	user, group, n := "", (*rules)(nil), 1 // whose lines these are: those of a group, if there is one
	for ; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		if n > MaxLines {
			return nil, fmt.Errorf("more than %d lines", MaxLines)
		}
		kind, rest, _ := strings.Cut(line, " ")
		rest = strings.TrimSpace(rest)
		switch {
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
			return nil, fmt.Errorf("line %d: a member line names one user, without spaces", n)
		case kind == "member" && group != nil:
			members[rest] = n
			if of := p.of(rest); !slices.Contains(of.groups, group) {
				of.groups = append(of.groups, group)
			}
			continue
		}
		u, err := parseRule(kind, rest)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
		to := group
		if kind == "pattern" {
			to = &p.everyone
		} else if group == nil {
			to = p.of(user)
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
			return nil, fmt.Errorf("line %d: %s is a group, and members are users", line, name)
		}
	}
	return p, nil
}

// of returns the rules of a user, to be changed.
func (p *Policy) of(user string) *rules {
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
		return u, errors.New("it begins with neither user, group, topic, pattern nor queue, nor is it a member of a group")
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
	case word == "manage" && u.queue:
		u.verbs = Manage
	case word == "all" && u.queue:
		u.verbs = Read | Write | Manage
	default:
		known = false
	}
	if known {
		u.pattern = strings.TrimSpace(name)
	}
	switch {
	case u.pattern == "":
		return u, fmt.Errorf("%s without a name behind it", kind)
	case two && !known:
		return u, fmt.Errorf("%q is nothing that may be done with a %s", word, kind)
	case !u.queue && match.CheckFilter(u.pattern) != nil:
		return u, fmt.Errorf("%q is no filter of topics", u.pattern)
	}
	u.set(u.pattern)
	return u, nil
}

// Named tells whether there are lines of single users.
func (p *Policy) Named() bool {
	for name := range p.users {
		if name != "" {
			return true
		}
	}
	return false
}

// Of returns what a user may do. Both names may be empty: that of the user, and the
// client identifier of MQTT.
func (p *Policy) Of(user, client string) *Rights {
	from := append([]*rules{&p.everyone}, p.everyone.groups...)
	if own := p.users[user]; own != nil {
		from = append(append(from, own), own.groups...)
	}
	r := &Rights{rules: make([][]rule, 0, len(from)+1)}
	var named []rule
	for _, f := range from {
		r.rules = append(r.rules, f.plain)
		for _, u := range f.named {
			if u.fill(user, client) {
				named = append(named, u)
			}
		}
	}
	r.rules = append(r.rules, named)
	return r
}

// fill puts names in their places. A rule does not hold for a name that is none, or
// that would mean more than itself.
func (u *rule) fill(user, client string) bool {
	special := "/+#"
	if u.queue {
		special = "*"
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

// Rights are what one user may do. There are many of them at a time: but for what has
// names in it, they share the rules of their policy.
type Rights struct {
	rules [][]rule // everybody's, the user's, those of groups, and those with names in them
}

// Topic tells whether all of v may be done with all topics that a filter matches. A
// topic is a filter too.
func (r *Rights) Topic(v Verb, filter string) bool {
	for _, rules := range r.rules {
		for i := range rules {
			switch u := &rules[i]; {
			case u.queue:
			case u.deny && match.Overlap(u.pattern, filter):
				return false
			case !u.deny && u.verbs&v != 0 && strings.HasPrefix(filter, u.begins) && match.Covers(u.pattern, filter):
				v &^= u.verbs
			}
		}
	}
	return v == 0
}

// Queue tells whether all of v may be done with a queue, and with v 0 whether anything
// may.
func (r *Rights) Queue(v Verb, name string) bool {
	allowed := Verb(0)
	for _, rules := range r.rules {
		for i := range rules {
			switch u := &rules[i]; {
			case !u.queue, !strings.HasPrefix(name, u.begins), !match.Glob(u.pattern, name):
			case u.deny:
				return false
			default:
				allowed |= u.verbs
			}
		}
	}
	return allowed != 0 && allowed&v == v
}
