// Package yamltext writes YAML in which every string reads back as itself, in parsers of YAML 1.1 and of YAML 1.2.
//
// The encoder of the YAML library does not ensure that: it leaves tabs, control characters and many strings that look like
// another type unquoted.
package yamltext

import (
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// indicators have a meaning at the start of an unquoted string.
const indicators = "-?:,[]{}#&*!|>'\"%@` "

// otherType matches what some parser reads as a null, a boolean, a number or a time, once underscores are removed.
var otherType = regexp.MustCompile(`^(?i:` +
	`~|=|null|true|false|yes|no|on|off|y|n|` +
	`[-+]?([0-9:,]*\.?[0-9]*(e[-+]?[0-9]+)?|0[box][-+.0-9a-fp]*|\.inf|\.nan)|` +
	`[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}([t ].*)?` +
	`)$`)

// String formats s as a key or a value on one line, outside of brackets. It adds quotes if they are necessary.
func String(s string) string {
	if needsQuotes(s) {
		return Quote(s)
	}
	return s
}

// Quote formats s in double quotes. It replaces invalid UTF-8, which YAML cannot express, with U+FFFD.
func Quote(s string) string {
	return strconv.Quote(strings.ToValidUTF8(s, "\ufffd")) // YAML has all of Go's escapes
}

func needsQuotes(s string) bool {
	switch {
	case s == "", !isPrintable(s):
		return true
	case strings.ContainsAny(s[:1], indicators), strings.HasPrefix(s, "..."):
		return true
	case strings.HasSuffix(s, " "), strings.HasSuffix(s, ":"):
		return true
	case strings.ContainsAny(s, `#\`), strings.Contains(s, ": "), strings.Contains(s, "<<"):
		return true
	}
	return otherType.MatchString(strings.ReplaceAll(s, "_", ""))
}

func isPrintable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !strconv.IsPrint(r) })
}

// fitsBlock reports whether s has several lines that can be written unchanged below "|". Parsers disagree about white
// space at the edges of such a block.
func fitsBlock(s string) bool {
	text := strings.TrimSuffix(s, "\n")
	if !strings.Contains(text, "\n") || text != strings.TrimSpace(text) {
		return false
	}
	for line := range strings.SplitSeq(text, "\n") {
		if !isPrintable(line) || strings.HasSuffix(line, " ") {
			return false
		}
	}
	return true
}
