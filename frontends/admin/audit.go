package admin

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/leasemq/broker/core/audit"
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

// auditResource names the object of a request in the audit log. Handlers call it if the URL's path lacks the name.
func auditResource(r *http.Request, name string) { callerOf(r).resource = name }

func (c *caller) entry(kind audit.Kind, action, reason string) audit.Entry {
	return audit.Entry{
		Kind: kind, Protocol: protocol, User: c.principal.Name, Remote: c.remote,
		Action: action, Resource: c.resource, Reason: reason,
	}
}

// recordChange records a request that may have changed the broker's state.
func (s *Server) recordChange(c *caller, rt route, status int) {
	switch {
	case c.forwarded || rt.role == roleMonitor: // a monitor can only log out
	case status < http.StatusBadRequest:
		s.options.Audit.Record(c.entry(audit.Changed, rt.action, ""))
	case status >= http.StatusInternalServerError && status != http.StatusInsufficientStorage, status == http.StatusUnauthorized:
		// An interrupted request can still take effect. Otherwise a client could hide a change by disconnecting early.
		s.options.Audit.Record(c.entry(audit.Changed, rt.action, fmt.Sprintf("outcome unknown (status %d)", status)))
	}
}
