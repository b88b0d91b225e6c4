package match

import (
	"errors"
	"slices"
	"strings"
)

// Pattern matches queue or topic names with ActiveMQ's wildcards: "*" matches one level, and a final ">" matches zero
// or more. If the pattern contains a slash, slashes separate its levels. Otherwise dots do.
//
// If a "*" is only part of a level, as in "orders-*", the pattern is matched by [Glob] instead.
type Pattern struct {
	levels    []string
	separator string
	glob      string // the pattern's text if it is matched by Glob
}

// ParsePattern parses a pattern such as "orders.*.eu", "sensors/>" or "orders-*".
func ParsePattern(text string) (Pattern, error) {
	p := Pattern{separator: "."}
	if strings.Contains(text, "/") {
		p.separator = "/"
	}
	for _, prefix := range []string{"/queue/", "/topic/", "queue://", "topic://", "^"} {
		if strings.HasPrefix(text, prefix) {
			example := "orders.>"
			if name := withoutAddress(text); name != text {
				example = name
			}
			return p, errors.New("write a name or pattern, such as " + example + ", without the leading " + prefix)
		}
	}
	if p.separator == "." && strings.Contains(text, ",") {
		return p, errors.New("a pattern cannot be a comma-separated list")
	}
	p.levels = strings.Split(text, p.separator)
	partialWildcard := func(level string) bool { return len(level) > 1 && strings.Contains(level, "*") }
	if slices.ContainsFunc(p.levels, partialWildcard) {
		p.glob = text
	}
	for i, level := range p.levels {
		switch {
		case hasLevel(level, "+", "#"):
			return p, errors.New("use * instead of +, and > instead of #")
		case len(level) > 1 && strings.Contains(level, ">"):
			return p, errors.New("> must be a whole level, as in orders.>; to match a prefix, write orders-*")
		case level == ">" && p.glob != "":
			return p, errors.New("omit >, because a * within a level already matches any text, " +
				"including further levels")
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
	if i := slices.IndexFunc(levels, func(level string) bool { return strings.ContainsAny(level, "*>") }); i >= 0 {
		levels = levels[:i]
	}
	return strings.Join(levels, p.separator)
}

// MatchesName reports whether p matches a queue name.
func (p Pattern) MatchesName(name string) bool {
	if p.glob != "" {
		return Glob(p.glob, name)
	}
	return p.matches(name, p.separator)
}

// CoversFilter reports whether p matches every topic that a topic filter matches.
func (p Pattern) CoversFilter(filter string) bool {
	if p.glob != "" { // only a * can match the text of a wildcard, and "a/#" also stands for the topic "a"
		glob := strings.ReplaceAll(p.glob, p.separator, "/")
		return Glob(glob, filter) && Glob(glob, strings.TrimSuffix(filter, "/#"))
	}
	if !p.matches(filter, "/") {
		return false
	}
	if !strings.HasSuffix(filter, "#") {
		return true
	}
	return p.levels[len(p.levels)-1] == ">" && len(p.levels) <= strings.Count(filter, "/")+1
}

// Overlaps reports whether some name matches both patterns. It compares only their levels and ignores their separators.
// If either is matched by [Glob], it compares only the text before the first wildcard, and may wrongly report true.
func (p Pattern) Overlaps(other Pattern) bool {
	if p.glob != "" || other.glob != "" {
		x, xWild := p.start()
		y, yWild := other.start()
		xCovers := xWild && strings.HasPrefix(y, x)
		yCovers := yWild && strings.HasPrefix(x, y)
		return xCovers || yCovers
	}
	a := p.levels
	b := other.levels
	for len(a) > 0 && len(b) > 0 && a[0] != ">" && b[0] != ">" && (a[0] == b[0] || a[0] == "*" || b[0] == "*") {
		a = a[1:]
		b = b[1:]
	}
	aTakesRest := len(a) > 0 && a[0] == ">"
	bTakesRest := len(b) > 0 && b[0] == ">"
	return len(a)+len(b) == 0 || aTakesRest || bTakesRest
}

// start returns the text before the first wildcard, with slashes between levels, and whether there is a wildcard.
func (p Pattern) start() (text string, wild bool) {
	text, _, wild = strings.Cut(strings.ReplaceAll(strings.Join(p.levels, "/"), ">", "*"), "*")
	return text, wild
}

func (p Pattern) matches(rest, separator string) bool {
	more := true
	for _, want := range p.levels {
		if want == ">" {
			return true
		}
		mayMatch := want == "*" || strings.HasPrefix(rest, want)
		if !more || !mayMatch {
			return false
		}
		var level string
		if level, rest, more = strings.Cut(rest, separator); want != "*" && want != level {
			return false
		}
	}
	return !more
}
