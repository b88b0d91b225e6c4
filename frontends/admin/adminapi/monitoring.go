package adminapi

import (
	"time"
)

var GetResources = Operation[None, Resources]{
	Method: "GET", Path: "/api/v1/resources",
	Role: RoleMonitor, Action: "resources.get",
	ID: "getResources", Tag: "monitoring",
	Summary: "Get the disk space, memory and connections that the primary uses",
	Result:  "The resource usage.",
}

var GetHistory = Operation[None, History[NodeSample]]{
	Method: "GET", Path: "/api/v1/history",
	Role: RoleMonitor, Action: "history.get",
	ID: "getHistory", Tag: "monitoring",
	Summary:     "Get the last hour of activity of the primary",
	Description: "The history is lost on a restart or failover.",
	Parameters:  []Parameter{samplesSince},
	Result:      "The history.",
}

var GetQueueHistory = Operation[None, History[QueueSample]]{
	Method: "GET", Path: "/api/v1/queues/{queue}/history",
	Role: RoleMonitor, Action: "history.get",
	ID: "getQueueHistory", Tag: "monitoring",
	Summary:     "Get the last hour of activity of a queue",
	Description: "Only the 200 queues with the most messages and recent traffic have samples.",
	Parameters:  []Parameter{queueName, samplesSince},
	Result:      "The history.",
	Errors:      []int{404},
}

var CheckLiveness = Operation[None, Raw]{
	Method: "GET", Path: "/livez",
	Role: RoleNone, Action: "health",
	ID: "checkLiveness", Tag: "monitoring",
	Summary:     "Check whether the process is alive",
	Description: "The check fails if the process needs a restart.",
	Parameters:  []Parameter{verbose},
}

var CheckReadiness = Operation[None, Raw]{
	Method: "GET", Path: "/readyz",
	Role: RoleNone, Action: "health",
	ID: "checkReadiness", Tag: "monitoring",
	Summary:     "Check whether the node can serve clients",
	Description: "On a primary, the verbose response also names unreachable shards. They do not affect the result.",
	Parameters:  []Parameter{verbose},
}

var CheckPrimary = Operation[None, Raw]{
	Method: "GET", Path: "/primaryz",
	Role: RoleNone, Action: "health",
	ID: "checkPrimary", Tag: "monitoring",
	Summary:    "Check whether the node is a ready primary or standalone node",
	Parameters: []Parameter{verbose},
}

var CheckHealthz = Operation[None, Raw]{
	Method: "GET", Path: "/healthz",
	Role: RoleNone, Action: "health",
	ID: "checkHealthz", Tag: "monitoring",
	Summary:    "Check readiness (alias of /readyz)",
	Parameters: []Parameter{verbose},
}

var CheckHealth = Operation[None, Raw]{
	Method: "GET", Path: "/health",
	Role: RoleNone, Action: "health",
	ID: "checkHealth", Tag: "monitoring",
	Summary:    "Check readiness (alias of /readyz)",
	Parameters: []Parameter{verbose},
}

var GetMetrics = Operation[None, Raw]{
	Method: "GET", Path: "/metrics",
	Role: RoleMonitor, Action: "metrics",
	ID: "getMetrics", Tag: "monitoring",
	Summary:     "Get Prometheus metrics",
	Description: "At most four scrapes can run at once.",
}

// History holds the samples of the last hour.
type History[S any] struct {
	// Seconds between samples.
	IntervalSeconds int `json:"interval_seconds" schema:"example: 10"`
	Samples         []S `json:"samples"` // the oldest sample comes first
	// If the cluster has several shards, the only shard that the samples cover.
	Shard *int `json:"shard,omitempty"`
}

// Sample holds the values that are recorded both for the node and for a queue. The rates are messages per second,
// averaged since the previous sample.
type Sample struct {
	Time         time.Time `json:"time"`
	Messages     int64     `json:"messages"`     // stored messages
	Published    float64   `json:"published"`    // messages that entered a queue per second, counting each copy
	Delivered    float64   `json:"delivered"`    // messages per second since the previous sample
	Acknowledged float64   `json:"acknowledged"` // messages per second since the previous sample
}

// SampledAt returns s.Time, for code that is generic over the kinds of samples.
func (s Sample) SampledAt() time.Time { return s.Time }

// NodeSample is one sample of the history of a node.
type NodeSample struct {
	Sample
	// The node had just become the primary, so the rates cover less than a second and mean nothing.
	Unmeasured bool `json:"unmeasured,omitzero"`
	// Messages accepted from clients per second. A message counts once, whether it enters many queues or none.
	Accepted    float64 `json:"accepted" schema:"required: false"`
	Connections int     `json:"connections"`  // open client connections
	MemoryBytes int64   `json:"memory_bytes"` // resident memory of the process in bytes
	DiskBytes   int64   `json:"disk_bytes"`   // size of the store in bytes, or 0 if the node stores nothing on disk
}

// QueueSample is one sample of the history of a queue.
type QueueSample struct {
	Sample
	Consumers     int     `json:"consumers"`        // number of consumers, counted as for the queue
	Polling       bool    `json:"polling,omitzero"` // there were also polling clients between two receives
	OldestSeconds float64 `json:"oldest_seconds"`   // age of the oldest message in seconds, or 0 if the queue is empty
}

// Resources holds the resources that the primary uses. The disk is absent if the node stores nothing on disk.
type Resources struct {
	Disk        *DiskUsage      `json:"disk,omitempty"` // nil if the node stores nothing on disk
	Memory      MemoryUsage     `json:"memory"`
	Connections ConnectionUsage `json:"connections"`
}

// DiskUsage holds the store and the disk that holds it. All sizes are in bytes.
type DiskUsage struct {
	StoreBytes int64 `json:"store_bytes"`
	FreeBytes  int64 `json:"free_bytes"`
	TotalBytes int64 `json:"total_bytes"`
	LimitBytes int64 `json:"limit_bytes"` // the storage.max_size setting, or 0 for unlimited
	Full       bool  `json:"full"`        // producers are refused because the disk or the store is full
}

// MemoryUsage holds the memory of the broker process. All sizes are in bytes.
type MemoryUsage struct {
	ResidentBytes        int64 `json:"resident_bytes"`
	LimitBytes           int64 `json:"limit_bytes"`
	ConnectionBytes      int64 `json:"connection_bytes"`       // estimated memory that client connections hold
	ConnectionLimitBytes int64 `json:"connection_limit_bytes"` // memory that all connections together may hold
	Alarm                bool  `json:"alarm"`                  // producers are refused because memory is low
	// Deliveries are waiting for the memory that slow consumers hold.
	DeliveriesWait bool `json:"deliveries_wait,omitzero"`
}

// ConnectionUsage holds the number of open client connections.
type ConnectionUsage struct {
	Total      int            `json:"total"`
	ByProtocol map[string]int `json:"by_protocol"` // protocols without connections are omitted
}
