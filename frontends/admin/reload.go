package admin

import (
	"fmt"
	"net/http"
)

// Reloaded is the result of reloading a node's configuration.
type Reloaded struct {
	NeedRestart []string `json:"need_restart"` // keys of the changed settings that did not take effect
}

func (s *Server) reload(_ http.ResponseWriter, r *http.Request) (int, any, error) {
	if s.options.Reload == nil {
		return 0, nil, fmt.Errorf("%w: the program that embeds this broker controls its configuration", errNoRoute)
	}
	if err := checkNoBody(r); err != nil {
		return 0, nil, err
	}
	keys, err := s.options.Reload(r.Context())
	if err != nil {
		return 0, nil, fmt.Errorf("%w: configuration reload failed: %w", errBadRequest, err)
	}
	return http.StatusOK, Reloaded{keys}, nil
}
