package match

import (
	"net/url"
	"strings"
)

// ParseDotted converts an ActiveMQ-style name to a topic filter, for example "a.*.>" to "a/+/#". In the name, '*'
// matches one level, and a final '>' or '#' matches all remaining levels. The wild result reports whether the name has
// a wildcard.
func ParseDotted(name string) (filter string, wild, ok bool) {
	levels := strings.Split(strings.ReplaceAll(name, ".", "/"), "/")
	for i, level := range levels {
		switch {
		case level == "*":
			levels[i], wild = "+", true
		case level == ">" || level == "#":
			if i < len(levels)-1 {
				return "", false, false
			}
			levels[i], wild = "#", true
		default:
			// Topics cannot contain + or #, so these stay percent-encoded.
			levels[i] = strings.ReplaceAll(strings.ReplaceAll(Unescape(level), "+", "%2B"), "#", "%23")
		}
	}
	filter = strings.Join(levels, "/")
	return filter, wild, CheckFilter(filter) == nil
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
