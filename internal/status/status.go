// Package status defines the cluster status. Package replica collects it, the admin API serves it as JSON, and the CLI
// prints it.
package status

// Cluster is one node's view of the cluster. In a sharded cluster, it describes the node's own shard.
type Cluster struct {
	Node       string `json:"node"` // the reporting node
	Role       string `json:"role"` // the reporting node's role: primary, paused, standby, witness or starting
	Epoch      uint64 `json:"epoch"`
	Generation uint64 `json:"generation"`        // increases each time a reseed replaces the log
	Primary    string `json:"primary,omitempty"` // empty if unknown
	Log        Log    `json:"log"`
	Nodes      []Node `json:"nodes"`           // sorted by name
	Shard      int    `json:"shard"`           // the reporting node's shard
	Shards     int    `json:"shards,omitzero"` // number of shards whose nodes the reporting node has discovered
	// TimeOffset is how far the broker's time is ahead of the nodes' wall clocks, in milliseconds. It is 0 within a second.
	TimeOffset int64 `json:"time_offset_ms,omitzero"`
	// Problems describes what is wrong with the cluster now. It is empty if the cluster is healthy.
	Problems []string `json:"problems"`
	// Warnings describes what needs an operator's attention, but does not make the cluster less available.
	Warnings []string `json:"warnings,omitempty"`
	// FailuresTolerated is the number of additional node failures that the cluster can survive in the worst case.
	FailuresTolerated int `json:"failures_tolerated"`
	// Features lists the additions to the cluster protocol that every node supports. During a rolling upgrade, a new
	// feature appears once the last node is upgraded. The list is empty while any node is unreachable.
	Features []string `json:"features,omitempty"`
}

// Log is the state of the replication log.
type Log struct {
	Leader     string `json:"leader,omitempty"` // the log's Raft leader
	Durability string `json:"durability"`       // "synced" if all log servers fsync each write, "unsynced" if not, "unverified" if unknown
	First      uint64 `json:"first"`
	Last       uint64 `json:"last"`
	Bytes      int64  `json:"bytes"`
	MaxBytes   int64  `json:"max_bytes"`
	// Commit is the primary's shortest recent commit to a database, in milliseconds.
	Commit float64 `json:"commit_ms,omitzero"`

	Replicas []LogReplica `json:"replicas,omitempty"` // sorted by name
}

// LogReplica is one server's copy of the log.
type LogReplica struct {
	Name  string `json:"name"`  // name of the node or of the external NATS server
	State string `json:"state"` // current, behind, offline or unknown
}

// Node is the status of one node.
type Node struct {
	Node      string `json:"node"`
	Role      string `json:"role"`
	Epoch     uint64 `json:"epoch"`
	Applied   uint64 `json:"applied"` // number of the last log record applied to the node's store
	Durable   uint64 `json:"durable"` // number of the last applied record that the store has synced to disk
	Lag       uint64 `json:"lag"`     // how many log records the node is behind the primary
	Reachable bool   `json:"reachable"`
	LogMember bool   `json:"log_member"` // whether the node stores the log; writes need a majority of such nodes
	Version   string `json:"version,omitempty"`
	// RoundTrip is the shortest recent round trip to the nearest log replica on another machine, in milliseconds, or 0 if unknown.
	RoundTrip float64 `json:"round_trip_ms,omitzero"`
	// Fsync is the shortest recent fsync, or the age of one that has not returned, in milliseconds, or 0 if unknown.
	Fsync   float64  `json:"fsync_ms,omitzero"`
	Loss    float64  `json:"packet_loss,omitzero"` // share of lost probes, 0 to 1
	LagTime int64    `json:"lag_ms,omitzero"`      // how far the store is behind the primary's, in milliseconds
	Slow    []string `json:"slow,omitempty"`       // the slow parts: disk, network or lag
	// ClockOffset is how far the node's wall clock is ahead of that of most nodes, in milliseconds. Without a majority, it is
	// relative to the reporting node.
	ClockOffset int64 `json:"clock_offset_ms"`
	// Addresses holds the address of each of the node's listeners, keyed by listener name.
	Addresses map[string]string `json:"addresses,omitempty"`
	// Clients counts the node's connections by protocol. The primary's counts include connections that standbys relay
	// to it.
	Clients map[string]int `json:"clients,omitempty"`
	Relay   string         `json:"relay,omitempty"`   // whether a standby reaches the primary: ok or failing
	Store   string         `json:"store,omitempty"`   // ok, damaged, diverged or closed
	Warning string         `json:"warning,omitempty"` // the node's most severe problem
	// Digests holds a hash of each access setting in effect, keyed by the setting's name, so that nodes can be
	// compared. It is empty if no cluster secret is configured.
	Digests map[string]string `json:"digests,omitempty"`
	// Secrets holds the fingerprints of the cluster secrets that the node accepts. The node itself uses the first one.
	Secrets []string `json:"secrets,omitempty"`

	// The remaining fields are inputs to Cluster.Problems and Cluster.Warnings, and are not part of the admin API.

	Warnings []string `json:"-"` // what needs attention on the node

	Faulty   bool `json:"-"` // the node cannot work as a broker or witness; Warning gives the reason
	Delayed  bool `json:"-"` // the node responds to probes, but its status did not arrive in time
	DiskFull bool `json:"-"` // the node's disk is full or nearly full
	// Discovered is set if gossip has found the node but the cluster has not formed yet. Until it has, the node's
	// status cannot be queried.
	Discovered bool `json:"-"`
}
