package match

import (
	"net/url"
	"strings"
)

// ParseDotted converts an ActiveMQ-style name to a topic filter, for example "a.*.>" to "a/+/#". In the name, '*'
// matches one level, and a final '>' or '#' matches all remaining levels. The wild result reports whether the name has
// a wildcard.
func ParseDotted(name string) (filter string, wild, ok bool) {
	filter, pattern, wild, ok := ParseRoutingPattern(name)
	return filter, wild, ok && pattern == ""
}

// ParseRoutingPattern converts a RabbitMQ-style dotted name to a topic filter. Unlike [ParseDotted], it allows '#' at
// any level.
//
// A topic filter allows '#' only at the end, so it cannot express a name such as a.#.b exactly. For that name, the
// function returns the filter a/#, which matches too many topics, and the pattern a/#/b. The caller subscribes with the
// filter and checks each topic against the pattern with [MatchesRoutingPattern]. If the filter alone is exact, the
// pattern is empty.
func ParseRoutingPattern(name string) (filter, pattern string, wild, ok bool) {
	levels := strings.Split(strings.ReplaceAll(name, ".", "/"), "/")
	for i, level := range levels {
		switch {
		case level == "*":
			levels[i], wild = "+", true
		case level == ">" || level == "#":
			if level == ">" && i < len(levels)-1 {
				return "", "", false, false
			}
			levels[i], wild = "#", true
		default:
			// Decode percent escapes, but keep "+" and "#" encoded, because a topic cannot contain those two
			// characters.
			levels[i] = strings.ReplaceAll(strings.ReplaceAll(Unescape(level), "+", "%2B"), "#", "%23")
		}
	}
	filter = strings.Join(levels, "/")
	ok = CheckFilter(strings.ReplaceAll(filter, "#", "+")) == nil
	if i := strings.Index(filter, "#/"); i >= 0 {
		filter, pattern = filter[:i+1], filter
	}
	return filter, pattern, wild, ok
}

// MatchesRoutingPattern reports whether a topic matches a filter that can have '#' at any level.
func MatchesRoutingPattern(pattern, topic string) bool {
	p, t := 0, 0            // offsets of the next level in pattern and in topic
	retryP, retryT := -1, 0 // offsets at which to retry after a mismatch; set at the latest '#'
	for t <= len(topic) {
		want, nextP := levelAt(pattern, p)
		got, nextT := levelAt(topic, t)
		switch {
		case want == "#":
			p, retryP, retryT = nextP, nextP, t
		case p <= len(pattern) && (want == "+" || want == got):
			p, t = nextP, nextT
		case retryP < 0:
			return false
		default: // let the latest '#' match one more level
			_, retryT = levelAt(topic, retryT)
			p, t = retryP, retryT
		}
	}
	for p <= len(pattern) {
		var want string
		if want, p = levelAt(pattern, p); want != "#" {
			return false
		}
	}
	return true
}

// levelAt returns the topic level that starts at the given offset in s, and the offset of the next level. After the
// last level, the returned offset exceeds len(s).
func levelAt(s string, offset int) (level string, next int) {
	level, _, _ = strings.Cut(s[min(offset, len(s)):], "/")
	return level, offset + len(level) + 1
}

// Unescape decodes percent escapes. A name with an invalid escape is returned unchanged.
func Unescape(name string) string {
	if strings.IndexByte(name, '%') < 0 {
		return name
	}
	if decoded, err := url.PathUnescape(name); err == nil {
		return decoded
	}
	return name
}
