package configs

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"unicode"
)

// CheckHTTPURL checks that value is either empty or an HTTP or HTTPS URL. The URL must not contain credentials, because
// URL settings are printed and logged. The key argument names the setting in the error.
func CheckHTTPURL(key, value string) error {
	u, err := url.Parse(value)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if value != "" && (!isHTTP || u.Host == "" || u.User != nil) {
		return fmt.Errorf("%s: use an http:// or https:// URL without a user name or password", key)
	}
	return nil
}

var headerNamePattern = regexp.MustCompile(`^[\w.-]+$`)

// ParseHeaders parses HTTP headers that are written as comma-separated NAME=VALUE pairs with percent-encoded values, as
// in OTEL_EXPORTER_OTLP_HEADERS, or one per line. Its error names the setting, but does not quote the text, which may
// contain credentials.
func ParseHeaders(setting, text string) (http.Header, error) {
	headers := http.Header{}
	for pair := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || r == '\n' }) {
		name, encoded, ok := strings.Cut(pair, "=")
		name = strings.TrimSpace(name)
		value, err := url.PathUnescape(strings.TrimSpace(encoded))
		if !ok || err != nil || !headerNamePattern.MatchString(name) ||
			strings.ContainsFunc(value, unicode.IsControl) {
			return nil, fmt.Errorf("%s: use comma-separated NAME=VALUE pairs with percent-encoded values", setting)
		}
		headers.Add(name, value)
	}
	return headers, nil
}
