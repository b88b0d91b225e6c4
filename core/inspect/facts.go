package inspect

import (
	"cmp"
	"fmt"
	"strings"
)

// Client identifies a client that sends or receives messages. It is never modified.
type Client struct {
	// Connection is the ID of the client's connection. It is 0 if messages do not belong to a connection, as
	// with SQS and the REST API.
	Connection uint64 `json:"connection,omitzero"`
	Protocol   string `json:"protocol,omitempty"` // empty if the broker or a program that embeds it is the client
	User       string `json:"user,omitempty"`
	ClientID   string `json:"client_id,omitempty"`
	Remote     string `json:"remote,omitempty"`
}

// ShortID returns a client ID in the form for Client.ClientID: valid UTF-8 of at most 128 characters.
func ShortID(id string) string { return strings.ToValidUTF8(fmt.Sprintf("%.128s", id), "\uFFFD") }

// String describes r for use in a sentence. A nil r is the receiver of a lease that was restored from storage.
func (r *Client) String() string {
	if r == nil {
		return "an unknown receiver (from before a restart or failover)"
	}
	s := cmp.Or(r.Protocol, "internal") + " client"
	if r.Connection != 0 {
		s = fmt.Sprint(r.Protocol, " connection ", r.Connection)
	}
	if r.ClientID != "" {
		s += fmt.Sprintf(" (client ID %q)", r.ClientID)
	}
	if r.User != "" {
		s += " of user " + r.User
	}
	if r.Remote != "" {
		s += " at " + r.Remote
	}
	return s
}

// MaxExamples limits each list in Facts.
const MaxExamples = 5

// Facts describes what keeps the messages of one partition of a queue from moving. Times are in Unix milliseconds.
// It travels between shards as JSON.
type Facts struct {
	// PolledAt is the time of the last receive that did not belong to a subscription, and Poller is its client. They are
	// zero if there has been none since the queue was loaded into memory.
	PolledAt int64
	Poller   *Client
	AckedAt  int64 // when a consumer last deleted a message; 0 if none has since then
	Flow     Flow
	Stalled  bool // see Progress.Trouble

	RateLimitedAt int64 // when the delivery rate last held a receive back, or 0

	Holders     []Holder // the receivers that have held a message longest
	MoreHolders int      // number of receivers that Holders omits
	Groups      []Group  // the blocked groups with the most waiting messages
	MoreGroups  int      // number of blocked groups that Groups omits

	Backoff      int   // number of messages that were released with a delay
	BackoffUntil int64 // when the first of those delays ends
	NextDue      int64 // when the next delayed message is due; 0 if there is none
	NextExpiry   int64 // the earliest Status.ExpiresAt among the first messages of a bounded number of lanes, or 0

	Unmatched []string // selectors with which consumers wait, and that match no ready message
	Exclusive *Client  // the consumer that has exclusive access, or nil
	// Lookahead is the number of messages that a receive has examined without finding one that it may take, if it gave up
	// with more messages remaining. Otherwise it is 0.
	Lookahead int

	InFlightLimit int  // the limit on messages in flight, if it has been reached; otherwise 0
	NoLeaseMemory bool // the node has no memory for more of this queue's messages in flight

	// The latest effects of a shortage of the client budget, or 0.
	LeaseRefusedAt   int64 // a subscriber had to acknowledge messages before it could get another
	PollRefusedAt    int64 // a polling client had to wait for the memory of other deliveries
	BacklogLimitedAt int64 // this memory queue had to give way

	Full    bool   // the queue has no room for a message of its average size
	Refusal string // the error for a publish that fails for lack of disk space, memory or quota; empty if none would

	SkippedSettings []string // a sentence for each setting that the queue cannot have, or only in part
}

// Holder describes the messages in flight of one receiver.
type Holder struct {
	Receiver *Client // nil if unknown
	Messages int
	Since    int64 // the earliest receive; 0 if unknown
	Until    int64 // the earliest end of a visibility timeout; 0 if there is none
}

// GroupReason says what a message group waits for.
type GroupReason uint8

// The values of GroupReason.
const (
	GroupInFlight GroupReason = iota // an earlier message of a FIFO group is in flight
	GroupBackoff                     // that message was released with a delay
	GroupConsumer                    // the group is assigned to a consumer that is not asking for messages
	GroupSelector                    // the selector of the group's consumer does not match its waiting messages
	GroupNoMatch                     // no consumer's selector matches the first message of a FIFO group
)

// Group describes a message group whose messages cannot be delivered.
type Group struct {
	Name    string
	Reason  GroupReason
	Waiting int64
	// Message is the ID of the message that blocks the group, or else of the group's next message. It is empty if that
	// message has just been deleted.
	Message  string
	Holder   Holder // who has that message or the group; Messages is not set
	Selector string // for GroupSelector
}
