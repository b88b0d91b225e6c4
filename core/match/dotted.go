package match

import (
	"net/url"
	"slices"
	"strings"
)

// Dotted names and topics correspond one to one. Most characters are the same in both, including '%'. A character that
// is special in only one syntax is percent-encoded there, in upper case, and stands for itself in the other syntax.
const (
	specialInTopic  = "/+#"
	specialInDotted = ".,?" // a comma separates destinations, and a question mark starts their options
)

const hex = "0123456789ABCDEF"

// ParseDotted converts an ActiveMQ-style name to a topic filter, for example "a.*.>" to "a/+/#". In the name, '*'
// matches one level, and a final '>' matches all remaining levels. The wild result reports whether the name has a
// wildcard. The name must not be a list or have options.
func ParseDotted(name string) (filter string, wild, ok bool) {
	filter, _, wild, ok = parseDotted(name, false)
	return filter, wild, ok
}

// ParseRoutingPattern converts a RabbitMQ-style dotted name to a topic filter. Unlike [ParseDotted], it treats the
// level '#' as a wildcard for any number of levels.
//
// A topic filter allows '#' only at the end, so it cannot express a name such as a.#.b exactly. For that name, the
// function returns the filter a/#, which matches too many topics, and the pattern a/#/b. The caller subscribes with the
// filter and checks each topic against the pattern with [MatchesRoutingPattern]. If the filter alone is exact, the
// pattern is empty.
func ParseRoutingPattern(name string) (filter, pattern string, wild, ok bool) {
	return parseDotted(name, true)
}

func parseDotted(name string, hashIsWild bool) (filter, pattern string, wild, ok bool) {
	for strings.HasSuffix(name, ".>.>") || name == ">.>" { // ActiveMQ ignores a repeated final wildcard
		name = name[:len(name)-len(".>")]
	}
	b := make([]byte, 0, len(name)+1)
	for rest, more := swapDollar(name, "."), true; more; b = append(b, '/') {
		var level string
		switch level, rest, more = strings.Cut(rest, "."); {
		case level == ">" && more:
			return "", "", false, false
		case level == "*":
			b = append(b, '+')
			wild = true
		case level == ">", level == "#" && hashIsWild:
			b = append(b, '#')
			wild = true
		case isWildcardText(level):
			b = appendLevel(b, level, "", "*>")
		default:
			b = appendLevel(b, level, specialInTopic, specialInDotted)
		}
	}
	filter = string(b[:len(b)-1])
	ok = CheckFilter(strings.ReplaceAll(filter, "#", "+")) == nil
	if i := strings.Index(filter, "#/"); i >= 0 {
		pattern = filter
		filter = filter[:i+1]
	}
	return filter, pattern, wild, ok
}

// AppendDotted appends the dotted name of a topic or filter. It is the inverse of [ParseDotted].
func AppendDotted(b []byte, filter string) []byte {
	for level := range strings.SplitSeq(swapDollar(filter, "/"), "/") {
		switch {
		case level == "+":
			b = append(b, '*')
		case level == "#":
			b = append(b, '>')
		case isWildcardText(level):
			b = appendLevel(b, level, "*>", "")
		default:
			b = appendLevel(b, level, specialInDotted, specialInTopic)
		}
		b = append(b, '.')
	}
	return b[:len(b)-1]
}

// appendLevel appends a level, with the characters in escape encoded once more and those in unescape once less.
//
// The forms of a character are "/", "%2F", "%252F" and so on. Shifting all of them keeps different levels different,
// without encoding any other percent sign.
func appendLevel(b []byte, level, escape, unescape string) []byte {
	if !strings.ContainsAny(level, "%*>"+specialInTopic+specialInDotted) {
		return append(b, level...)
	}
	for level != "" {
		c, n := encodedChar(level)
		more := strings.IndexByte(escape, c) >= 0
		less := strings.IndexByte(unescape, c) >= 0
		switch {
		case more && n == 1:
			b = append(b, '%', hex[c>>4], hex[c&15])
		case more:
			b = append(append(b, "%25"...), level[1:n]...)
		case less && n <= len("%2F"):
			b = append(b, c)
		case less:
			b = append(append(b, '%'), level[len("%25"):n]...)
		default:
			b = append(b, level[:n]...)
		}
		level = level[n:]
	}
	return b
}

// encodedChar returns the first character of s, which may be percent-encoded any number of times, and its length in s.
func encodedChar(s string) (c byte, n int) {
	if s[0] != '%' {
		return s[0], 1
	}
	for n = 1; strings.HasPrefix(s[n:], "25"); {
		n += 2
	}
	if len(s) >= n+2 {
		if high, low := strings.IndexByte(hex, s[n]), strings.IndexByte(hex, s[n+1]); high >= 0 && low >= 0 {
			return byte(high<<4 | low), n + 2
		}
	}
	return '%', n
}

// isWildcardText reports whether a level is '*' or '>' in any encoding. Within a longer level, these are not special.
func isWildcardText(level string) bool {
	if level == "" {
		return false
	}
	c, n := encodedChar(level)
	return n == len(level) && (c == '*' || c == '>')
}

// swapDollar exchanges a leading "$" and "%24". A dotted name that starts with '$' is thus an ordinary topic, which
// wildcards match, as in ActiveMQ. The broker's own system topics keep their names, so that frontends can refuse them.
func swapDollar(name, separator string) string {
	for _, swap := range [...][2]string{{"$", "%24"}, {"%24", "$"}} {
		if rest, ok := strings.CutPrefix(name, swap[0]); ok {
			first, _, _ := strings.Cut(rest, separator)
			if !slices.Contains([]string{"SYS", "share", "queue", "temp", "exchange"}, first) {
				return swap[1] + rest
			}
		}
	}
	return name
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
			p = nextP
			retryP = nextP
			retryT = t
		case p <= len(pattern) && (want == "+" || want == got):
			p = nextP
			t = nextT
		case retryP < 0:
			return false
		default: // let the latest '#' match one more level
			_, retryT = levelAt(topic, retryT)
			p = retryP
			t = retryT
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
