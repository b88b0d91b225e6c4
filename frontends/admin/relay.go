package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"time"

	"github.com/leasemq/broker/core"
)

// relayedHeader marks a request that a standby has relayed to the primary. Such a request is never relayed again;
// otherwise it would loop between two nodes that each consider the other the primary.
//
// The header's value identifies the original client and is encoded like a URL query string. The primary trusts the
// value only on connections from other nodes. A client cannot pass a forged value through a standby, because the
// standby overwrites the header.
const relayedHeader = "Leasemq-Relayed"

// Limits for relayed requests.
const (
	relayDialWait     = 3 * time.Second
	relayResponseWait = readWait // timeout for the primary's response headers; longer than any long poll
	maxRelayIdle      = 32       // idle connections to the primary
)

// slowResponseWait replaces relayResponseWait and the server's timeouts for a route that is wrapped with slow.
const slowResponseWait = 30 * time.Minute

// slowKey is the context key that marks the requests of such a route.
type slowKey struct{}

// slow gives a handler, or the node to which it relays, slowResponseWait to respond.
func slow(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = extendDeadlines(w, slowResponseWait) // fails only if the connection is closed
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), slowKey{}, true)))
	})
}

// relayTransport chooses the transport that has the right timeout for a request.
type relayTransport struct{ normal, slow *http.Transport }

func (t relayTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Context().Value(slowKey{}) != nil {
		return t.slow.RoundTrip(r)
	}
	return t.normal.RoundTrip(r)
}

// primaryKey is the context key for the primary's URL.
type primaryKey struct{}

// relay streams the request to the primary.
func (s *Server) relay(w http.ResponseWriter, r *http.Request) {
	callerOf(r).forwarded = true
	to, err := s.primary(r)
	if err != nil {
		s.respond(w, r, 0, nil, err)
		return
	}
	s.proxy.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), primaryKey{}, to)))
}

// atHome wraps a handler that needs state that only shard 0 stores, such as sessions. A node of another shard relays
// the request to the primary of shard 0 instead of calling the handler.
func (s *Server) atHome(h http.Handler) http.Handler {
	if s.homeProxy == nil {
		return h
	}
	home := &url.URL{Scheme: "http", Host: "home"} // Options.DialHome ignores the host
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		callerOf(r).forwarded = true
		s.homeProxy.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), primaryKey{}, home)))
	})
}

// atHomeIf returns a wrapper that applies atHome to the requests that have the query parameter.
func (s *Server) atHomeIf(parameter string) func(http.Handler) http.Handler {
	return func(h http.Handler) http.Handler {
		home := s.atHome(h)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has(parameter) {
				home.ServeHTTP(w, r)
			} else {
				h.ServeHTTP(w, r)
			}
		})
	}
}

// relayedIdentity returns the value of relayedHeader for c's requests.
func (c *caller) relayedIdentity() string {
	client := url.Values{"user": {c.principal.Name}, "group": c.principal.Groups, "remote": {c.remote.String()}}
	if c.principal.Name != "" && c.granted != 0 {
		client.Set("max_role", c.granted.String())
	}
	if c.principal.isToken() {
		client.Set("token_role", c.principal.tokenRole.String())
	}
	if c.origin != "" {
		client.Set("origin", c.origin)
	}
	return client.Encode()
}

// readRelayedCaller reads the original client's identity from a relayed request and stores it in c.
//
// The primary looks up a user's role itself, and the relaying node can only lower it. That node may have accepted an
// outdated credential, which must not get the role of its successor. A static token belongs to the relaying node, so
// that node states its role.
func readRelayedCaller(r *http.Request, c *caller) {
	header := r.Header.Get(relayedHeader)
	client, _ := url.ParseQuery(header) // a malformed header leaves the client anonymous
	c.peer = header == ""
	c.principal.Principal = core.Principal{Name: client.Get("user"), Groups: client["group"]}
	c.origin = client.Get("origin")
	if client.Has("max_role") {
		c.maxRole = parseRole(client.Get("max_role"))
	}
	if client.Has("token_role") {
		c.principal.tokenRole = parseRole(client.Get("token_role"))
	}
	if remote, err := netip.ParseAddrPort(client.Get("remote")); err == nil {
		c.remote = net.TCPAddrFromAddrPort(remote)
	}
}

// checkOrigin refuses a client that a node with another cluster's users has authenticated, because equal names do not mean
// the same user. For a client of this node, it records the origin in c.
func (s *Server) checkOrigin(c *caller) error {
	if s.options.Definitions == nil {
		return nil
	}
	own := s.options.Definitions.Origin()
	c.origin = cmp.Or(c.origin, own)
	if own != "" && c.origin != own {
		return fmt.Errorf("%w: this node and the primary of shard %d hold the data of different clusters; "+
			"send the request to that primary",
			core.ErrShardUnavailable, s.options.Shard)
	}
	return nil
}

// primary returns the URL of the primary to which r should be relayed.
func (s *Server) primary(r *http.Request) (*url.URL, error) {
	if r.Header.Get(relayedHeader) != "" {
		return nil, fmt.Errorf("%w, but another node relayed the request here", core.ErrNotPrimary)
	}
	if s.options.Primary == nil {
		return nil, core.ErrNotPrimary
	}
	to, ok := s.options.Primary()
	if !ok {
		return nil, fmt.Errorf("%w, and no primary is known", core.ErrNotPrimary)
	}
	u, err := url.Parse(to)
	if err != nil || u.Host == "" {
		return nil, fmt.Errorf("%w, and the primary's URL %q is invalid", core.ErrNotPrimary, to)
	}
	return u, nil
}

// dialError marks the failure of a request that has not left this node.
type dialError struct{ error }

func (e dialError) Unwrap() error { return e.error }

// newProxy returns a handler that relays requests over connections from dial. Its errors refer to the other node as
// target.
func (s *Server) newProxy(
	dial func(ctx context.Context, network, address string) (net.Conn, error), target string,
) *httputil.ReverseProxy {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, relayDialWait)
			defer cancel()
			conn, err := dial(ctx, network, address)
			if err != nil {
				return nil, dialError{err}
			}
			return conn, nil
		},
		TLSHandshakeTimeout:   relayDialWait,
		ResponseHeaderTimeout: relayResponseWait,
		IdleConnTimeout:       idleWait,
		MaxIdleConnsPerHost:   maxRelayIdle,
		DisableCompression:    true, // pass the response through unchanged
	}
	slowTransport := transport.Clone()
	slowTransport.ResponseHeaderTimeout = slowResponseWait
	slowTransport.DisableKeepAlives = true
	return &httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(p.In.Context().Value(primaryKey{}).(*url.URL))
			p.SetXForwarded()
			p.Out.Header.Set(relayedHeader, callerOf(p.In).relayedIdentity())
			p.Out.Header.Del(oneShardHeader)
			p.Out.Header.Del("Cookie")
			if callerOf(p.In).principal.isToken() {
				// A node that does not list the token would pass it to its authenticators as a password.
				p.Out.Header.Del("Authorization")
			}
			// Replace or remove the headers Host, Origin and Sec-Fetch-Site. They describe the client's request to this
			// standby, so they could fail the primary's checks against DNS rebinding and cross-site requests. The
			// standby has already run those checks itself.
			p.Out.Host = "localhost"
			p.Out.Header.Del("Origin")
			p.Out.Header.Del("Sec-Fetch-Site")
		},
		Transport:     relayTransport{transport, slowTransport},
		FlushInterval: -1,
		ErrorLog:      slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			_, unsent := errors.AsType[dialError](err)
			err = fmt.Errorf("%w, and %s is unreachable: %w", core.ErrNotPrimary, target, err)
			if !unsent && !readOnly(r) {
				err = fmt.Errorf("%w; the outcome is unknown: the request may or may not have been applied", err)
			}
			s.respond(w, r, 0, nil, err)
		},
	}
}
