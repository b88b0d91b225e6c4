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

// auditResource sets the resource name, such as a queue name, that the audit log records for this request. A handler
// calls it when that name is not part of the URL's path.
func auditResource(r *http.Request, name string) { callerOf(r).resource = name }

func (c *caller) entry(kind audit.Kind, action, reason string) audit.Entry {
	return audit.Entry{
		Kind: kind, Protocol: protocol, User: c.principal.Name, Remote: c.remote,
		Action: action, Resource: c.resource, Reason: reason,
	}
}

// recordChange writes an audit log entry for a request that may have changed the broker's state.
func (s *Server) recordChange(c *caller, rt route, status int) {
	switch {
	case c.forwarded || c.dryRun || rt.role == roleMonitor:
		// Record nothing. If this node relayed the request, the primary writes the audit log entry. A route that needs
		// only the monitor role changes nothing worth recording: at most, it logs the user out.
	case status < http.StatusBadRequest:
		s.options.Audit.Record(c.entry(audit.Changed, c.action, ""))
	case status >= http.StatusInternalServerError && status != http.StatusInsufficientStorage, status == http.StatusUnauthorized:
		// An interrupted request can still take effect, so record it too. If it were not recorded, a client could hide
		// a change by disconnecting early.
		s.options.Audit.Record(c.entry(audit.Changed, c.action, fmt.Sprintf("outcome unknown (status %d)", status)))
	}
}
