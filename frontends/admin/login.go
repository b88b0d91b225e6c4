package admin

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

// Limits of console sessions. When there are too many sessions, a new one replaces the oldest.
const (
	loginLifetime    = 8 * time.Hour
	maxLogins        = 1024
	maxLoginsPerUser = 16
	maxLoginBytes    = 32 << 10 // size limit of a login request
)

// Kinds of cookies.
const (
	sessionCookie = "session"
	oidcCookie    = "oidc" // a single sign-on in progress
)

// csrfHeader carries a console session's CSRF token.
const csrfHeader = "X-CSRF-Token"

// login is a console session. It is immutable.
type login struct {
	cookie    digest
	csrfToken string
	principal principal       // principal.Expires is the time at which the session ends
	active    context.Context // canceled at logout
	end       context.CancelFunc
}

func (l *login) checkCSRF(r *http.Request) bool {
	return subtle.ConstantTimeCompare([]byte(r.Header.Get(csrfHeader)), []byte(l.csrfToken)) == 1
}

// loginStore holds this node's console sessions.
type loginStore struct {
	mu  sync.Mutex
	all []*login // oldest first
}

// add starts a session and returns it with the value of its cookie.
func (s *loginStore) add(p principal, now time.Time) (*login, string) {
	if end := now.Add(loginLifetime).UnixMilli(); p.Expires == 0 || p.Expires > end {
		p.Expires = end
	}
	cookie := rand.Text()
	l := &login{cookie: sha256.Sum256([]byte(cookie)), csrfToken: rand.Text(), principal: p}
	l.active, l.end = context.WithCancel(context.Background())
	s.mu.Lock()
	defer s.mu.Unlock()
	count := 0
	oldest := 0
	for i, other := range slices.Backward(s.all) {
		if other.principal.Name == p.Name {
			count = count + 1
			oldest = i
		}
	}
	if count >= maxLoginsPerUser {
		s.all = slices.Delete(s.all, oldest, oldest+1)
	} else if len(s.all) >= maxLogins {
		s.all = slices.Delete(s.all, 0, 1)
	}
	s.all = append(s.all, l)
	return l, cookie
}

// find returns the session that the request's cookie refers to, or nil. The session may have expired.
func (s *loginStore) find(r *http.Request) *login {
	cookie, err := r.Cookie(cookieName(r, sessionCookie))
	if err != nil {
		return nil
	}
	key := sha256.Sum256([]byte(cookie.Value))
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.all, func(l *login) bool { return l.cookie == key }); i >= 0 {
		return s.all[i]
	}
	return nil
}

func (s *loginStore) removeIf(ended func(*login) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = slices.DeleteFunc(s.all, ended)
}

// cookieName returns the name of a cookie, which includes a hash of the host and port. Browsers share cookies
// among all ports of a host. With a fixed name, nodes on the same machine would overwrite each other's cookies.
func cookieName(r *http.Request, kind string) string {
	return fmt.Sprintf("leasemq_%s_%.4x", kind, sha256.Sum256([]byte(r.Host)))
}

// setCookie sets a cookie, or deletes it if the lifetime is negative.
//
// The cookie has no Path attribute, so browsers use the directory of the login URL, normally /api/v1. Unlike a fixed
// path, this still works if a reverse proxy adds a prefix.
func setCookie(w http.ResponseWriter, r *http.Request, kind, value string, lifetime time.Duration) {
	http.SetCookie(w, &http.Cookie{
		Name:     cookieName(r, kind),
		Value:    value,
		MaxAge:   int(lifetime.Seconds()),
		HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
		Secure:   frontends.IsTLS(callerOf(r).source.conn) || strings.HasPrefix(r.Header.Get("Origin"), "https:"),
	})
}

// logIn starts a console session. Another website cannot forge this request: sameOriginOnly rejects cross-origin
// requests, and readBody requires a JSON content type, which an HTML form cannot send.
func (s *Server) logIn(w http.ResponseWriter, r *http.Request, req adminapi.LoginRequest) (adminapi.Identity, error) {
	var err error
	c := callerOf(r)
	if c.principal, err = s.authenticate(r, plugins.Credentials{User: req.User, Password: req.Password}); err != nil {
		return adminapi.Identity{}, err
	}
	return s.startSession(w, r)
}

// checkLogin refuses a login if the node authenticates nobody.
func (s *Server) checkLogin() error {
	if !s.access.required() {
		return fmt.Errorf("%w: admin.roles is not set on this node", errBadRequest)
	}
	return nil
}

// startSession starts a console session for the authenticated caller, who must have a role.
func (s *Server) startSession(w http.ResponseWriter, r *http.Request) (adminapi.Identity, error) {
	c := callerOf(r)
	if err := s.authorize(r, c, adminapi.RoleMonitor, "login"); err != nil {
		return adminapi.Identity{}, err
	}
	s.recordLogin(c, "console")
	if conn := c.source.conn; frontends.PeerCertificate(conn) != nil {
		// The cookie also works on other connections, so closing this one would not be enough.
		valid := c.principal.Valid
		c.principal.Valid = func() bool { return !conn.Revoked() && (valid == nil || valid()) }
	}
	var cookie string
	c.login, cookie = s.logins.add(c.principal, s.access.now())
	setCookie(w, r, sessionCookie, cookie, loginLifetime)
	return s.identity(w, r)
}

func (s *Server) identity(_ http.ResponseWriter, r *http.Request) (adminapi.Identity, error) {
	c := callerOf(r)
	id := adminapi.Identity{User: c.principal.Name, Role: s.access.callerRole(c).String()}
	if c.login != nil {
		id.CSRFToken = c.login.csrfToken
	}
	return id, nil
}

func (s *Server) logOut(w http.ResponseWriter, r *http.Request) (adminapi.None, error) {
	current := callerOf(r).login
	s.logins.removeIf(func(l *login) bool { return l == current })
	if current != nil {
		current.end()
		s.options.Audit.Record(callerOf(r).entry(audit.Logout, "logout", ""))
	}
	setCookie(w, r, sessionCookie, "", -time.Second)
	return nil, nil
}
