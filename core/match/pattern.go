package match

import (
	"errors"
	"slices"
	"strings"
)

// Pattern matches queue or topic names with ActiveMQ's wildcards: "*" matches one level, and a final ">" matches zero
// or more. If the pattern contains a slash, slashes separate its levels. Otherwise dots do.
type Pattern struct {
	levels    []string
	separator string
}

// ParsePattern parses a pattern such as "orders.*.eu" or "sensors/>".
func ParsePattern(text string) (Pattern, error) {
	p := Pattern{separator: "."}
	if strings.Contains(text, "/") {
		p.separator = "/"
	}
	for _, prefix := range []string{"/queue/", "/topic/", "queue://", "topic://", "^"} {
		if strings.HasPrefix(text, prefix) {
			return p, errors.New("write a name with wildcards, such as orders.>, without the leading " + prefix)
		}
	}
	if p.separator == "." && strings.Contains(text, ",") {
		return p, errors.New("a pattern cannot be a comma-separated list")
	}
	p.levels = strings.Split(text, p.separator)
	for i, level := range p.levels {
		switch {
		case level == "+" || level == "#":
			return p, errors.New("use * instead of +, and > instead of #")
		case len(level) > 1 && strings.ContainsAny(level, "*>"):
			return p, errors.New("a wildcard must be a whole level, as in orders.* or orders.>")
		case level == ">" && i < len(p.levels)-1:
			return p, errors.New("> must be the last level")
		case level == "" && p.separator == ".":
			return p, errors.New("a level must not be empty")
		}
	}
	return p, nil
}

// LiteralPrefix returns the levels before the first wildcard, such as "orders.eu" for "orders.eu.*.new".
func (p Pattern) LiteralPrefix() string {
	levels := p.levels
	if i := slices.IndexFunc(levels, func(level string) bool { return level == "*" || level == ">" }); i >= 0 {
		levels = levels[:i]
	}
	return strings.Join(levels, p.separator)
}

// MatchesName reports whether p matches a queue name.
func (p Pattern) MatchesName(name string) bool { return p.matches(name, p.separator) }

// CoversFilter reports whether p matches every topic that a topic filter matches.
func (p Pattern) CoversFilter(filter string) bool {
	return p.matches(filter, "/") && (!strings.HasSuffix(filter, "#") ||
		p.levels[len(p.levels)-1] == ">" && len(p.levels) <= strings.Count(filter, "/")+1)
}

// Overlaps reports whether some name matches both patterns. It compares only their levels and ignores their separators.
func (p Pattern) Overlaps(other Pattern) bool {
	a, b := p.levels, other.levels
	for len(a) > 0 && len(b) > 0 && a[0] != ">" && b[0] != ">" && (a[0] == b[0] || a[0] == "*" || b[0] == "*") {
		a, b = a[1:], b[1:]
	}
	return len(a)+len(b) == 0 || len(a) > 0 && a[0] == ">" || len(b) > 0 && b[0] == ">"
}

func (p Pattern) matches(rest, separator string) bool {
	more := true
	for _, want := range p.levels {
		if want == ">" {
			return true
		}
		if !more || want != "*" && !strings.HasPrefix(rest, want) {
			return false
		}
		var level string
		if level, rest, more = strings.Cut(rest, separator); want != "*" && want != level {
			return false
		}
	}
	return !more
}
