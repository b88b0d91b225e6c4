package selector

import (
	"regexp"
	"regexp/syntax"
	"strings"
)

// maxRegexSize is the largest result of regexSize that a selector can pay for.
const maxRegexSize = MaxCost / typicalValueBytes

// maxUnicodeClasses limits the uses of \p and \P in one selector. Each takes as long to compile as a large pattern.
const maxUnicodeClasses = 8

// regex is the compiled pattern of a call of REGEX.
type regex struct {
	*regexp.Regexp
	size  int // steps for each byte of a value
	bytes int // estimated memory
}

// call parses the arguments of a function whose name has been consumed. The only function is REGEX('pattern', value).
func (p *parser) call(name token) (_ *node, err error) {
	if !strings.EqualFold(name.text, "REGEX") {
		return nil, syntaxError(name.at, "the function %.40s is not supported: use REGEX, LIKE or IN", name.text)
	}
	if err := p.advance(); err != nil {
		return nil, err
	}
	n := &node{op: opRegex}
	if p.token.kind != tokenString {
		return nil, p.unexpected("a pattern in quotes")
	}
	p.classes += strings.Count(strings.ToLower(p.token.text), `\p`)
	if p.classes > maxUnicodeClasses {
		return nil, syntaxError(p.token.at, "too many Unicode classes, limit %d", maxUnicodeClasses)
	}
	if n.regex, err = newRegex(p.token); err == nil {
		err = p.advance()
	}
	if err == nil {
		err = p.expect(",")
	}
	if err == nil {
		err = p.nest()
	}
	if err != nil {
		return nil, err
	}
	defer func() { p.depth-- }()
	if n.a, err = p.primary(); err != nil {
		return nil, err
	}
	return n, p.expect(")")
}

// newRegex compiles a pattern. It first refuses those that would take long to compile, which even a short one can.
func newRegex(t token) (*regex, error) {
	if len(t.text) > maxPatternBytes {
		return nil, syntaxError(t.at, "pattern is too long: %d bytes, limit %d", len(t.text), maxPatternBytes)
	}
	for _, end := range strings.Split(t.text, "-")[1:] {
		// To ignore case, the parser visits every character of a range.
		if strings.Contains(t.text, "(?") && (end >= "\u0800" || strings.HasPrefix(end, `\x{`)) {
			return nil, syntaxError(t.at, "a pattern with flags cannot have a range that ends above U+07FF or in \\x{")
		}
	}
	tree, err := syntax.Parse(t.text, syntax.Perl)
	if err != nil {
		return nil, syntaxError(t.at, "%v (patterns use the RE2 syntax)", err)
	}
	size, runes := regexSize(tree)
	if size > maxRegexSize {
		return nil, syntaxError(t.at, "pattern is too complex: about %d states, limit %d", size, maxRegexSize)
	}
	compiled, err := regexp.Compile(t.text)
	if err != nil {
		return nil, syntaxError(t.at, "%v", err)
	}
	return &regex{Regexp: compiled, size: size, bytes: 512 + 128*size + 8*runes}, nil
}

// regexSize estimates the number of states of a compiled pattern, and the length of their character tables.
func regexSize(re *syntax.Regexp) (size, runes int) {
	if re.Op == syntax.OpLiteral {
		return len(re.Rune), len(re.Rune)
	}
	size = 1
	runes = len(re.Rune)
	for _, sub := range re.Sub {
		s, r := regexSize(sub)
		size = size + s
		runes = runes + r
	}
	copies := max(re.Min, re.Max, 1)
	return size * copies, runes * copies
}

// evalRegex reports whether the pattern occurs in v. As in ActiveMQ, the result is false for a missing value.
func (n *node) evalRegex(e *evaluation, v Value) Value {
	return Bool(v.kind == kindString && e.spend(n.regex.size*len(v.text)) && n.regex.MatchString(v.text))
}
