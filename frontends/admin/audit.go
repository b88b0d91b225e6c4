package admin

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

// Login methods, as the audit log names them.
const (
	methodPassword    = "password"
	methodToken       = "token"
	methodJWT         = "jwt"
	methodCertificate = "certificate"
	methodOIDC        = "oidc"
)

// Limits of recentLogins.
const (
	loginRecordInterval = time.Hour
	maxRecentLogins     = 4096
)

// resourceInURL returns the names of the objects that a request's URL refers to.
func resourceInURL(r *http.Request) string {
	if strings.HasSuffix(r.Pattern, "/") {
		return r.URL.Path
	}
	var names []string
	for segment := range strings.SplitSeq(r.Pattern, "/") {
		if strings.HasPrefix(segment, "{") {
			names = append(names, r.PathValue(strings.Trim(segment, "{.}")))
		}
	}
	return strings.Join(names, " ")
}

// auditResource sets the resource name, such as a queue name, that the audit log records for this request. A handler
// calls it when that name is not part of the URL's path.
func auditResource(r *http.Request, name string) { callerOf(r).resource = name }

// auditHistory records that the request concerns the history of its queue.
func auditHistory(r *http.Request) { callerOf(r).resource += " (history)" }

func (c *caller) entry(kind audit.Kind, action, reason string) audit.Entry {
	return audit.Entry{
		Kind: kind, Protocol: protocol, User: c.principal.Name, Remote: c.remote,
		Action: action, Resource: c.resource, Reason: reason,
	}
}

// serveAudited runs the handler of an authorized request, and writes the entries that its route requires. A read is
// recorded before the first byte of the response, so a stream has its entry while it is still running.
func (s *Server) serveAudited(w http.ResponseWriter, r *http.Request, rt route) {
	c := callerOf(r)
	read, change := rt.audited(r)
	c.reads = read
	tracked := &trackedWriter{ResponseWriter: w, onSuccess: func() { s.recordRead(r) }}
	if change {
		defer func() { s.recordChange(c, tracked.status) }()
	}
	rt.handler.ServeHTTP(tracked, r)
}

// revealContent reports whether a route that is open to monitors may show parts of messages to this caller. If so, the
// request is audited as a read.
func (s *Server) revealContent(r *http.Request) bool {
	c := callerOf(r)
	c.reads = s.access.callerRole(c) >= adminapi.RoleOperator
	return c.reads
}

// recordRead writes the entry of a read, unless it has been written already or another node serves the request.
func (s *Server) recordRead(r *http.Request) {
	c := callerOf(r)
	if !c.reads || c.forwarded {
		return
	}
	c.reads = false
	e := c.entry(audit.Read, c.action, "")
	query := r.URL.Query()
	if e.Resource == "" {
		e.Resource = cmp.Or(query.Get("filter"), r.URL.Path)
	} else if used := conditionNames(query); used != "" {
		e.Reason = "search by " + used
	}
	s.options.Audit.Record(e)
}

// conditionNames lists the conditions of a message filter. It leaves out their values, which are message content.
func conditionNames(filter url.Values) string {
	used := slices.DeleteFunc(adminapi.FilterParameters(), func(name string) bool { return len(filter[name]) == 0 })
	slices.Sort(used)
	return strings.Join(used, ", ")
}

// recordChange writes an audit log entry for a request that may have changed the broker's state.
func (s *Server) recordChange(c *caller, status int) {
	switch {
	case c.forwarded || c.dryRun || c.recorded:
		// Record nothing. If this node relayed the request, the primary writes the audit log entry.
	case status < http.StatusBadRequest:
		s.options.Audit.Record(c.entry(audit.Changed, c.action, c.reason))
	case status >= http.StatusInternalServerError && status != http.StatusInsufficientStorage,
		status == http.StatusUnauthorized,
		c.incomplete:
		// An interrupted request can still take effect, so record it too. If it were not recorded, a client could hide
		// a change by disconnecting early.
		reason := fmt.Sprintf("outcome unknown (status %d)", status)
		if c.reason != "" {
			reason += "; " + c.reason
		}
		s.options.Audit.Record(c.entry(audit.Changed, c.action, reason))
	}
}

// loginMethod returns the method of a login that an authenticator has accepted.
func loginMethod(p core.Principal, given plugins.Credentials) string {
	switch {
	case given.Cert != nil:
		return methodCertificate
	case p.FromJWT:
		return methodJWT
	}
	return methodPassword
}

// recordLogin writes the entry for a login to the "console" or the "api".
func (s *Server) recordLogin(c *caller, target string) {
	e := c.entry(audit.Login, "login", "")
	e.Resource = target
	e.Method = c.method
	s.options.Audit.Record(e)
}

// recordCredentials records a request that has its own credentials as a login, unless the same login was recorded
// recently. A user without a role is not logged in, and gets a rate-limited denial instead.
func (s *Server) recordCredentials(c *caller) {
	if c.method == "" || s.access.callerRole(c) < adminapi.RoleMonitor {
		return
	}
	host, _, _ := net.SplitHostPort(c.remote.String())
	if s.recent.add(loginKey{c.principal.Name, c.method, host}) {
		s.recordLogin(c, "api")
	}
}

type loginKey struct{ user, method, host string }

// recentLogins remembers when logins were recorded. When it is full, it forgets them all, so a login may be recorded
// again early but is never omitted.
type recentLogins struct {
	mu       sync.Mutex
	recorded map[loginKey]time.Time
}

// add reports whether the login must be recorded now.
func (l *recentLogins) add(key loginKey) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if last, ok := l.recorded[key]; ok && time.Since(last) < loginRecordInterval {
		return false
	}
	if l.recorded == nil || len(l.recorded) >= maxRecentLogins {
		l.recorded = map[loginKey]time.Time{}
	}
	l.recorded[key] = time.Now()
	return true
}
