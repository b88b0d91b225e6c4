package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// protocol is the protocol name of the admin API. It is passed to authenticator plugins and appears in the audit log.
const protocol = "admin"

// loginWait limits how long a request waits for the authenticators.
const loginWait = 10 * time.Second

// These prefixes keep user names from certificates and JWTs distinct from the names of password users and static
// tokens. Certificates and JWTs are often issued to devices or the public as well as to operators. Without a prefix,
// anyone with a certificate for "ann" would get the role of the password user "ann".
const (
	certPrefix = "cert:"
	jwtPrefix  = "jwt:"
)

var (
	errNoCredentials  = fmt.Errorf("%w: a password, token or client certificate is required", plugins.ErrUnauthenticated)
	errBadCredentials = fmt.Errorf("%w: invalid user name, password or token", plugins.ErrUnauthenticated)
	errRevoked        = fmt.Errorf("%w: the credentials have expired or been revoked", plugins.ErrUnauthenticated)
)

// source describes the connection that a request arrived on.
type source struct {
	conn  net.Conn
	open  bool // whether this listener admits anonymous clients when no authentication is configured
	relay bool // the other end is a node of this cluster
}

// caller describes who sent one request.
type caller struct {
	source    source
	remote    net.Addr       // the client's address, even if another node relayed the request
	principal core.Principal // zero if the client is anonymous
	login     *login         // the console session, if the client used one
	// open is true if the client may use the API without logging in, provided that no authentication is configured. The
	// client then has the admin role.
	open bool
	peer bool // the sender is another cluster node, acting for itself rather than for a client

	resource  string // name of the queue or other resource that the request acts on, for the audit log
	forwarded bool   // this node relayed the request, so the primary writes the audit log entry
}

// Context keys for a request's source and caller.
type (
	sourceKey struct{}
	callerKey struct{}
)

func callerOf(r *http.Request) *caller { return r.Context().Value(callerKey{}).(*caller) }

// guard wraps a route's handler with authentication, authorization and auditing.
func (s *Server) guard(rt route) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from := r.Context().Value(sourceKey{}).(source)
		c := &caller{source: from, remote: from.conn.RemoteAddr(), resource: resourceInURL(r)}
		r = r.WithContext(context.WithValue(r.Context(), callerKey{}, c))
		if rt.role == roleNone {
			rt.handler.ServeHTTP(w, r)
			return
		}
		err := s.identify(r, c)
		if err == nil {
			err = s.authorize(r, c, rt.role, rt.action)
		}
		if err != nil {
			s.respond(w, r, 0, nil, err)
			return
		}
		frontends.SetEvictable(from.conn, false)
		// Cancel the request if its user loses access while it runs. Routes that require the admin role are never
		// canceled this way, because they include backups and cluster operations, which must not be interrupted
		// halfway.
		if rt.role < roleAdmin {
			ctx, stop := s.access.watch(r.Context(), c, rt.role)
			defer stop()
			r = r.WithContext(ctx)
		}
		if !readOnly(r) {
			tracked := &trackedWriter{ResponseWriter: w}
			defer func() { s.recordChange(c, rt, tracked.status) }()
			w = tracked
		}
		rt.handler.ServeHTTP(w, r)
	})
}

func readOnly(r *http.Request) bool {
	return r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
}

// identify authenticates a request and stores the result in c. The Authorization header takes precedence over a console
// session, and a session over a client certificate.
func (s *Server) identify(r *http.Request, c *caller) (err error) {
	if c.source.relay {
		readRelayedCaller(r, c)
	}
	cert := frontends.PeerCertificate(c.source.conn)
	if c.open = c.source.open && cert == nil && !s.access.required(); c.open {
		return nil
	}
	if header := r.Header.Get("Authorization"); header != "" {
		user, secret, _ := r.BasicAuth()
		if scheme, token, _ := strings.Cut(header, " "); strings.EqualFold(scheme, "Bearer") {
			secret = strings.TrimSpace(token)
		}
		c.principal, err = s.authenticate(r, plugins.Credentials{User: user, Password: secret})
		return err
	}
	switch session := s.logins.find(r); {
	case c.peer || c.principal.Name != "":
		// The request came from another cluster node and needs no further authentication. Either that node sent the
		// request on its own behalf (c.peer), or it relayed the request for a client that it has already authenticated.
	case session != nil && s.access.roleOf(session.principal) > roleNone:
		c.principal, c.login = session.principal, session
	case cert == nil:
		return errNoCredentials
	case s.options.Auth == nil:
		c.principal.Name = certPrefix + cert.Subject.CommonName
	default:
		c.principal, err = s.authenticate(r, plugins.Credentials{Cert: cert})
	}
	return err
}

// authenticate verifies credentials and returns the client's identity. The name in the result has the form that the
// admin.roles setting uses, which may include a prefix such as "jwt:".
func (s *Server) authenticate(r *http.Request, given plugins.Credentials) (core.Principal, error) {
	given.Protocol, given.Remote = protocol, callerOf(r).remote
	// A client may send a static token as the password or as the user name. Check both fields for a token before trying
	// an ordinary login, which would leak the token to the audit log or to an external authenticator.
	for _, secret := range []string{given.Password, given.User} {
		if p, ok := s.access.token(secret); ok {
			return p, nil
		}
	}
	if s.options.Auth == nil {
		s.options.Audit.Record(audit.Entry{
			Kind: audit.LoginFailed, Protocol: protocol, User: given.User, Remote: given.Remote, Action: "login",
		})
		return core.Principal{}, errBadCredentials
	}
	ctx, cancel := context.WithTimeout(r.Context(), loginWait)
	defer cancel()
	p, err := s.options.Auth.Authenticate(ctx, given)
	switch {
	case err == nil:
		p.Name = qualifiedName(p, given)
		return p, nil
	case errors.Is(err, plugins.ErrUnavailable) || ctx.Err() != nil:
		return core.Principal{}, plugins.ErrUnavailable
	}
	return core.Principal{}, errBadCredentials // hide the original error, which might reveal whether the user exists
}

// qualifiedName returns the user's name as it appears in admin.roles. A prefix shows how the user authenticated, as in
// "cert:ann" or "jwt:ann". Password users normally have no prefix.
func qualifiedName(p core.Principal, given plugins.Credentials) string {
	switch {
	case given.Cert != nil:
		return certPrefix + p.Name
	case p.FromJWT:
		return jwtPrefix + p.Name
	case strings.Contains(p.Name, ":"):
		// Add a prefix to a password user's name if the name could be mistaken for a prefixed one. Otherwise, a
		// password user named "jwt:ann" would get the role of the JWT user "ann".
		return "user:" + p.Name
	}
	return p.Name
}

// authorize checks that the caller has the required role. For a console session, it also checks the CSRF token. Denials
// are recorded in the audit log.
func (s *Server) authorize(r *http.Request, c *caller, needed role, action string) error {
	var reason string
	switch {
	case s.access.callerRole(c) < needed:
		reason = fmt.Sprintf("user %q needs the %s role in admin.roles", c.principal.Name, needed)
	case c.login != nil && !readOnly(r) && !c.login.checkCSRF(r):
		reason = "the " + csrfHeader + " header is missing or wrong; reload the page"
	default:
		return nil
	}
	s.options.Audit.Record(c.entry(audit.Denied, action, reason))
	return fmt.Errorf("%w: %s", core.ErrForbidden, reason)
}

// challenge sets the WWW-Authenticate headers of a 401 response, which list the supported authentication schemes.
func challenge(w http.ResponseWriter, r *http.Request) {
	// Do not offer Basic authentication to the web console, or the browser would open its built-in login dialog. The
	// console's requests can be recognized because they always have the CSRF header.
	if r.Header.Get(csrfHeader) == "" {
		w.Header().Add("WWW-Authenticate", `Basic realm="LeaseMQ", charset="UTF-8"`)
	}
	w.Header().Add("WWW-Authenticate", `Bearer realm="LeaseMQ"`)
}
