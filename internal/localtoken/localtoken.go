// Package localtoken lets a client find the admin token of a broker on the same machine.
//
// A broker that has credentials but no administrator writes a token to a file that only its system user can read. Its 401
// responses name that file. Any other server could name it too, so the token contains the address of the broker's admin
// listener, and a client sends it only there.
package localtoken

import (
	"crypto/rand"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
)

// FileName is the base name of every token file.
const FileName = "local-admin.token"

// header holds the path of the token file, escaped as a URL query value.
const header = "Leasemq-Token-File"

// maxBytes is well above the length of a token with an IPv6 address.
const maxBytes = 256

// New returns a random token for the admin listener with the given address.
func New(listener string) string { return rand.Text() + "@" + listener }

// SetPath names the token file in the header of a response.
func SetPath(h http.Header, path string) { h.Set(header, url.QueryEscape(path)) }

// Path returns the token file that a response names, or "".
func Path(res *http.Response) string {
	path, err := url.QueryUnescape(res.Header.Get(header))
	onNetwork := len(filepath.VolumeName(path)) > len("C:") // Windows would log in to that server
	if err != nil || onNetwork || filepath.Base(path) != FileName {
		return ""
	}
	return path
}

// read returns the token in a regular file, or "" if this user cannot read it.
func read(path string) string {
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	content, _ := io.ReadAll(io.LimitReader(f, maxBytes)) // a part of a token is refused
	return strings.TrimSpace(string(content))
}

// belongsTo reports whether a token is that of the server at a loopback address.
func belongsTo(token string, server netip.AddrPort) bool {
	_, address, _ := strings.Cut(token, "@")
	listener, err := netip.ParseAddrPort(address)
	if err != nil || listener.Port() != server.Port() || !server.Addr().IsLoopback() {
		return false
	}
	return listener.Addr() == server.Addr() || listener.Addr().IsUnspecified()
}

// Transport repeats a request without credentials that a broker has refused, with that broker's token. It is safe for
// concurrent use.
type Transport struct {
	Next http.RoundTripper

	last atomic.Pointer[found] // spares later requests the refusal
}

// found is a token, and the host in the URL for which it was found.
type found struct{ host, token string }

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	repeatable := req.Body == nil || req.Body == http.NoBody || req.GetBody != nil
	if req.Header.Get("Authorization") != "" || !repeatable {
		return t.Next.RoundTrip(req)
	}
	var server netip.AddrPort
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		server, _ = netip.ParseAddrPort(info.Conn.RemoteAddr().String()) // an invalid address matches no token
	}}
	res, err := t.send(req.Clone(httptrace.WithClientTrace(req.Context(), trace)), t.last.Load())
	if err != nil || res.StatusCode != http.StatusUnauthorized {
		return res, err
	}
	token := read(Path(res))
	if !belongsTo(token, server) {
		return res, nil
	}
	_ = res.Body.Close()
	again := req.Clone(req.Context())
	if req.GetBody != nil {
		if again.Body, err = req.GetBody(); err != nil {
			return nil, err
		}
	}
	current := &found{req.URL.Host, token}
	t.last.Store(current)
	return t.send(again, current)
}

// send adds the token to req if it was found for the same host. The token may be nil.
func (t *Transport) send(req *http.Request, f *found) (*http.Response, error) {
	if f != nil && f.host == req.URL.Host {
		req.Header.Set("Authorization", "Bearer "+f.token)
	}
	return t.Next.RoundTrip(req)
}
