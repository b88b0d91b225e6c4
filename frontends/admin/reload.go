package admin

import (
	"fmt"
	"net/http"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
)

func (s *Server) reload(_ http.ResponseWriter, r *http.Request) (adminapi.Reloaded, error) {
	if s.options.Reload == nil {
		return adminapi.Reloaded{}, fmt.Errorf("%w: the program that embeds this broker controls its configuration",
			errNoRoute)
	}
	if err := checkNoBody(r); err != nil {
		return adminapi.Reloaded{}, err
	}
	confirmed, err := queryFlag(r, "discard")
	if err != nil {
		return adminapi.Reloaded{}, err
	}
	result, err := s.options.Reload(r.Context(), confirmed)
	if err != nil && result.Errors == nil { // a partial reload has made changes, which must be shown and audited
		if result.Node != "" {
			err = fmt.Errorf("node %s: %w", result.Node, err)
		}
		return adminapi.Reloaded{}, fmt.Errorf("%w: configuration reload failed: %w", errBadRequest, err)
	}
	return result, nil
}

// DeclaredQueues describes the queues that the configuration declares.
type DeclaredQueues interface {
	// LookUp returns the declaration of a queue, or nil.
	LookUp(queue string) *queuesettings.Declaration
}

// markDeclared shows which settings of a queue the configuration declares, and which of those the queue overrides.
func markDeclared(q *adminapi.Queue, declared *queuesettings.Declaration, c settings.QueueConfig) {
	if declared == nil {
		return
	}
	q.Overridden = map[string]string{}
	for _, change := range declared.Changes(c) {
		q.Overridden[change.Key] = change.New
	}
	for key := range declared.For(c) {
		if q.Overridden[key] == "" {
			q.Origins[key] = "file"
		}
	}
}
