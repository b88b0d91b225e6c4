package selector

import (
	"errors"
	"fmt"
	"strings"
)

// Limits on a selector.
const (
	MaxTextBytes    = 8 << 10  // length of the whole selector
	maxDepth        = 64       // nesting of parentheses, NOT and unary signs
	maxPatternBytes = 512      // length of a LIKE pattern
	MaxCost         = 64 << 10 // see Selector.Cost
	CheapBytes      = 256      // parsing a longer selector can cost much more than an ordinary request
	fanoutSteps     = 32       // the cost that counts as 1 toward quotas.fanout; see quota.FanoutWeight
)

// ErrSyntax is wrapped by every error that Parse returns.
var ErrSyntax = errors.New("invalid selector")

// Selector is a parsed selector. A nil Selector selects all messages.
type Selector struct {
	text        string
	root        *node
	cost, bytes int // see Cost and MemoryBytes
	// requirements let a Screen reject most messages without evaluating root.
	requirements []requirement
	// topic is set only in a selector created by ByTopic. Match then calls it instead of evaluating the root
	// expression.
	topic func(string) bool
}

// TopicName is a special attribute name that stands for a message's topic. Selectors made by [ByTopic] look it up.
const TopicName = "\x00topic"

// ByTopic returns a selector that matches a message if accept(topic) returns true. The key identifies the selector, so
// two selectors with the same key must accept the same topics.
func ByTopic(key string, accept func(topic string) bool) *Selector {
	return &Selector{text: TopicName + key, topic: accept}
}

// TopicOutside is the prefix of a pseudo-header with which a selector can test a message's topic. The header's full
// name is this prefix followed by a topic pattern. Its value is NULL if the topic matches the pattern, so the condition
// "$topic-outside:PATTERN" IS NULL selects the matching messages.
const TopicOutside = "$topic-outside:"

// WithTopicPattern returns a selector that requires a message to match s and the message's topic to match pattern. If
// pattern is empty, the result is s. Unlike a selector from [ByTopic], the new selector can be stored as text.
func (s *Selector) WithTopicPattern(pattern string) (*Selector, error) {
	if pattern == "" {
		return s, nil
	}
	return s.andIsNull(TopicOutside + pattern)
}

// Destination is the prefix of the name under which a selector looks up JMSDestination. The rest of the name is the URI
// from [Selector.WithDestination], if any.
const Destination = "\x00destination:"

// destinationMarker starts a pseudo-header whose name stores that URI in a selector's text. Its value is always NULL.
const destinationMarker = "$destination:"

// WithDestination returns a selector for the destination with the given URI, such as "queue://orders". A stored message
// does not name the queue that it is in, so JMSDestination needs the URI. If s does not use that header, or
// the URI is empty, the result is s.
func (s *Selector) WithDestination(uri string) (*Selector, error) {
	if uri == "" || !strings.Contains(s.Text(), "JMSDestination") {
		return s, nil
	}
	return s.andIsNull(destinationMarker + uri)
}

// SameTopicPattern reports whether two selector texts have the same topic pattern (see [Selector.WithTopicPattern]). It
// also returns true if neither has a pattern.
func SameTopicPattern(a, b string) bool {
	_, a, _ = strings.Cut(a, TopicOutside)
	_, b, _ = strings.Cut(b, TopicOutside)
	return a == b
}

// ActiveMQ lets a selector start with these prefixes to turn on optional behavior.
const (
	prefixConvert    = "convert_string_expressions:"
	prefixHyphenated = "hyphenated_props:"
)

// Parse compiles a selector. For blank text it returns nil, which selects all messages. Errors wrap ErrSyntax
// and include the 1-based byte position.
func Parse(text string) (*Selector, error) {
	if len(text) > MaxTextBytes {
		return nil, fmt.Errorf("%w: too long: %d bytes, limit %d", ErrSyntax, len(text), MaxTextBytes)
	}
	p := parser{lexer: lexer{text: text}}
	p.skipPrefixes()
	if strings.Trim(text[p.at:], whitespace) == "" {
		return nil, nil
	}
	root, err := p.parse()
	if err != nil {
		return nil, err
	}
	name := Destination
	if p.marker != nil {
		name = name + p.marker.name[len(destinationMarker):]
		*p.marker = node{op: opLiteral}
	}
	if p.jms {
		root.applyJMSRules(!p.convert)
	}
	for _, n := range p.destinations {
		n.name = name
	}
	s := &Selector{text: text, root: root, bytes: 2 * len(text)}
	s.measure(root)
	s.collectRequirements(root)
	if s.cost > MaxCost {
		return nil, fmt.Errorf("%w: too costly: it counts %d toward quotas.fanout, limit %d; "+
			"use IN, or fewer LIKE conditions",
			ErrSyntax, (s.cost+fanoutSteps-1)/fanoutSteps, MaxCost/fanoutSteps)
	}
	return s, nil
}

func (p *parser) skipPrefixes() {
	for {
		rest := p.text[p.at:]
		trimmed := strings.TrimLeft(rest, whitespace)
		switch {
		case strings.HasPrefix(trimmed, prefixConvert):
			p.at += len(rest) - len(trimmed) + len(prefixConvert)
			p.convert = true
		case strings.HasPrefix(trimmed, prefixHyphenated):
			p.at += len(rest) - len(trimmed) + len(prefixHyphenated)
			p.hyphens = true
		default:
			return
		}
	}
}

// Text returns the selector's source text.
func (s *Selector) Text() string {
	if s == nil {
		return ""
	}
	return s.text
}

// Equality looks for a condition of the form name = 'text' that a message must satisfy to be selected. Callers use the
// condition to index selectors by value. ok is false if the selector has no such condition.
func (s *Selector) Equality() (name, text string, ok bool) {
	if s == nil || s.topic != nil {
		return "", "", false
	}
	return s.root.equality()
}

func (n *node) equality() (name, text string, ok bool) {
	switch n.op {
	case opAnd:
		if name, text, ok = n.a.equality(); ok {
			return name, text, true
		}
		return n.b.equality()
	case opEqual:
		a := n.a
		b := n.b
		if b.op == opName {
			a, b = b, a
		}
		if a.op != opName || b.op != opLiteral || b.value.kind != kindString {
			return "", "", false
		}
		// A string that looks like a number cannot be indexed by its text. For example, x = '7' also matches a message
		// in which x is the number 7.0. The same holds for 'true' and the booleans of a JMS message.
		_, isBool := b.value.boolean()
		if _, isNumber := b.value.number(); !isNumber && !(isBool && strings.HasPrefix(a.name, JMSName)) {
			return a.name, b.value.text, true
		}
	}
	return "", "", false
}

// Match reports whether a message is selected. The get function looks up a header or property of the message and
// returns false if it is missing. Repeated lookups must return the same result.
//
// Match subtracts its work from *steps, and get may do the same. If *steps becomes negative, Match stops early and
// returns false. See [Selector.Cost] for the unit.
func (s *Selector) Match(get func(name string) (Value, bool), steps *int) bool {
	if s != nil && s.topic != nil {
		v, _ := get(TopicName)
		return s.topic(v.text)
	}
	if s == nil {
		return true
	}
	return condition(s.root.eval(&evaluation{get, steps})).isTrue() && *steps >= 0
}
