package admin

import "net/http"

// Node is the response of GET /api/v1/node.
type Node struct {
	Version   string            `json:"version"`
	Name      string            `json:"name,omitempty"` // name in the cluster; empty if standalone
	Sync      string            `json:"sync,omitempty"` // the cluster.sync setting
	Listeners map[string]string `json:"listeners"`      // address of each listener, keyed by listener name
	Users     bool              `json:"users"`          // whether an authentication plugin is configured
	// Plugins holds the plugin settings that a client needs in order to connect, keyed by plugin name. In JSON, each
	// entry becomes a field of the Node object.
	Plugins map[string]any `json:",embed"`
}

func (s *Server) node(http.ResponseWriter, *http.Request) (int, any, error) {
	if s.options.Node == nil {
		return http.StatusOK, Node{}, nil
	}
	n, err := s.options.Node()
	return http.StatusOK, n, err
}
