package adminapi

import (
	"time"
)

// History holds the samples of the last hour, oldest first. S is NodeSample or QueueSample.
type History[S any] struct {
	IntervalSeconds int `json:"interval_seconds"`
	Samples         []S `json:"samples"`
	// Shard is set if the cluster has several shards. The samples then cover only this shard.
	Shard *int `json:"shard,omitempty"`
}

// Sample holds the values that are recorded both for the node and for a queue. The rates are messages per second,
// averaged since the previous sample.
type Sample struct {
	Time         time.Time `json:"time"`
	Messages     int64     `json:"messages"`
	Published    float64   `json:"published"`
	Delivered    float64   `json:"delivered"`
	Acknowledged float64   `json:"acknowledged"`
}

// SampledAt returns s.Time, for code that is generic over the kinds of samples.
func (s Sample) SampledAt() time.Time { return s.Time }

// NodeSample is one sample of the primary's history.
type NodeSample struct {
	Sample
	Connections int   `json:"connections"`
	MemoryBytes int64 `json:"memory_bytes"` // resident memory of the process
	DiskBytes   int64 `json:"disk_bytes"`   // size of the store; 0 if the node stores nothing on disk
}

// QueueSample is one sample of a queue's history.
type QueueSample struct {
	Sample
	Consumers     int     `json:"consumers"`
	OldestSeconds float64 `json:"oldest_seconds"` // age of the oldest message; 0 if the queue is empty
}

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
