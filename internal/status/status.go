// Package status defines the cluster status. Package replica collects it, the admin API serves it as JSON, and the CLI
// prints it.
package status

// Cluster is the cluster as one node sees it.
//
// In a sharded cluster, it describes the node's own shard.
type Cluster struct {
	Node string `json:"node"` // the reporting node
	// Role of the reporting node, such as primary, standby, witness or starting.
	Role       string `json:"role"`
	Epoch      uint64 `json:"epoch"`      // increases each time a broker becomes the primary
	Generation uint64 `json:"generation"` // increases each time a reseed replaces the log
	// Name of the primary. Absent if unknown.
	Primary string `json:"primary,omitempty"`
	Log     Log    `json:"log"`
	Nodes   []Node `json:"nodes"` // sorted by name
	// Shard of the reporting node. The other fields describe only this shard.
	Shard int `json:"shard" schema:"required: false"`
	// Number of shards whose nodes the reporting node has discovered.
	Shards int `json:"shards,omitzero"`
	// How far the broker time is ahead of the wall clocks. Absent within a second.
	TimeOffset int64 `json:"time_offset_ms,omitzero"`
	// Current problems. Empty if the cluster is healthy.
	Problems []string `json:"problems"`
	// What needs attention although it does not reduce availability.
	Warnings []string `json:"warnings,omitempty"`
	// Additional node failures that the cluster can survive in the worst case.
	FailuresTolerated int `json:"failures_tolerated"`
	// Additions to the cluster protocol that every node supports. Absent while any node is unreachable.
	Features []string `json:"features,omitempty"`
}

// Log is the state of the replication log.
type Log struct {
	Leader   string  `json:"leader,omitempty"`   // the Raft leader of the log
	First    uint64  `json:"first"`              // number of the first record
	Last     uint64  `json:"last"`               // number of the last record
	Bytes    int64   `json:"bytes"`              // size in bytes
	MaxBytes int64   `json:"max_bytes"`          // size limit in bytes; 0 on a database
	Commit   float64 `json:"commit_ms,omitzero"` // shortest recent commit of the primary to a database
	// Whether the database holds all data, so that the brokers need no disks. Absent without a database or a primary.
	HoldsAllData *bool `json:"holds_all_data,omitempty"`

	Replicas []LogReplica `json:"replicas,omitempty"` // sorted by name
}

// LogReplica is one copy of the replication log.
type LogReplica struct {
	Name  string `json:"name"` // name of the node or of the database
	State string `json:"state" schema:"enum: [current, behind, offline, unknown]"`
}

// Values of LogReplica.State.
const (
	ReplicaCurrent = "current" // stores new records as they are committed
	ReplicaBehind  = "behind"  // responds, but has not caught up
	ReplicaOffline = "offline" // does not respond to the log's leader, although its node may be running
	ReplicaUnknown = "unknown" // no leader has responded recently
)

// Usage is the disk and memory of one node. All sizes are in bytes.
type Usage struct {
	DiskFreeBytes    uint64 `json:"disk_free_bytes"`    // free space on the file system of the data directory
	DiskTotalBytes   uint64 `json:"disk_total_bytes"`   // size of that file system, or 0 if unknown
	MemoryBytes      int64  `json:"memory_bytes"`       // resident memory of the process
	MemoryLimitBytes int64  `json:"memory_limit_bytes"` // memory that the node may use
}

// Node is the status of one node.
type Node struct {
	Node string `json:"node"` // name of the node
	// Role of the node, such as primary, paused, standby, witness or starting.
	Role    string `json:"role"`
	Epoch   uint64 `json:"epoch"`
	Applied uint64 `json:"applied"` // number of the last log record applied to the store
	// Number of the last applied record that is synced to disk.
	Durable uint64 `json:"durable"`
	// How many log records the node is behind the primary.
	Lag       uint64 `json:"lag"`
	Reachable bool   `json:"reachable"`
	// Whether the node stores the log. Writes need a majority of such nodes.
	LogMember bool   `json:"log_member"`
	Version   string `json:"version,omitempty"`
	// Shortest recent round trip to the nearest log replica on another machine.
	RoundTrip float64 `json:"round_trip_ms,omitzero"`
	// Shortest recent fsync, or the age of one that has not returned.
	Fsync   float64 `json:"fsync_ms,omitzero"`
	Loss    float64 `json:"packet_loss,omitzero"` // share of lost probes, from 0 to 1
	LagTime int64   `json:"lag_ms,omitzero"`      // how far the store is behind that of the primary
	// The slow parts of the node.
	Slow []string `json:"slow,omitempty" schema:"enum: [disk, network, lag]"`
	// How far the wall clock of the node is ahead of that of most nodes.
	//
	// Without a majority, it is relative to the reporting node.
	ClockOffset int64             `json:"clock_offset_ms"`
	Addresses   map[string]string `json:"addresses,omitempty"` // addresses by listener name
	// Number of connections by protocol.
	//
	// The primary's counts include connections that standbys relay to it.
	Clients map[string]int `json:"clients,omitempty"`
	// Whether a standby reaches the primary.
	Relay   string `json:"relay,omitempty" schema:"enum: [ok, failing]"`
	Store   string `json:"store,omitempty" schema:"enum: [ok, damaged, diverged, closed]"`
	Warning string `json:"warning,omitempty"` // the most severe problem of the node
	// Hashes of the settings that are not replicated, by name, for comparing nodes.
	//
	// It is empty if no cluster secret is configured.
	Digests map[string]string `json:"digests,omitempty"`
	// Fingerprints of the accepted cluster secrets. The node uses the first one.
	Secrets []string `json:"secrets,omitempty"`
	// Disk and memory of the node. Absent if it is unreachable.
	Usage Usage `json:"usage,omitzero"`

	// The remaining fields are inputs to Cluster.Problems and Cluster.Warnings, and are not part of the admin API.

	Warnings []string `json:"-"` // what needs attention on the node

	Faulty   bool `json:"-"` // the node cannot work as a broker or witness; Warning gives the reason
	Delayed  bool `json:"-"` // the node responds to probes, but its status did not arrive in time
	DiskFull bool `json:"-"` // the node's disk is full or nearly full
	// Discovered is set if gossip has found the node but the reporting node has not joined yet. Until it has, the
	// node's status cannot be queried.
	Discovered bool `json:"-"`
}
