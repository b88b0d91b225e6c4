package adminapi

import (
	"time"

	"github.com/leasemq/broker/internal/status"
)

var GetCluster = Operation[None, status.Cluster]{
	Method: "GET", Path: "/api/v1/cluster",
	Role: RoleMonitor, Action: "cluster.status",
	ID: "getCluster", Tag: "cluster",
	Summary: "Get roles, replication progress and health",
	Result:  "The cluster as this node sees it.",
	Errors:  []int{404, 409},
}

var HandOver = Operation[HandoverRequest, None]{
	Method: "POST", Path: "/api/v1/cluster/handover",
	Role: RoleAdmin, Action: "cluster.handover",
	ID: "handOver", Tag: "cluster",
	Summary:     "Transfer the primary role to a standby",
	Description: "Send this request to the primary. It can take up to 1 minute.",
	Example:     `{"to": "b"}`,
	Result:      "The role was transferred.",
	Errors:      []int{404, 409},
}

var GetClock = Operation[None, Clock]{
	Method: "GET", Path: "/api/v1/clock",
	Role: RoleMonitor, Action: "clock.get",
	ID: "getClock", Tag: "cluster",
	Summary:     "Compare the broker time with the wall clock",
	Description: "Each shard has its own time. The request also works on a standalone node.",
	Result:      "The two times.",
}

var ResetClock = Operation[None, Clock]{
	Method: "POST", Path: "/api/v1/clock/reset",
	Role: RoleAdmin, Action: "clock.reset",
	ID: "resetClock", Tag: "cluster",
	Summary: "Set the broker time to the wall clock",
	Description: "If the times differ, the broker disconnects its clients, corrects the stored times and resumes. " +
		"Most nodes must agree on the wall clock. Poll /api/v1/clock for the result.",
	Status: 202,
	Result: "The times before the reset.",
	Errors: []int{409},
}

var VerifyCluster = Operation[None, ClusterVerify]{
	Method: "POST", Path: "/api/v1/cluster/verify",
	Role: RoleAdmin, Action: "cluster.verify",
	ID: "verifyCluster", Tag: "cluster",
	Summary:     "Compare the data of the brokers",
	Description: "Every broker reads its whole store. The request can take up to 10 minutes.",
	Result:      "The result of the comparison.",
	Errors:      []int{404, 409},
}

var RemoveBroker = Operation[RemoveRequest, None]{
	Method: "POST", Path: "/api/v1/cluster/remove",
	Role: RoleAdmin, Action: "cluster.remove",
	ID: "removeBroker", Tag: "cluster",
	Summary:     "Remove a broker from the cluster",
	Description: "The request can take up to 1 minute.",
	Example:     `{"node": "d"}`,
	Result:      "The broker was removed.",
	Errors:      []int{404, 409},
}

var ListShards = Operation[None, ShardList]{
	Method: "GET", Path: "/api/v1/shards",
	Role: RoleMonitor, Action: "shard.list",
	ID: "listShards", Tag: "cluster",
	Summary: "List the shards",
	Result:  "The shards, as the shard of this node sees them.",
	Errors:  []int{404},
}

var AddShard = Operation[AddShardRequest, None]{
	Method: "POST", Path: "/api/v1/shards",
	Role: RoleAdmin, Action: "shard.add",
	ID: "addShard", Tag: "cluster",
	Summary:     "Add a shard",
	Description: "The shard must be running. The request is safe to repeat, and can take up to 50 seconds.",
	Example:     `{"shard": 1}`,
	Result:      "The shard is active.",
	Errors:      []int{404, 409},
}

var DrainShard = Operation[None, None]{
	Method: "POST", Path: "/api/v1/shards/{shard}/drain",
	Role: RoleAdmin, Action: "shard.drain",
	ID: "drainShard", Tag: "cluster",
	Summary:     "Stop sending to a shard, and retire it once it is empty",
	Description: "The request is safe to repeat. The drain is complete once listShards shows the shard as retired.",
	Parameters:  []Parameter{shardNumber},
	Result:      "The shard is draining or retired.",
	Errors:      []int{404, 409},
}

var PreviewShardConfirmation = Operation[None, ShardConfirmation]{
	Method: "GET", Path: "/api/v1/shards/{shard}/resume",
	Role: RoleMonitor, Action: "shard.preview",
	ID: "previewShardConfirmation", Tag: "cluster",
	Summary:    "Describe what a suspended shard has lost",
	Parameters: []Parameter{shardNumber},
	Result:     "The consequences of the confirmation.",
	Errors:     []int{404, 409},
}

var ResumeShard = Operation[None, ShardConfirmation]{
	Method: "POST", Path: "/api/v1/shards/{shard}/resume",
	Role: RoleAdmin, Action: "shard.resume",
	ID: "resumeShard", Tag: "cluster",
	Summary:     "Accept that a suspended shard has lost data, and use it again",
	Description: "The request does nothing if the shard is not suspended.",
	Parameters: []Parameter{
		shardNumber,
		{
			Name: "preview",
			Description: "The ID that previewShardConfirmation returned. Required if the confirmation discards " +
				"messages. The response is 409 if the effects have changed.",
		},
	},
	Result: "The consequences of the confirmation.",
	Errors: []int{404, 409},
}

var ReplaceLogMember = Operation[ReplaceRequest, None]{
	Method: "POST", Path: "/api/v1/cluster/replace",
	Role: RoleAdmin, Action: "cluster.replace",
	ID: "replaceLogMember", Tag: "cluster",
	Summary: "Let a waiting node replace a log member although writes may be lost",
	Description: "This operation is needed only if more than one log member has lost its data directory. Unless " +
		"`confirm` repeats the node's name, nothing changes and the response is a 400 error that " +
		"describes the possible loss.",
	Example: `{"node": "c", "confirm": "c"}`,
	Result:  "The waiting node has received the confirmation.",
	Errors:  []int{404, 409},
}

var ReseedCluster = Operation[ReseedRequest, None]{
	Method: "POST", Path: "/api/v1/cluster/reseed",
	Role: RoleAdmin, Action: "cluster.reseed",
	ID: "reseedCluster", Tag: "cluster",
	Summary:     "Start a new replication log from the data of this node",
	Description: "Use this operation only if the replication log is lost. The request can take up to 10 minutes.",
	Example:     `{"confirm": "a"}`,
	Result:      "The new log was started.",
	Errors:      []int{404, 409},
}

// Clock holds the broker time and the wall clock.
type Clock struct {
	Time time.Time `json:"time"` // the broker time, which supplies all stored times
	// The wall clock. It equals the broker time if they differ by at most a second.
	Wall       time.Time `json:"wall"`
	Advanced   Duration  `json:"advanced,omitzero"`    // how far a test has moved the broker time
	Agreed     bool      `json:"agreed"`               // whether most nodes have that wall-clock time
	GraceUntil time.Time `json:"grace_until,omitzero"` // end of the grace period after a restore or a gap in time
}

// ClusterVerify is the result of comparing the stores of the brokers.
type ClusterVerify struct {
	Sequence uint64          `json:"sequence"` // log position of the comparison
	Equal    bool            `json:"equal"`
	Nodes    []ClusterDigest `json:"nodes"`
}

// ClusterDigest is the hash of one store.
type ClusterDigest struct {
	Node     string `json:"node"`
	Sequence uint64 `json:"sequence"`         // log position of the hash
	SHA256   string `json:"sha256,omitempty"` // the hash in hexadecimal
	Error    string `json:"error,omitempty"`  // why the hash could not be computed
}

// HandoverRequest holds the target of a handover.
//
//openapi:request
type HandoverRequest struct {
	// Name of the new primary. If omitted, any standby may be chosen.
	To string `json:"to,omitempty"`
}

// RemoveRequest holds the broker to remove.
//
//openapi:request
type RemoveRequest struct {
	Node string `json:"node"` // name of the broker
}

// ReplaceRequest holds the log member to replace.
//
//openapi:request
type ReplaceRequest struct {
	Node string `json:"node"` // name of the log member
	// The same name, to accept the possible loss.
	Confirm string `json:"confirm,omitempty" schema:"nullable: false"`
}

// ReseedRequest is the confirmation of a reseed.
//
//openapi:request
type ReseedRequest struct {
	// Name of the node that receives the request.
	Confirm string `json:"confirm" schema:"minLength: 1"`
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
	Warnings []string `json:"warnings,omitempty"` // what needs attention although it does not reduce availability
}

// Shard is the status of one shard.
type Shard struct {
	Shard int `json:"shard"`
	// A starting shard has not connected to shard 0 yet. A joined shard has, and can be added.
	State string `json:"state" schema:"enum: [starting, joined, active, draining, retired]"`
	// Name of the primary. Absent if it is unknown or the shard has stopped responding.
	Primary string `json:"primary,omitempty"`
	// Address of the admin listener of the primary.
	Admin string `json:"admin,omitempty"`
	// Whether the shard has responded to the reporting shard.
	Reachable bool `json:"reachable"`
	// The shard has returned empty or older. It is not used until its data returns or the loss is confirmed.
	Suspended bool `json:"suspended,omitzero"`
	// Additional node failures that the shard can survive. Absent if unknown.
	FailuresTolerated *int `json:"failures_tolerated,omitzero"`
	// The problems in the list of shards that concern this shard.
	Problems []string `json:"problems,omitempty"`
	// Queues that have a partition on the shard. Absent if it is unreachable or suspended.
	Partitions *int `json:"partitions,omitempty"`
	// Messages in those partitions. Absent if the shard is unreachable or suspended.
	Messages *int64 `json:"messages,omitempty"`
	// Up to five queues with the most messages on the shard.
	Largest []ShardBacklog `json:"largest,omitempty"`
}

// ShardBacklog holds the message counts of one queue on one shard.
type ShardBacklog struct {
	Queue       string `json:"queue"`
	Messages    int64  `json:"messages"`
	Ready       int64  `json:"ready"`
	Blocked     int64  `json:"blocked,omitzero"`
	InFlight    int64  `json:"in_flight"`
	Delayed     int64  `json:"delayed"`
	DeadLetters bool   `json:"dead_letters,omitzero"` // the queue is a dead-letter queue
}

// ShardConfirmation says what it means to confirm that a shard has lost data.
type ShardConfirmation struct {
	Effects []string `json:"effects"` // empty if the shard is not suspended
	// Identifies the effects. Pass it to resumeShard.
	Preview string `json:"preview,omitempty"`
}

// AddShardRequest holds the shard to add.
//
//openapi:request
type AddShardRequest struct {
	// The cluster.shard setting of its nodes.
	Shard *int `json:"shard" schema:"minimum: 0, maximum: 65535"`
}
