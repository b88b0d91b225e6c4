package selector

import "strings"

// Portable returns a text with which a JMS consumer, also one of another broker, selects the same messages from a queue as
// s. It returns "" if s is nil or tests the message's topic.
func (s *Selector) Portable() string {
	if s == nil || s.topic != nil {
		return ""
	}
	prefixes, condition := splitPrefixes(s.text)
	strict := false
	for {
		inner, marker, ok := cutMarker(condition)
		if !ok {
			break
		}
		condition = inner
		strict = strict || marker == jmsMarker
	}
	switch {
	case strings.Contains(condition, TopicOutside):
		return ""
	case !strict && !strings.Contains(prefixes, prefixConvert):
		return prefixConvert + prefixes + condition
	}
	return prefixes + condition
}

// cutMarker undoes andIsNull for the markers of [ParseStrict] and [Selector.WithDestination].
func cutMarker(condition string) (inner, marker string, ok bool) {
	const separator = `) AND "`
	rest, ok := strings.CutSuffix(condition, `" IS NULL`)
	i := strings.LastIndex(rest, separator+"$")
	if !ok || i < 0 || rest[0] != '(' {
		return "", "", false
	}
	inner = rest[1:i]
	marker = rest[i+len(separator):]
	return inner, marker, marker == jmsMarker || strings.HasPrefix(marker, destinationMarker)
}

// Both returns the text of a selector that requires a message to match the selectors with the texts a and b. Either may be
// empty. A prefix of one text applies to the whole result.
func Both(a, b string) string {
	prefixesA, conditionA := splitPrefixes(a)
	prefixesB, conditionB := splitPrefixes(b)
	switch {
	case strings.Trim(conditionA, whitespace) == "":
		return b
	case strings.Trim(conditionB, whitespace) == "":
		return a
	}
	var prefixes string
	for _, prefix := range []string{prefixConvert, prefixHyphenated} { // ActiveMQ requires this order
		if strings.Contains(prefixesA+prefixesB, prefix) {
			prefixes += prefix
		}
	}
	return prefixes + "(" + conditionA + ") AND (" + conditionB + ")"
}

func splitPrefixes(text string) (prefixes, condition string) {
	p := parser{lexer: lexer{text: text}}
	p.skipPrefixes()
	return text[:p.at], text[p.at:]
}
