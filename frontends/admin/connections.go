package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"
)

// Page sizes of GET /api/v1/connections.
const (
	defaultConnectionPage = 100
	maxConnectionPage     = 1000
)

// ConnectionList is one page of the primary's client connections, oldest first.
type ConnectionList struct {
	Connections []Connection `json:"connections"`
	Total       int          `json:"total"`         // number of connections on all pages
	Next        uint64       `json:"next,omitzero"` // "after" parameter for the next page; absent on the last page
}

// Connection describes a client connection.
type Connection struct {
	ID            uint64 `json:"id"`       // unique until the node restarts
	Protocol      string `json:"protocol"` // name of the frontend
	User          string `json:"user,omitempty"`
	ClientID      string `json:"client_id,omitempty"`
	Remote        string `json:"remote"`
	Subscriptions int    `json:"subscriptions"`
	Unacked       int    `json:"unacked"`
}

func (s *Server) listConnections(_ *backend, r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", defaultConnectionPage, maxConnectionPage)
	if err != nil {
		return 0, nil, err
	}
	after, err := strconv.ParseUint(cmp.Or(r.URL.Query().Get("after"), "0"), 10, 64)
	if err != nil {
		return 0, nil, fmt.Errorf("%w: the parameter \"after\" must be a connection ID", errBadRequest)
	}
	var list ConnectionList
	if s.options.Connections != nil {
		list, err = s.options.Connections(after, limit)
	}
	return http.StatusOK, list, err
}
