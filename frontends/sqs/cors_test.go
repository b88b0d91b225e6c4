package sqs

import (
	"bufio"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/leasemq/broker/plugins"
)

func TestCORS(t *testing.T) {
	const (
		app       = "http://localhost:8000"
		preflight = "OPTIONS / HTTP/1.1\r\nAccess-Control-Request-Method: POST\r\nAccess-Control-Request-Headers: x-amz-target"
		list      = "GET /?Action=ListQueues HTTP/1.1"
	)
	type setup struct {
		origins []string
		keys    []AccessKey
	}
	open := setup{origins: []string{app}}
	signed := setup{origins: []string{"*"}, keys: []AccessKey{{ID: "ann", Secret: "secret"}}}
	for name, c := range map[string]struct {
		setup           setup
		request, origin string
		status          int
		allowed         bool
	}{
		"closed by default":            {setup{}, preflight, app, 403, false},
		"preflight":                    {open, preflight, app, 200, true},
		"request":                      {open, list, app, 200, true},
		"other origin":                 {open, list, app + "1", 403, false},
		"preflight needs no signature": {signed, preflight, app, 200, true},
		"request needs a signature":    {signed, list, app, 403, true},
	} {
		inBubble(t, Config{AccessKeys: c.setup.keys}, func(t *testing.T, dial func() net.Conn) {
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
		}, func(h *plugins.Host) { h.Protocols.AllowedOrigins = c.setup.origins })
	}
}
