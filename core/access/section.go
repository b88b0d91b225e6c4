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

// The names of sections, or their prefixes.
const (
	anonymousSection = "anonymous"
	patternSection   = "pattern"
	everyoneSection  = userPrefix + anyone
	userPrefix       = "user:"
	groupPrefix      = "group:"
)

// A Section is a part of an ACL that can be replaced on its own. It has one of these names:
//   - "user:NAME" or "group:NAME"
//   - "user:*", for all clients
//   - "anonymous", for the rules that precede all user and group lines
//   - "pattern", for all pattern rules
type Section struct {
	Rules   []string // lines such as "queue read orders"
	Members []string // of a group

	lines []int // the line number of each rule, if the section comes from a file
}

// Split divides an ACL file into its sections, by name. Errors include the line number.
func Split(r io.Reader) (map[string]*Section, error) { return split(r, checkWording) }

// split is like Split, and also passes each line to check.
func split(r io.Reader, check func(line string) error) (map[string]*Section, error) {
	sections := map[string]*Section{}
	section := func(name string) *Section {
		if sections[name] == nil {
			sections[name] = new(Section)
		}
		return sections[name]
	}

	memberLines := map[string]int{}
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	current := anonymousSection
	n := 1
	for ; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			if err := check(line); err != nil {
				return nil, fmt.Errorf("line %d: %w", n, err)
			}
			continue
		}
		if n > MaxLines {
			return nil, fmt.Errorf("more than %d lines", MaxLines)
		}
		kind, rest := cutLine(line)
		var err error
		switch {
		case kind == "user" && rest != "":
			current = userPrefix + rest
		case kind == "group" && rest != "":
			current = groupPrefix + rest
			section(current)
		case kind == "member" && strings.HasPrefix(current, groupPrefix):
			s := section(current)
			s.Members = append(s.Members, rest)
			memberLines[rest] = n
			err = checkMember(rest)
		default:
			name := current
			if kind == "pattern" {
				name = patternSection
			}
			s := section(name)
			s.Rules = append(s.Rules, line)
			s.lines = append(s.lines, n)
			err = new(rules).add(kind, rest, n) // only to validate the rule
		}
		if misleading := check(line); misleading != nil {
			err = misleading // it also explains a syntax error better
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
	}
	if err := lines.Err(); errors.Is(err, bufio.ErrTooLong) {
		return nil, fmt.Errorf("line %d: longer than %d bytes", n, maxLineBytes)
	} else if err != nil {
		return nil, err
	}

	for name, line := range memberLines {
		if sections[groupPrefix+name] != nil {
			return nil, fmt.Errorf("line %d: %s is a group; groups cannot be nested", line, name)
		}
	}
	return sections, nil
}

func cutLine(line string) (kind, rest string) {
	kind, rest, _ = strings.Cut(strings.TrimSpace(line), " ")
	return kind, strings.TrimSpace(rest)
}

// RuleName returns the queue pattern or topic filter in a line of an ACL file, or the zero value if it has none.
func RuleName(line string) match.Name {
	u, err := parseRule(cutLine(line))
	if err != nil {
		return match.Name{}
	}
	return match.Name{Text: u.pattern, Topic: !u.queue}
}

// Denies reports whether a line of an ACL file is a deny rule.
func Denies(line string) bool {
	u, err := parseRule(cutLine(line))
	return err == nil && u.deny
}

func checkMember(name string) error {
	if name == "" || strings.ContainsAny(name, " \t\n") {
		return errors.New("a member line must name one user, without spaces")
	}
	return nil
}

// Check returns an error unless s is a valid section with the given name. No rule can affect another section.
func (s *Section) Check(name string) error {
	_, err := s.compile(name)
	return err
}

func validSectionName(name string) bool {
	kind, rest, _ := strings.Cut(name, ":")
	if kind == "user" || kind == "group" {
		return rest != "" && rest == strings.TrimSpace(rest) && !strings.Contains(rest, "\n")
	}
	return name == anonymousSection || name == patternSection
}

func (s *Section) compile(name string) (*rules, error) {
	if !validSectionName(name) {
		return nil, fmt.Errorf("invalid name %.100q: use user:NAME, user:*, group:NAME, anonymous or pattern", name)
	}
	if len(s.Members) > 0 && !strings.HasPrefix(name, groupPrefix) {
		return nil, errors.New("only a group can have members")
	}
	for _, member := range s.Members {
		if err := checkMember(member); err != nil {
			return nil, fmt.Errorf("member %.100q: %w", member, err)
		}
	}
	r := &rules{members: slices.Compact(slices.Sorted(slices.Values(s.Members)))}
	for i, line := range s.Rules {
		n := i + 1
		if i < len(s.lines) {
			n = s.lines[i]
		}
		var err error
		switch kind, rest := cutLine(line); {
		case len(line) > maxLineBytes || strings.Contains(line, "\n"):
			err = fmt.Errorf("a rule must be one line of at most %d bytes", maxLineBytes)
		case (kind == "pattern") != (name == patternSection):
			err = errors.New(`pattern rules apply to all clients; put them, and no others, under the name "pattern"`)
		case !slices.Contains([]string{"queue", "topic", "pattern", "bridge"}, kind):
			err = errors.New("a rule must start with queue, topic or bridge")
		default:
			err = r.add(kind, rest, n)
		}
		if err != nil {
			return nil, fmt.Errorf("rule %.100q: %w", line, err)
		}
	}
	return r, nil
}
