package selector

import (
	"strings"
	"unicode/utf8"
)

// pattern is a LIKE pattern, split into segments at each % wildcard.
type pattern struct {
	segments []segment
}

// segment is a piece of a LIKE pattern that contains no % wildcard. It is split into literal parts at each _ wildcard,
// which matches one rune. For example, "ab_c" has the parts "ab" and "c".
type segment struct {
	parts  []string
	finder *finder // nil if the segment has no _ wildcard
}

// newPattern compiles a LIKE pattern. The escape argument is the ESCAPE character, or -1 if there is none. newPattern
// returns false if the pattern ends in the middle of an escape sequence.
func newPattern(text string, escape rune) (pattern, bool) {
	var p pattern
	var one segment
	var part strings.Builder
	end := func() {
		one.parts = append(one.parts, part.String())
		part.Reset()
	}
	escaped := false
	for _, r := range text {
		switch {
		case escaped:
			part.WriteRune(r)
			escaped = false
		case r == escape:
			escaped = true
		case r == '_':
			end()
		case r == '%':
			end()
			p.segments = append(p.segments, one)
			one = segment{}
		default:
			part.WriteRune(r)
		}
	}
	end()
	p.segments = append(p.segments, one)
	for i := range p.segments {
		if q := &p.segments[i]; len(q.parts) > 1 {
			q.finder = newFinder(q.parts)
		}
	}
	return p, !escaped
}

// match reports whether s matches. Segments are matched left to right without backtracking, so the time is
// linear in len(s).
func (p *pattern) match(s string) bool {
	last := len(p.segments) - 1
	n, ok := p.segments[0].prefix(s)
	if !ok {
		return false
	}
	if last == 0 {
		return n == len(s)
	}
	s = s[n:]
	for i := range p.segments[1:last] {
		if s, ok = p.segments[1+i].after(s); !ok {
			return false
		}
	}
	return p.segments[last].suffix(s)
}

// prefix reports whether s starts with text that matches the segment, and returns that text's length in bytes.
func (p *segment) prefix(s string) (int, bool) {
	n := 0
	for i, part := range p.parts {
		if i > 0 {
			_, size := utf8.DecodeRuneInString(s[n:])
			if size == 0 {
				return 0, false
			}
			n += size
		}
		if !strings.HasPrefix(s[n:], part) {
			return 0, false
		}
		n += len(part)
	}
	return n, true
}

// after returns the text that follows the segment's first match in s.
func (p *segment) after(s string) (string, bool) {
	if p.finder != nil {
		return p.finder.after(s)
	}
	_, rest, ok := strings.Cut(s, p.parts[0])
	return rest, ok
}

// suffix reports whether the segment matches at the end of s.
func (p *segment) suffix(s string) bool {
	for i := len(p.parts) - 1; ; i-- {
		rest, ok := strings.CutSuffix(s, p.parts[i])
		if !ok {
			return false
		}
		if i == 0 {
			return true
		}
		_, size := utf8.DecodeLastRuneInString(rest)
		if size == 0 {
			return false
		}
		s = rest[:len(rest)-size]
	}
}
