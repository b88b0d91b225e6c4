package match

import "strings"

// Covers reports whether the first filter matches every topic that the second one matches. For example, "a/#" covers
// "a/+". Both must be valid filters or topics.
func Covers(filter, other string) bool {
	if strings.HasPrefix(other, "$") && isWild(filter) {
		return false
	}
	filter = normalize(filter)
	other = normalize(other)
	for {
		have, filterRest, filterMore := strings.Cut(filter, "/")
		if have == "#" {
			return true
		}
		want, otherRest, otherMore := strings.Cut(other, "/")
		switch {
		case want == "#", have != "+" && have != want:
			return false
		case !otherMore:
			return !filterMore || filterRest == "#"
		case !filterMore:
			return false
		}
		filter = filterRest
		other = otherRest
	}
}

// Overlap reports whether some topic matches both filters, which must be valid.
func Overlap(a, b string) bool {
	if isWild(a) && strings.HasPrefix(b, "$") {
		return false
	}
	if isWild(b) && strings.HasPrefix(a, "$") {
		return false
	}
	a, b = normalize(a), normalize(b)
	for {
		x, aRest, aMore := strings.Cut(a, "/")
		y, bRest, bMore := strings.Cut(b, "/")
		switch {
		case x == "#", y == "#":
			return true
		case x != y && x != "+" && y != "+":
			return false
		case !aMore && !bMore:
			return true
		case !aMore:
			return bRest == "#"
		case !bMore:
			return aRest == "#"
		}
		a = aRest
		b = bRest
	}
}

// isWild reports whether a filter begins with a wildcard.
func isWild(filter string) bool {
	return strings.HasPrefix(filter, "+") || strings.HasPrefix(filter, "#")
}

// normalize rewrites "#" as "+/#" and "/#" as "/+/#", which match the same topics.
//
// Usually '#' can match zero levels. In "#" and "/#" it must match at least one, because a topic cannot be empty. The
// added '+' stands for that required level.
func normalize(filter string) string {
	switch filter {
	case "#":
		return "+/#"
	case "/#":
		return "/+/#"
	}
	return filter
}
