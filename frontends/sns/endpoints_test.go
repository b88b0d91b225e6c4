package sns

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestAllowList(t *testing.T) {
	const public, everything = "203.0.113.9:443", "dev * 0.0.0.0/0 ::/0 h"
	for _, tc := range []struct {
		entries, host, address string // the entry "dev" stands for development mode
		want                   bool
	}{
		{"", "h", public, false},
		{"", "h", "127.0.0.1:80", false},
		{"dev", "h", "127.0.0.1:80", true},
		{"dev", "h", "192.168.1.1:80", true},
		{"dev", "h", public, false},
		{"*", "h", public, true},
		{"*", "h", "10.0.0.1:80", false},
		{"*", "h", "100.64.0.1:80", false},
		{"*", "h", "[::ffff:127.0.0.1]:80", false},
		{"*", "h", "[fd00::1]:80", false},
		{"*:443", "h", "203.0.113.9:80", false},
		{"Example.com", "EXAMPLE.com.", public, true},
		{"example.com", "example.com", "127.0.0.1:80", true},
		{"example.com", "a.example.com", public, false},
		{"example.com:443", "example.com", public, true},
		{"example.com:80", "example.com", public, false},
		{"*.example.com", "a.b.example.com", "10.0.0.1:80", true},
		{"*.example.com", "a.example.com", "127.0.0.1:80", false},
		{"*.example.com", "example.com", public, false},
		{"*.example.com", "badexample.com", public, false},
		{"10.0.0.0/8", "h", "10.1.1.1:80", true},
		{"10.0.0.0/8", "h", "11.1.1.1:80", false},
		{"[::1]:80", "h", "[::1]:80", true},
		{"10.0.0.1:80", "h", "10.0.0.1:81", false},
		{everything, "h", "127.0.0.1:9000", false}, // a port of the broker
		{everything, "h", "203.0.113.9:9000", true},
		{everything, "h", "169.254.169.254:80", false},
		{everything, "h", "[::ffff:169.254.169.254]:80", false},
		{everything, "h", "[64:ff9b::a9fe:a9fe]:80", false},
		{everything, "h", "[fd00:ec2::254]:80", false},
		{everything, "h", "[fe80::1%eth0]:80", false},
		{everything, "h", "100.100.100.200:80", false},
		{everything, "h", "0.0.0.0:80", false},
		{everything, "h", "[::]:80", false},
		{everything, "h", "224.0.0.1:80", false},
	} {
		entries, dev := strings.CutPrefix(tc.entries, "dev")
		d := endpointDialer{ownAddrs: func() map[string]string { return map[string]string{"admin": "[::]:9000"} }}
		d.allowed.Store(must(parseAllowList(strings.Fields(entries), dev)))
		host, _, err := d.splitHost(tc.host + tc.address[strings.LastIndex(tc.address, ":"):])
		if err == nil {
			err = d.checkAddress(host, netip.MustParseAddrPort(tc.address))
		}
		if tc.want != (err == nil) || err != nil && !errors.Is(err, errNotAllowed) {
			t.Errorf("%+v: got error %v", tc, err)
		}
	}
	for _, entry := range []string{"", "a b", "a:0", "a:65536", "a:http", "a.*.com", "*example.com", "10.0.0.0/33", "example.com/path"} {
		if _, err := parseAllowList([]string{entry}, false); err == nil {
			t.Errorf("the invalid entry %q was accepted", entry)
		}
	}
}

func TestConnectionToSilentHTTPSEndpointIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer far.Close()
		client := new(Plugin).newClient()
		client.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) { return near, nil }
		if resp, err := client.Get("https://192.0.2.1"); err == nil {
			_ = resp.Body.Close()
			t.Fatal("the request succeeded")
		}
		_ = far.SetReadDeadline(time.Now().Add(requestTimeout))
		if _, err := io.Copy(io.Discard, far); err != nil {
			t.Errorf("the connection is still open: %v", err)
		}
	})
}
