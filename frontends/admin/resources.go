package admin

import (
	"net/http"
)

// Resources describes the disk space, memory and connections that the primary uses.
type Resources struct {
	Disk        *DiskUsage      `json:"disk,omitempty"` // nil if the node stores nothing on disk
	Memory      MemoryUsage     `json:"memory"`
	Connections ConnectionUsage `json:"connections"`
}

// DiskUsage describes the store and the disk that holds it.
type DiskUsage struct {
	StoreBytes int64 `json:"store_bytes"`
	FreeBytes  int64 `json:"free_bytes"`
	TotalBytes int64 `json:"total_bytes"`
	LimitBytes int64 `json:"limit_bytes"` // the storage.max_size setting; 0 means unlimited
	Full       bool  `json:"full"`        // producers are refused because the disk or the store is full
}

// MemoryUsage describes the memory of the broker's process.
type MemoryUsage struct {
	ResidentBytes        int64 `json:"resident_bytes"`
	LimitBytes           int64 `json:"limit_bytes"`
	ConnectionBytes      int64 `json:"connection_bytes"`       // estimated memory that client connections hold
	ConnectionLimitBytes int64 `json:"connection_limit_bytes"` // memory that all connections together may hold
	Alarm                bool  `json:"alarm"`                  // producers are refused because memory is low
}

// ConnectionUsage counts the open client connections.
type ConnectionUsage struct {
	Total      int            `json:"total"`
	ByProtocol map[string]int `json:"by_protocol"` // omits protocols that have no connections
}

func (s *Server) resources() Resources {
	if s.options.Resources == nil {
		return Resources{}
	}
	return s.options.Resources()
}

func (s *Server) getResources(*backend, *http.Request) (int, any, error) {
	return http.StatusOK, s.resources(), nil
}

// Node is the response of GET /api/v1/node.
type Node struct {
	Version   string            `json:"version"`
	Name      string            `json:"name,omitempty"`     // name in the cluster; empty if standalone
	Ack       string            `json:"ack,omitempty"`      // the cluster.ack setting
	Listeners map[string]string `json:"listeners"`          // address of each listener, keyed by listener name
	Warnings  []string          `json:"warnings,omitempty"` // what needs an operator's attention on this node
	Users     bool              `json:"users"`              // whether an authentication plugin is configured
	// SharedStorage is set if the node is the primary on a shared data directory.
	SharedStorage bool `json:"shared_storage,omitzero"`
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
