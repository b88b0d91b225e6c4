package jolokia

import (
	"fmt"
	"slices"
	"strings"
)

// These limits bound the cost of parsing and matching an object name.
const (
	maxNameBytes  = 4096
	maxDelimiters = 64 // commas and quotes
)

type property struct{ key, value string }

// objectName is the name of an MBean, or a pattern for names; see javax.management.ObjectName.
type objectName struct {
	domain     string
	properties []property
	open       bool // the pattern allows further properties
}

func parseName(text string) (objectName, error) {
	invalid := func(reason string) (objectName, error) {
		return objectName{}, fmt.Errorf("invalid MBean name %.200q: %s", text, reason)
	}
	if len(text) > maxNameBytes || strings.Count(text, ",")+strings.Count(text, `"`) > maxDelimiters {
		return invalid("it is too long")
	}
	domain, rest, _ := strings.Cut(text, ":")
	n := objectName{domain: domain}
	for more := true; more; {
		var part string
		part, rest, more = cutProperty(rest)
		key, value, ok := strings.Cut(part, "=")
		_, repeated := n.lookUp(key)
		switch {
		case part == "*" && !n.open:
			n.open = true
		case !ok || key == "" || strings.ContainsAny(key, ":,*?\"\n") || !validValue(value):
			return invalid("use DOMAIN:KEY=VALUE,KEY=VALUE")
		case repeated:
			return invalid("a key is repeated")
		default:
			n.properties = append(n.properties, property{key, value})
		}
	}
	return n, nil
}

// cutProperty cuts text at the first comma outside of quotes.
func cutProperty(text string) (before, after string, found bool) {
	for i := 0; i < len(text); i += max(1, quotedLen(text[i:])) {
		if text[i] == ',' {
			return text[:i], text[i+1:], true
		}
	}
	return text, "", false
}

// quotedLen returns the length of the quoted value at the start of text, or 0 if there is none.
func quotedLen(text string) int {
	for i := 1; i < len(text) && text[0] == '"'; i++ {
		switch text[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
	return 0
}

func validValue(value string) bool {
	return quotedLen(value) == len(value) || !strings.ContainsAny(value, ":=\"\n")
}

func (n objectName) lookUp(key string) (string, bool) {
	for _, p := range n.properties {
		if p.key == key {
			return p.value, true
		}
	}
	return "", false
}

// patternFor returns the pattern that a property's value must match.
func (n objectName) patternFor(key string) string {
	if value, ok := n.lookUp(key); ok {
		return value
	}
	return "*"
}

func (n objectName) with(key, value string) objectName {
	n.properties = append(slices.Clip(n.properties), property{key, value})
	return n
}

func (n objectName) isPattern() bool {
	return n.open ||
		hasWildcard(n.domain) ||
		slices.ContainsFunc(n.properties, func(p property) bool { return hasWildcard(p.value) })
}

func (n objectName) matches(name objectName) bool {
	for _, p := range n.properties {
		if value, ok := name.lookUp(p.key); !ok || !glob(p.value, value) {
			return false
		}
	}
	return glob(n.domain, name.domain) && (n.open || len(n.properties) == len(name.properties))
}

// format returns the name as text. The canonical form has sorted keys.
func (n objectName) format(canonical bool) string {
	properties := slices.Clone(n.properties)
	if canonical {
		slices.SortFunc(properties, func(a, b property) int { return strings.Compare(a.key, b.key) })
	}
	var parts []string
	for _, p := range properties {
		parts = append(parts, p.key+"="+p.value)
	}
	if n.open {
		parts = append(parts, "*")
	}
	return n.domain + ":" + strings.Join(parts, ",")
}

func hasWildcard(text string) bool { return strings.ContainsAny(text, "*?") }

// glob reports whether text matches a pattern in which * stands for any characters and ? for one.
func glob(pattern, text string) bool {
	if pattern == "*" || pattern == text {
		return true
	}
	p := []rune(pattern)
	t := []rune(text)
	i := 0
	afterStar := 0
	resume := 0
	for j := 0; j < len(t); {
		switch {
		case i < len(p) && p[i] == '*':
			i++
			afterStar = i
			resume = j
		case i < len(p) && (p[i] == '?' || p[i] == t[j]):
			i = i + 1
			j = j + 1
		case afterStar > 0:
			resume++
			i = afterStar
			j = resume
		default:
			return false
		}
	}
	return strings.Trim(string(p[i:]), "*") == ""
}

// encodeName returns a destination's name as ActiveMQ writes it in an object name. Different names can have the same result.
func encodeName(name string) string {
	for _, r := range [...][2]string{
		{":", "_"}, {",", "_"}, {"'", "_"}, {`"`, "_"}, {"?", "&qe;"}, {"=", "&amp;"}, {"*", "&ast;"},
	} {
		name = strings.ReplaceAll(name, r[0], r[1])
	}
	return name
}

// literalPrefix returns a prefix of all destination names whose encoded form matches the pattern.
func literalPrefix(pattern string) string {
	return pattern[:strings.IndexAny(pattern+"*", "*?_&")]
}
