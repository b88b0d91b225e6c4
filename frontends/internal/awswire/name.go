package awswire

import (
	"net/url"
	"strings"
)

// MaxGroupBytes is the maximum length of a MessageGroupId, MessageDeduplicationId or ReceiveRequestAttemptId.
const MaxGroupBytes = 128

// ValidName reports whether s consists of one or more ASCII letters, digits, hyphens and underscores.
func ValidName(s string) bool {
	for _, c := range []byte(s) {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' {
			return false
		}
	}
	return s != ""
}

// ValidGroup reports whether id consists of 1 to MaxGroupBytes ASCII letters, digits and punctuation characters.
func ValidGroup(id string) bool {
	return id != "" &&
		len(id) <= MaxGroupBytes &&
		!strings.ContainsFunc(id, func(r rune) bool { return r <= ' ' || r >= 0x7F })
}

// ValidURLBase reports whether s is an HTTP or HTTPS URL to which a path can be appended.
func ValidURLBase(s string) bool {
	u, err := url.Parse(s)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" &&
		u.RawQuery == "" && u.Fragment == "" && u.User == nil
}

// SplitARN splits an ARN into at most six fields. The last one is the resource, which may contain colons.
func SplitARN(arn string) []string { return strings.SplitN(arn, ":", 6) }
