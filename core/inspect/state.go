package inspect

import "github.com/leasemq/broker/core/message"

// State says whether a message can be delivered now, and if not, why. Only a Ready message can be delivered. The values
// are the names that the REST API, the command line and the console use.
type State string

// States of a message.
const (
	Ready    State = "ready"
	InFlight State = "in_flight" // held by a consumer
	Delayed  State = "delayed"   // published with a delay that has not elapsed
	Backoff  State = "backoff"   // released with a delay that has not elapsed
	Blocked  State = "blocked"   // behind another message of its group, or waiting for its group's consumer
	Paused   State = "paused"    // would be ready, but delivery from its queue is paused
	Expired  State = "expired"   // expired, but not removed yet
)

// States returns every State.
func States() []State { return []State{Ready, InFlight, Delayed, Backoff, Blocked, Paused, Expired} }

// Status describes a message's progress toward delivery at one moment.
type Status struct {
	State State
	// DueAt is when the message's delay or visibility timeout ends, in Unix milliseconds. It is 0 if none is pending.
	DueAt int64
	// ExpiresAt is when the message's TTL or retention period ends, whichever is first. It is 0 if it has neither.
	ExpiresAt int64
	// BlockedBy is the earlier message of its FIFO group that a Blocked message waits for. It is zero if the message waits
	// for the consumer that its group is assigned to.
	BlockedBy message.ID
	// Receiver holds an InFlight message, or the group of a Blocked one. It is nil if the lease was restored from storage.
	Receiver *Client
	// ReceivedAt is when Receiver got the message, or the one that blocks it, in Unix milliseconds. It is 0 if unknown.
	ReceivedAt int64
}
