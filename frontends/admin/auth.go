package admin

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

// protocol is the protocol name of the admin API. It is passed to authenticator plugins and appears in the audit log.
const protocol = "admin"

// loginWait limits how long a request waits for the authenticators.
const loginWait = 10 * time.Second

// These prefixes keep the names of certificates, JWTs and static tokens distinct from the names of password
// users. Certificates and JWTs are often issued to devices or the public as well as to operators. Without a prefix,
// anyone with a certificate for "ann" would get the role of the password user "ann".
const (
	certPrefix  = "cert:"
	jwtPrefix   = "jwt:"
	oidcPrefix  = "oidc:"
	tokenPrefix = "token:"
)

var (
	errNoCredentials = fmt.Errorf("%w: a password, token or client certificate is required",
		plugins.ErrUnauthenticated)
	errBadCredentials = fmt.Errorf("%w: invalid user name, password or token", plugins.ErrUnauthenticated)
	errRevoked        = fmt.Errorf("%w: the credentials have expired or been revoked", plugins.ErrUnauthenticated)
)

// source describes the connection that a request arrived on.
type source struct {
	conn    *frontends.Conn
	serving context.Context // canceled when the listener begins to shut down
	open    bool            // whether this listener admits anonymous clients when no authentication is configured
	relay   bool            // the other end is a node of this cluster
	metrics bool            // the listener never authenticates
	standby bool            // a failover waits for the listener to shut down
}

// principal is an authenticated client of the admin API.
type principal struct {
	core.Principal
	// The role of a static token of this node or of the relaying node; zero for other credentials.
	tokenRole adminapi.Role
}

func (p principal) isToken() bool { return p.tokenRole != 0 }

// caller describes who sent one request.
type caller struct {
	source    source
	memory    *chargedWriter // set by Server.api
	remote    net.Addr       // the client's address, even if another node relayed the request
	principal principal      // zero if the client is anonymous
	login     *login         // the console session, if the client used one
	method    string         // how this node authenticated the request; empty for a session or a relayed identity
	origin    string         // that of the definitions with which the client was authenticated; may be empty
	maxRole   adminapi.Role  // the role that the client has on the node that relayed the request; otherwise zero
	granted   adminapi.Role  // the role with which this node authorized the request; zero if the route needs none
	// open is true if the client may use the API without logging in, provided that no authentication is configured. The
	// client then has the admin role.
	open bool
	peer bool // the sender is another cluster node, acting for itself rather than for a client

	action     string // the route's action
	resource   string // name of the queue or other resource that the request acts on, for the audit log
	reason     string // details of a change, for the audit log
	dryRun     bool   // the request changes nothing, so it is not audited as a change
	reads      bool   // the request is a read whose audit log entry has not been written yet
	recorded   bool   // the store of definitions has audited the changes
	incomplete bool   // the request failed after it had made changes
	forwarded  bool   // this node relayed the request, so the primary writes the audit log entry

	// alternative, if a handler sets it, is sent with status 200 instead of the handler's result. It is the operation's
	// Alternative, an exportStream, or an internal response to another shard.
	alternative any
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
		c := &caller{source: from, remote: from.conn.RemoteAddr(), action: rt.Action, resource: resourceInURL(r)}
		r = r.WithContext(context.WithValue(r.Context(), callerKey{}, c))
		if rt.Role == adminapi.RoleNone {
			rt.handler.ServeHTTP(w, r)
			return
		}

		err := s.identify(r, c)
		if err == nil {
			err = s.checkOrigin(c) // a login makes an empty node fetch the definitions
		}
		isUser := c.principal.Name != "" && !c.principal.isToken()
		if err == nil && isUser && rt.Role > adminapi.RoleMonitor && s.options.RefreshRoles != nil {
			err = s.options.RefreshRoles(r.Context())
		}
		if err == nil {
			err = s.authorize(r, c, rt.Role, rt.Action)
		}
		if err != nil {
			s.respond(w, r, 0, nil, err)
			return
		}

		// The share of connections does not apply here, because a full listener closes idle connections.
		_ = from.conn.LogIn(memoryUserPrefix+c.principal.Name, nil)
		if !c.peer && s.access.callerRole(c) == adminapi.RoleMonitor {
			// Once the handler has returned, a client that does not read the response must not keep the connection.
			defer frontends.SetEvictable(from.conn, true)
			if !s.monitors.add(c.principal.Name, 1) {
				s.respond(w, r, 0, nil, errBusy)
				return
			}
			defer s.monitors.add(c.principal.Name, -1)
		}

		// Cancel the request if its user loses access while it runs. Routes that require the admin role are never
		// canceled this way, because they include backups and cluster operations, which must not be interrupted
		// halfway.
		if rt.Role < adminapi.RoleAdmin {
			ctx, stop := s.access.watch(r.Context(), c, rt.Role)
			defer stop()
			r = r.WithContext(ctx)
		}
		if r.ContentLength != 0 {
			allowed := func() bool { return s.access.callerRole(c) >= rt.Role }
			r.Body = &revocableBody{ReadCloser: r.Body, allowed: allowed}
		}
		if isUser && !readOnly(r) {
			r = r.WithContext(access.WithOperator(r.Context(), s.operatorOf(c.principal)))
		}
		s.serveAudited(w, r, rt)
	})
}

// operatorOf returns the identity under which the broker remembers who has subscribed a webhook.
func (s *Server) operatorOf(p principal) access.User {
	u := access.User{Name: p.Name, Groups: p.Groups}
	if d := s.options.Definitions; d != nil {
		_, u.Listed = d.Get(definitions.KindUser, p.Name)
	}
	return u
}

// revocableBody is a request body that fails with errRevoked if its sender loses access before all of it has arrived.
// Otherwise, an administrator could hold back the end of a request that undoes the revocation.
type revocableBody struct {
	io.ReadCloser
	allowed  func() bool
	complete bool // Read has returned io.EOF; a proxy may read again after the request has revoked its own sender
}

func (b *revocableBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if !b.complete && !b.allowed() {
		return 0, errRevoked
	}
	b.complete = b.complete || errors.Is(err, io.EOF)
	return n, err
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
	if err := s.checkOrigin(c); err != nil {
		return err
	}
	if c.principal.Name == "" { // otherwise, the node that relayed the request has recorded the login
		defer s.recordCredentials(c)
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
	case session != nil && s.access.roleOf(session.principal) > adminapi.RoleNone:
		c.principal = session.principal
		c.login = session
	case cert == nil && c.source.open && s.options.AccessUnknown != nil:
		return cmp.Or(s.options.AccessUnknown(), errNoCredentials)
	case cert == nil:
		return errNoCredentials
	case s.options.Auth == nil:
		c.principal.Name = certPrefix + frontends.CommonName(cert)
		c.method = methodCertificate
	default:
		c.principal, err = s.authenticate(r, plugins.Credentials{Cert: cert, CertUser: frontends.CommonName(cert)})
	}
	return err
}

// authenticate verifies credentials and returns the client's identity. The name in the result has the form that the
// admin.roles setting uses, which may include a prefix such as "jwt:".
func (s *Server) authenticate(r *http.Request, given plugins.Credentials) (principal, error) {
	given.Protocol = protocol
	given.Remote = callerOf(r).remote
	// A client may send a static token as the password or as the user name. Check both fields for a token before trying
	// an ordinary login, which would leak the token to the audit log or to an external authenticator.
	for _, secret := range []string{given.Password, given.User} {
		if p, ok := s.access.token(secret); ok {
			callerOf(r).method = methodToken
			return p, nil
		}
	}
	if s.options.Auth == nil {
		s.options.Audit.Record(audit.Entry{
			Kind: audit.LoginFailed, Protocol: protocol, User: given.User, Remote: given.Remote, Action: "login",
		})
		return principal{}, errBadCredentials
	}
	ctx, cancel := context.WithTimeout(r.Context(), loginWait)
	defer cancel()
	// Cancel the login if the connection is closed to free memory. The request's context is not enough, because net/http
	// does not watch the connection while the request has an unread body.
	conn := callerOf(r).source.conn
	conn.SetWaiting(new(context.CancelCauseFunc(func(error) { cancel() })))
	defer conn.SetWaiting(nil)
	p, err := s.options.Auth.Authenticate(ctx, given)
	switch {
	case err == nil:
		callerOf(r).method = loginMethod(p, given)
		p.Name = qualifiedName(p, given)
		return principal{Principal: p}, nil
	case errors.Is(err, plugins.ErrUnavailable) || ctx.Err() != nil:
		return principal{}, fmt.Errorf("%w; try again, or use an admin token, which needs no quorum",
			plugins.ErrUnavailable)
	}
	return principal{}, errBadCredentials // hide the original error, which might reveal whether the user exists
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
func (s *Server) authorize(r *http.Request, c *caller, needed adminapi.Role, action string) error {
	if s.access.isDisabled(c.principal) {
		s.options.Audit.Record(c.entry(audit.LoginFailed, "login", "the user is disabled"))
		return errRevoked
	}
	var reason string
	c.granted = s.access.callerRole(c)
	switch {
	case c.granted < needed && c.principal.isToken():
		reason = fmt.Sprintf("%s needs the %s role in admin.tokens", c.principal.Name, needed)
	case c.granted < needed:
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

// digest is the SHA-256 hash of a secret. Secrets are looked up by their hash, so that the duration of a lookup reveals
// nothing about the secret.
type digest = [sha256.Size]byte

// grants holds the roles and static tokens from the admin settings. A grants value is never modified. Reloading the
// configuration replaces it with a new one.
type grants struct {
	required bool                   // whether clients must authenticate
	roles    roleTable              // empty with Options.Definitions
	tokens   map[digest]staticToken // by the hash of the secret
}

// staticToken is an entry of admin.tokens.
type staticToken struct {
	name string // starts with tokenPrefix
	role adminapi.Role
}

// tokenName returns the name under which a static token appears in the audit log.
func tokenName(name string) string { return tokenPrefix + strings.TrimPrefix(name, tokenPrefix) }

// accessControl decides which role a user has, and cancels requests when their user loses access.
type accessControl struct {
	grants       atomic.Pointer[grants]
	inGroup      func(user, group string) bool // see Options.InGroup
	disabled     func(user string) bool        // see Options.Disabled
	now          func() time.Time              // see Options.Now
	requireLogin func() bool                   // see Options.RequireLogin
	shared       atomic.Pointer[roleTable]     // from SetRoles; nil before its first call
	local        atomic.Pointer[LocalToken]    // from SetLocalToken

	mu      sync.Mutex
	watched map[*caller]func() // for each running request, a function that cancels it if its user has lost access
}

// SetAccess applies the roles and tokens in c. For users who have lost access, it also ends their console sessions and
// cancels their waiting requests, such as long polls. On a configuration reload, call SetAccess after reloading the
// authenticator plugins, so that it sees which credentials were revoked.
//
// With Options.Definitions, the roles in c are ignored; see [Server.SetRoles].
//
// Once authentication is on, SetAccess never turns it off. Otherwise, removing the last role from the configuration
// would open the API to everyone.
func (s *Server) SetAccess(c configs.Admin) {
	if s.options.Definitions != nil {
		c.Roles = configs.AdminRoles{}
	}
	s.access.set(c)
	s.logins.removeIf(func(l *login) bool { return s.access.roleOf(l.principal) == adminapi.RoleNone })
}

func (a *accessControl) set(c configs.Admin) {
	g := &grants{tokens: map[digest]staticToken{}}
	roles := map[string]*adminapi.Role{}
	byRole := [][]string{
		adminapi.RoleMonitor:  c.Roles.Monitor,
		adminapi.RoleOperator: c.Roles.Operator,
		adminapi.RoleAdmin:    c.Roles.Admin,
	}
	for r, names := range byRole {
		for _, name := range names {
			roles[name] = new(adminapi.Role(r))
		}
	}
	g.roles = g.roles.with(roles)
	for _, t := range c.Tokens {
		if t.Secret != "" {
			g.tokens[sha256.Sum256([]byte(t.Secret))] = staticToken{tokenName(t.Name), parseRole(t.Role)}
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	before := a.grants.Load()
	wasRequired := before != nil && before.required
	g.required = c.AuthRequired() || wasRequired
	a.grants.Store(g)
	for _, check := range a.watched {
		check()
	}
}

// required reports whether clients must authenticate.
func (a *accessControl) required() bool {
	// Ask requireLogin first, because it may turn false as soon as the roles have been set.
	if a.requireLogin != nil && a.requireLogin() {
		return true
	}
	return a.grants.Load().required || a.shared.Load() != nil
}

// token looks up a static token, which is an API token defined in the configuration. It returns the identity that
// belongs to the given secret, or false if no token has that secret. Any change of the token revokes that identity.
func (a *accessControl) token(secret string) (principal, bool) {
	key := sha256.Sum256([]byte(secret))
	if p, ok := a.localToken(key); ok {
		return p, true
	}
	t, ok := a.grants.Load().tokens[key]
	valid := func() bool { return a.grants.Load().tokens[key] == t }
	return principal{Principal: core.Principal{Name: t.name, Valid: valid}, tokenRole: t.role}, ok
}

// hasToken reports whether this node has a static token with the given name.
func (a *accessControl) hasToken(name string) bool {
	for _, t := range a.grants.Load().tokens {
		if t.name == tokenName(name) {
			return true
		}
	}
	return false
}

// roleOf returns the user's highest role. It returns RoleNone if the user's credentials have expired or been revoked.
func (a *accessControl) roleOf(p principal) adminapi.Role {
	// Look up the role first, so that one granted after a revocation cannot apply.
	highest := p.tokenRole
	if !p.isToken() {
		g := a.grants.Load()
		shared := a.shared.Load()
		highest = max(g.roles.highest(p.Principal, a.inGroup), shared.highest(p.Principal, a.inGroup))
	}
	if p.Name == "" || a.isDisabled(p) {
		return adminapi.RoleNone
	}
	revoked := p.Valid != nil && !p.Valid()
	expired := p.Expires != 0 && a.now().UnixMilli() >= p.Expires
	if revoked || expired {
		return adminapi.RoleNone
	}
	return highest
}

// callerRole returns the caller's role under the current access settings, which may have changed since the request
// began.
func (a *accessControl) callerRole(c *caller) adminapi.Role {
	switch {
	case c.open && !c.principal.isToken() && !a.required():
		return adminapi.RoleAdmin
	case c.peer:
		return adminapi.RoleMonitor
	case c.maxRole != 0:
		return min(c.maxRole, a.roleOf(c.principal))
	}
	return a.roleOf(c.principal)
}

// watch returns a context for a running request. If the caller loses the role that the request needs, the context is
// canceled with errRevoked. Call the returned function when the request is done.
func (a *accessControl) watch(ctx context.Context, c *caller, needed adminapi.Role) (_ context.Context, stop func()) {
	stopTimer := func() {}
	if expires := c.principal.Expires; expires != 0 {
		ctx, stopTimer = context.WithTimeoutCause(ctx, time.UnixMilli(expires).Sub(a.now()), errRevoked)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	check := func() {
		if a.callerRole(c) < needed {
			cancel(errRevoked)
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.watched[c] = check
	// Check once now. A reload between the request's authorization and its registration above would otherwise go
	// unnoticed.
	check()
	return ctx, func() {
		stopTimer()
		cancel(nil)
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.watched, c)
	}
}

// checkHost prevents DNS rebinding attacks. It rejects requests whose Host header is a domain name that an attacker
// could own, such as example.com. A listener that is not on loopback needs no check if it has authentication or TLS.
//
// It also rejects deliveries of SNS, with which a client could make a broker call the admin API.
func (s *Server) checkHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(awswire.DeliveryHeader) != "" {
			writeError(w, http.StatusForbidden, adminapi.Error{
				Code:    "forbidden",
				Message: "the admin API is not an endpoint for SNS subscriptions",
			})
			return
		}
		from := r.Context().Value(sourceKey{}).(source)
		local, _ := from.conn.LocalAddr().(*net.TCPAddr)
		exposed := local != nil && local.IP.IsLoopback()
		if !exposed && !frontends.IsTLS(from.conn) {
			exposed = from.metrics || !s.access.required()
		}
		ownName := frontends.IsOwnName(r.Host, s.options.AllowedHosts) ||
			frontends.IsLANName(r.Host, from.conn.LocalAddr())
		if exposed && !ownName {
			writeError(w, http.StatusForbidden, adminapi.Error{
				Code: "foreign_host",
				Message: "Host " + r.Host +
					" is not allowed: use an IP address or localhost, or add the name to allowed_hosts",
			})
			return
		}
		next.ServeHTTP(w, r)
	})
}

// sameOriginOnly prevents CSRF: it rejects state-changing requests from other origins.
func sameOriginOnly(next http.Handler) http.Handler {
	p := http.NewCrossOriginProtection()
	p.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeError(w, http.StatusForbidden, adminapi.Error{
			Code:    "foreign_origin",
			Message: "cross-origin requests are not allowed",
		})
	}))
	return p.Handler(next)
}
