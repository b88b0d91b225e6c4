package adminapi

import (
	"time"
)

// Clock compares the broker's time with the wall clock.
type Clock struct {
	Time   time.Time `json:"time"`   // the broker's time, which supplies all stored times
	Wall   time.Time `json:"wall"`   // equals Time if they differ by at most a second
	Agreed bool      `json:"agreed"` // most nodes have that wall-clock time; always true on a standalone node
	// GraceUntil is the end of the grace period after a restore or a gap in time. It is zero if none is in progress.
	GraceUntil time.Time `json:"grace_until,omitzero"`
}

// ClusterVerify is the result of comparing the brokers' stores.
type ClusterVerify struct {
	Sequence uint64          `json:"sequence"` // log position at which the nodes' data was compared
	Equal    bool            `json:"equal"`
	Nodes    []ClusterDigest `json:"nodes"`
}

// ClusterDigest is the hash of one node's store at a log position.
type ClusterDigest struct {
	Node     string `json:"node"`
	Sequence uint64 `json:"sequence"`
	SHA256   string `json:"sha256,omitempty"` // in hexadecimal
	Error    string `json:"error,omitempty"`  // set if the hash could not be computed
}

// HandoverRequest names the node that should become the primary. If the name is empty, any standby may be chosen.
type HandoverRequest struct {
	To string `json:"to,omitempty"`
}

// RemoveRequest names the broker to remove from the cluster.
type RemoveRequest struct {
	Node string `json:"node"`
}

// ReplaceRequest is the request body for [Cluster.Replace].
type ReplaceRequest struct {
	Node    string `json:"node"`
	Confirm string `json:"confirm,omitempty"`
}

// ReseedRequest is the request body for [Cluster.Reseed]. Confirm must name the node that receives the request.
type ReseedRequest struct {
	Confirm string `json:"confirm"`
}

// Values of Shard.State.
const (
	ShardStarting = "starting" // some of its nodes are running, but it has not connected to shard 0
	ShardJoined   = "joined"   // it has connected to shard 0, but has not been added
	ShardActive   = "active"
	ShardDraining = "draining" // it takes no new sends, and retires once it is empty
	ShardRetired  = "retired"
)

// ShardList is the view that one shard has of all shards.
type ShardList struct {
	Shard    int      `json:"shard"`              // the reporting shard
	Shards   []Shard  `json:"shards"`             // sorted by number
	Problems []string `json:"problems"`           // empty if all shards are healthy
	Warnings []string `json:"warnings,omitempty"` // those in the cluster status of each shard
}

// Shard is the status of one shard.
type Shard struct {
	Shard     int    `json:"shard"`
	State     string `json:"state"`
	Primary   string `json:"primary,omitempty"` // empty if unknown, or if the shard has stopped responding
	Admin     string `json:"admin,omitempty"`   // address of the primary's admin listener
	Reachable bool   `json:"reachable"`         // whether the shard has responded to the reporting shard
	// Suspended is set if the shard has returned empty or older. It is not used until its data returns or an operator
	// confirms the loss.
	Suspended bool `json:"suspended,omitzero"`
	// FailuresTolerated is the number of additional node failures that the shard can survive, or nil if unknown.
	FailuresTolerated *int     `json:"failures_tolerated,omitzero"`
	Problems          []string `json:"problems,omitempty"` // also listed in ShardList.Problems
	// Partitions counts the queues that have a partition on the shard, and Messages the messages in them. Both are nil
	// if the shard is unreachable or suspended.
	Partitions *int   `json:"partitions,omitempty"`
	Messages   *int64 `json:"messages,omitempty"`
	// Largest lists up to five queues with the most messages on the shard, largest first.
	Largest []ShardBacklog `json:"largest,omitempty"`
}

// ShardBacklog counts the messages of one queue on one shard.
type ShardBacklog struct {
	Queue       string `json:"queue"`
	Messages    int64  `json:"messages"`
	Ready       int64  `json:"ready"`
	Blocked     int64  `json:"blocked,omitzero"`
	InFlight    int64  `json:"in_flight"`
	Delayed     int64  `json:"delayed"`
	DeadLetters bool   `json:"dead_letters,omitzero"` // the queue is a dead-letter queue
}

// ShardConfirmation describes what it means to confirm that a shard has lost data.
type ShardConfirmation struct {
	Effects []string `json:"effects"` // empty if the shard is not suspended
	// Preview identifies the effects. A confirmation that passes it is refused if they have changed, and a confirmation that
	// discards messages or replaces users and policies must pass it.
	Preview string `json:"preview,omitempty"`
}

// AddShardRequest names the shard to add.
type AddShardRequest struct {
	Shard *int `json:"shard"`
}
