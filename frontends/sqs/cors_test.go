package sqs

import (
	"bufio"
	"io"
	"net"
	"strings"
	"testing"
)

func TestCORS(t *testing.T) {
	const (
		app       = "http://localhost:8000"
		preflight = "OPTIONS / HTTP/1.1\r\nAccess-Control-Request-Method: POST\r\nAccess-Control-Request-Headers: x-amz-target"
		list      = "GET /?Action=ListQueues HTTP/1.1"
	)
	open := Config{CORSOrigins: []string{app}}
	signed := Config{CORSOrigins: []string{"*"}, AccessKeys: []AccessKey{{ID: "ann", Secret: "secret"}}}
	for name, c := range map[string]struct {
		config          Config
		request, origin string
		status          int
		allowed         bool
	}{
		"closed by default":            {Config{}, preflight, app, 403, false},
		"preflight":                    {open, preflight, app, 200, true},
		"request":                      {open, list, app, 200, true},
		"other origin":                 {open, list, app + "1", 403, false},
		"preflight needs no signature": {signed, preflight, app, 200, true},
		"request needs a signature":    {signed, list, app, 403, true},
	} {
		inBubble(t, c.config, func(t *testing.T, dial func() net.Conn) {
			conn := dial()
			if _, err := io.WriteString(conn, c.request+"\r\nHost: h\r\nSec-Fetch-Site: cross-site\r\nOrigin: "+c.origin+"\r\n\r\n"); err != nil {
				t.Fatal(err)
			}
			got, _ := readResponse(t, bufio.NewReader(conn))
			has := func(header, value string) bool {
				return strings.Contains(got.Header.Get("Access-Control-"+header), value)
			}
			if got.StatusCode != c.status || has("Allow-Origin", c.origin) != c.allowed ||
				has("Expose-Headers", "x-amzn-query-error") != c.allowed ||
				has("Allow-Headers", "x-amz-target") != (c.allowed && c.request == preflight) {
				t.Errorf("%s: got %d %v, want status %d and allowed = %v", name, got.StatusCode, got.Header, c.status, c.allowed)
			}
		})
	}
}

func TestOriginsThatCannotMatchAreInvalid(t *testing.T) {
	for origin, want := range map[string]bool{
		"*": true, "https://App.example": true, "http://[::1]:8000": true,
		"": false, "null": false, "localhost:8000": false, "http://a/": false, "https://*.a": false, "https://a:443": false,
	} {
		if got := validOrigin(origin); got != want {
			t.Errorf("validOrigin(%q) = %v, want %v", origin, got, want)
		}
	}
}
