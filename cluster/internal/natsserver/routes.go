package natsserver

import (
	"crypto/subtle"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	routePingInterval = 2 * time.Second
	// handshakeTimeout is how long NATS lets a connection between servers stall before it is established. NATS allows
	// three ping intervals for its own handshake, and the TLS handshake gets the same limit.
	handshakeTimeout = 3 * routePingInterval
)

// routeAuth decides which servers may connect.
//
// NATS authenticates only the server that dials. That server therefore sends two IDs: its own as the user name, and the
// one that it expects to reach after the secret in the password. The server that accepts checks both.
type routeAuth struct{ s *Server }

// Check implements server.Authentication.
func (a routeAuth) Check(c server.ClientAuthentication) bool {
	ok := a.allows(c)
	if ok {
		a.s.acceptor.authenticated(c.RemoteAddress())
	}
	return ok
}

func (a routeAuth) allows(c server.ClientAuthentication) bool {
	o := &a.s.o
	sent := c.GetOpts()
	secret, expected, _ := strings.Cut(sent.Password, " ")
	if o.ID != "" && (expected != o.ID || !slices.Contains(a.s.accepted.Load().ids, sent.Username)) {
		return false
	}
	if o.TLS == nil {
		return subtle.ConstantTimeCompare([]byte(secret), []byte(o.Secret)) == 1
	}
	// The handshake has verified the certificate. Ignore the secret, which differs between servers while the cluster
	// secret is being rotated.
	state := c.GetTLSConnectionState()
	return state != nil && state.HandshakeComplete && len(state.PeerCertificates) > 0
}

// acceptedIDs lists the IDs of the servers that may connect. It is immutable.
type acceptedIDs struct {
	ids     []string  // sorted
	changed time.Time // zero if the list has not changed since Start
}

// splitRoute splits an element of Options.Routes.
func splitRoute(route string) (id, address string) {
	at := strings.IndexByte(route, '@')
	return route[:max(at, 0)], route[at+1:]
}

func routeIDs(routes []string) (ids []string) {
	for _, route := range routes {
		id, _ := splitRoute(route)
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// routeURLs returns the URLs of the servers in sorted order.
//
// Sorting them here avoids a data race. When NATS reloads its options, it sorts the old URL list in place while another
// goroutine may be reading the list. Sorting an already sorted list writes nothing.
func (s *Server) routeURLs(routes []string) []*url.URL {
	var urls []*url.URL
	for _, route := range routes {
		id, address := splitRoute(route)
		urls = append(urls, &url.URL{
			Scheme: "nats-route",
			Host:   address,
			User:   url.UserPassword(s.routeUser(), s.o.Secret+" "+id),
		})
	}
	slices.SortFunc(urls, func(a, b *url.URL) int { return strings.Compare(a.String(), b.String()) })
	return urls
}

func (s *Server) routeUser() string {
	if s.o.ID == "" {
		return userLog
	}
	return s.o.ID
}

// SetRoutes replaces Options.Routes. It does not change Raft membership.
func (s *Server) SetRoutes(routes []string) {
	s.reload(func(o *server.Options) {
		o.Routes = s.routeURLs(routes)
		s.o.Routes = routes
	})
	if ids := routeIDs(routes); !slices.Equal(ids, s.accepted.Load().ids) {
		s.accepted.Store(&acceptedIDs{ids, time.Now()})
	}
}

// Connected reports whether the server has a connection to a server with the given name. A connection that
// this server has dialed counts from the other's greeting, even if the other is about to refuse it.
func (s *Server) Connected(name string) bool {
	all, err := s.nats().Routez(nil)
	return err != nil || slices.ContainsFunc(all.Routes, func(r *server.RouteInfo) bool { return r.RemoteName == name })
}

// Awaits reports whether the named server can only be the one with the given ID from now on. That requires that no
// server with this name is connected, and that every handshake that began under an earlier list of IDs has ended.
func (s *Server) Awaits(name, id string) bool {
	a := s.accepted.Load()
	return slices.Contains(a.ids, id) && time.Since(a.changed) > handshakeTimeout && !s.Connected(name)
}
