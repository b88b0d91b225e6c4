package filter

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core/match"
)

// Document holds the values of a message that a policy can test. A nil Document matches no policy.
type Document map[string]any

// AddAttribute adds a message attribute with a data type such as "Number" or "String.Array". Binary attributes and values
// that are invalid for their type are left out.
func (d Document) AddAttribute(name, dataType string, value []byte) {
	var list []any
	switch base, _, _ := strings.Cut(dataType, "."); {
	case base == "Binary":
	case base == "Number":
		if n, err := strconv.ParseFloat(string(value), 64); err == nil {
			d[name] = n
		}
	case dataType != "String.Array":
		d[name] = string(value)
	case json.Unmarshal(value, &list) == nil:
		d[name] = list
	}
}

// ParsedBytes estimates the memory that ParseBody or AddAttribute needs for a JSON text, which can be over 100 times the
// length of the text.
func ParsedBytes(text []byte) int {
	const valueBytes, objectBytes, stackBytesPerLevel = 48, 384, 1 << 10
	n, depth, deepest, dots := len(text), 0, 0, 0
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"':
			for dots, i = 0, i+1; i < len(text) && text[i] != '"'; i++ {
				if text[i] == '\\' {
					i++
				}
				if i < len(text) && (text[i] == '.' || text[i] == 'u' && text[i-1] == '\\') { // \u002e is a dot too
					dots++
				}
			}
		case ':':
			n += valueBytes + min(dots, maxDepth)*objectBytes
		case '{':
			n += objectBytes - valueBytes
			fallthrough
		case '[':
			n, depth, deepest = n+valueBytes, depth+1, max(deepest, depth+1)
		case '}', ']':
			depth--
		case ',':
			n += valueBytes
		}
	}
	return n + deepest*stackBytesPerLevel
}

// ParseBody returns the document for a message body, or nil if the body is not a JSON object.
func ParseBody(body []byte) Document {
	var d map[string]any
	if json.Unmarshal(body, &d) != nil {
		return nil
	}
	splitKeys(d)
	return d
}

// splitKeys replaces every key such as "a.b" with nested objects.
func splitKeys(v any) {
	switch v := v.(type) {
	case []any:
		for _, element := range v {
			splitKeys(element)
		}
	case map[string]any:
		var dotted []string
		for name, value := range v {
			splitKeys(value)
			if strings.Contains(name, ".") {
				dotted = append(dotted, name)
			}
		}
		slices.Sort(dotted)
		for _, name := range dotted {
			value := v[name]
			delete(v, name)
			insert(v, strings.SplitN(name, ".", maxDepth), value)
		}
	}
}

// insert stores a value under a path. Where the path has a value already, an array holds both.
func insert(m map[string]any, path []string, value any) {
	old, taken := m[path[0]]
	if child, ok := old.(map[string]any); ok && len(path) > 1 {
		insert(child, path[1:], value)
		return
	}
	if len(path) > 1 {
		child := make(map[string]any, 1)
		insert(child, path[1:], value)
		value = child
	}
	if list, ok := old.([]any); ok {
		value = append(list, value)
	} else if taken {
		value = []any{old, value}
	}
	m[path[0]] = value
}

// Cost returns the steps that Match needs for a document without arrays or long strings. It is 0 for a nil Policy.
func (p *Policy) Cost() int {
	if p == nil {
		return 0
	}
	return p.cost
}

// Match reports whether the policy accepts a message, and subtracts its work from *steps. If that becomes negative, Match
// stops, and its result is meaningless.
func (p *Policy) Match(d Document, steps *int) bool { return d != nil && p.root.match(d, steps) }

// match tests an object of the message, which is nil if the message lacks it.
func (o *object) match(m map[string]any, steps *int) bool {
	for i := range o.fields {
		f := &o.fields[i]
		found, matched := false, false
		if v, ok := m[f.name]; ok {
			matched = f.match(v, &found, steps)
		}
		*steps--
		if !found {
			matched = f.missing || f.nested != nil && f.nested.match(nil, steps)
		}
		if !matched {
			return false
		}
	}
	return o.alternatives == nil || slices.ContainsFunc(o.alternatives, func(a *object) bool { return a.match(m, steps) })
}

// match tests a value, or each element if it is an array. It sets *found if there is a value of the kind that f tests:
// an object for nested keys, and anything else for conditions.
func (f *field) match(v any, found *bool, steps *int) bool {
	switch v := v.(type) {
	case []any:
		for _, element := range v {
			*steps--
			if *steps < 0 || f.match(element, found, steps) {
				return *steps >= 0
			}
		}
		return false
	case map[string]any:
		*found = *found || f.nested != nil
		return f.nested != nil && f.nested.match(v, steps)
	}
	*found = *found || f.nested == nil
	s, _ := v.(string)
	for _, c := range f.conditions {
		*steps--
		if c.bytesPerStep > 0 {
			*steps -= len(s) / c.bytesPerStep
		}
		if *steps < 0 || c.test(v) {
			return *steps >= 0
		}
	}
	return false
}

// matchWildcard reports whether s matches a pattern in which * stands for any text.
func matchWildcard(s, pattern string) bool { return match.Glob(pattern, s) }
