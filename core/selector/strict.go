package selector

import "strings"

// JMSName is the prefix of every name that a selector from [ParseStrict] looks up. The prefix asks for the header or
// property as a JMS consumer receives it.
const JMSName = "\x00jms:"

// jmsMarker is a pseudo-header whose presence in a selector's text selects the rules of [ParseStrict]. Its value is
// always NULL.
const jmsMarker = "$jms-rules"

// ParseStrict compiles a selector that follows the JMS rules exactly: a string never converts to a number or boolean,
// so the string "2" does not match x > 1. As in ActiveMQ, the prefix "convert_string_expressions:" turns conversion
// back on.
//
// The result's [Selector.Text] records the mode, so passing that text to [Parse] gives an equivalent selector.
func ParseStrict(text string) (*Selector, error) {
	s, err := Parse(text)
	if s == nil {
		return nil, err
	}
	return s.andIsNull(jmsMarker)
}

// StrictSource returns the text that [ParseStrict] was given, from the [Selector.Text] of its result. It returns any other
// text unchanged.
func StrictSource(text string) string {
	p := parser{lexer: lexer{text: text}}
	p.skipPrefixes()
	inner, opened := strings.CutPrefix(text[p.at:], "(")
	inner, marked := strings.CutSuffix(inner, `) AND "`+jmsMarker+`" IS NULL`)
	if !opened || !marked {
		return text
	}
	return text[:p.at] + inner
}

// andIsNull returns a selector that requires a message to match s and to lack the named header. s may be nil.
func (s *Selector) andIsNull(name string) (*Selector, error) {
	text := `"` + strings.ReplaceAll(name, `"`, `""`) + `" IS NULL`
	if s != nil {
		p := parser{lexer: lexer{text: s.text}}
		p.skipPrefixes()
		text = s.text[:p.at] + "(" + s.text[p.at:] + ") AND " + text
	}
	return Parse(text)
}

// applyJMSRules adds the prefix JMSName to the identifiers in the tree. If strict is set, it also turns off the
// conversion of strings.
func (n *node) applyJMSRules(strict bool) {
	if n == nil {
		return
	}
	switch {
	case n.op != opName:
	case n.name == jmsMarker:
		*n = node{op: opLiteral} // NULL, even if a message has a property of this name
	case !strings.HasPrefix(n.name, TopicOutside):
		n.name = JMSName + n.name
	}
	n.strict = strict
	n.value.strict = strict
	for i := range n.list {
		n.list[i].strict = strict
	}
	n.a.applyJMSRules(strict)
	n.b.applyJMSRules(strict)
	n.c.applyJMSRules(strict)
}
