package adminapi

import (
	"time"

	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/internal/queuesettings"
	"github.com/leasemq/broker/plugins"
)

// Queue holds a queue's settings and statistics.
type Queue struct {
	Name       string    `json:"name"`
	Kind       string    `json:"kind"` // read-only: standard, fifo, priority or memory
	CreatedAt  time.Time `json:"created_at,omitzero"`
	ModifiedAt time.Time `json:"modified_at,omitzero"`
	PausedAt   time.Time `json:"paused_at,omitzero"` // read-only: when delivery was paused; zero unless it is
	Consumers  int       `json:"consumers"`          // read-only: number of subscriptions and waiting long polls
	Stats      Stats     `json:"stats"`
	// Settings holds the values that were set on the queue itself. Writing them back changes nothing.
	Settings Settings `json:"settings"`
	// Effective also holds the values of policies and the defaults. It is read-only.
	Effective Settings `json:"effective_settings"`
	// Origins shows where each setting's value comes from: "file", "explicit", "default" or "policy PATTERN". It is
	// read-only.
	Origins map[string]string `json:"origins,omitempty"`
	// Overridden holds the configuration file's value of each declared setting that now has another value. It is
	// read-only.
	Overridden map[string]string `json:"overridden,omitempty"`
	// Placement is read-only. It is nil if the queue is only on shard 0.
	Placement *Placement `json:"placement,omitempty"`
	// Internal is read-only. It marks the queue of a session or subscription.
	Internal bool `json:"internal,omitzero"`
	// DeadLetterSources names up to 100 queues that use this one as their dead-letter queue. It is read-only, and is set
	// only in the response to a GET request for this queue.
	DeadLetterSources []string `json:"dead_letter_sources,omitempty"`
}

// Placement lists the shards that hold a queue's messages.
type Placement struct {
	Sends      []int `json:"sends"`      // shards that take new messages
	Partitions []int `json:"partitions"` // shards that consumers receive from; includes Sends
	// Counts has one entry for each partition whose shard has responded, in the order of Partitions.
	Counts []PartitionCounts `json:"counts"`
}

// PartitionCounts holds the message counts of one partition of a queue.
type PartitionCounts struct {
	Shard    int   `json:"shard"`
	Messages int64 `json:"messages"`
	Ready    int64 `json:"ready"`
	Blocked  int64 `json:"blocked,omitzero"`
	InFlight int64 `json:"in_flight"`
	Delayed  int64 `json:"delayed"`
}

// Stats holds a queue's message counts.
type Stats struct {
	Messages int64     `json:"messages"`
	Ready    int64     `json:"ready"`
	Blocked  int64     `json:"blocked"` // waiting for an earlier message of their group, or for their group's consumer
	InFlight int64     `json:"in_flight"`
	Delayed  int64     `json:"delayed"`
	Bytes    int64     `json:"bytes"`
	Oldest   time.Time `json:"oldest,omitzero"`
	Waiters  int       `json:"waiters"`
	Enqueued uint64    `json:"enqueued"` // messages enqueued since the queue was created
	// Partial is set if a shard that has a partition of the queue did not respond. The counts then lack that partition.
	Partial bool `json:"partial,omitzero"`
	// InRate and OutRate are the messages per second that were published and acknowledged in a recent period of 5 to 15
	// seconds.
	InRate  float64 `json:"in_rate"`
	OutRate float64 `json:"out_rate"`

	// The remaining counters start at zero when the node becomes the primary; see [core.Counters].
	Published    uint64 `json:"published"`
	Delivered    uint64 `json:"delivered"`
	Redelivered  uint64 `json:"redelivered"`
	Acknowledged uint64 `json:"acknowledged"`
	DeadLettered uint64 `json:"dead_lettered"`
	Expired      uint64 `json:"expired"`
}

// Settings holds a queue's configuration, keyed by setting names such as "dead_letter.queue". A request includes only
// the settings to change.
type Settings = queuesettings.Settings

// QueueList is a page of queues.
type QueueList struct {
	Queues []Queue `json:"queues"`
	Next   string  `json:"next,omitempty"` // "after" parameter for the next page; empty on the last page
}

// Attention says why a queue needs attention. Its [Explanation] has the details.
type Attention struct {
	Name     string `json:"name"`
	Code     string `json:"code"`
	Text     string `json:"text"`
	Messages int64  `json:"messages"` // waiting or in flight, on the shard that reports the queue
}

// Explanation says why the messages of a queue are not moving.
type Explanation struct {
	Findings []Finding `json:"findings"` // never empty; the most important first
	// Pollers lists clients without a subscription, such as those of SQS: the last one that asked for messages, and up to
	// five per shard that have messages in flight.
	Pollers []Poller `json:"pollers"`
	// ExpiresAt is when a message at the front of the queue expires, by its TTL or the retention period.
	ExpiresAt time.Time          `json:"expires_at,omitzero"`
	Traffic   RecentTraffic      `json:"traffic,omitzero"`
	Producers []inspect.Producer `json:"producers"` // up to five in the period of Traffic, the largest first
}

// RecentTraffic holds a queue's rates in messages per second.
type RecentTraffic struct {
	Seconds      float64 `json:"seconds"` // the period that the rates cover
	Published    float64 `json:"published"`
	Acknowledged float64 `json:"acknowledged"`
	DrainSeconds float64 `json:"drain_seconds,omitzero"` // estimated time until a shrinking backlog is gone
}

// Finding is one reason in an [Explanation].
type Finding = plugins.Finding

// Poller is a client that receives messages without a subscription.
type Poller struct {
	Receiver     inspect.Client `json:"receiver"`
	InFlight     int            `json:"in_flight"`
	HoldingSince time.Time      `json:"holding_since,omitzero"`
	PolledAt     time.Time      `json:"polled_at,omitzero"` // set only for the client that asked last
}

// Overview summarizes all queues.
//
// The totals do not distinguish ready, in-flight and delayed messages, because getting those counts requires loading a
// queue into memory. Only the queues listed in Largest and DeadLetters have the separate counts.
type Overview struct {
	Queues         int         `json:"queues"` // does not count the internal queues, which the list of queues hides too
	InternalQueues int         `json:"internal_queues"`
	Messages       int64       `json:"messages"`
	Enqueued       uint64      `json:"enqueued"` // messages enqueued since the queues were created
	Largest        []QueueLoad `json:"largest"`  // the queues with the most messages; ties are ordered by total messages enqueued
	Others         int64       `json:"others"`   // messages in queues not listed in Largest
	// DeadLetters lists the dead-letter queues that hold messages or have partial counts. At most 100 dead-letter queues
	// are examined.
	DeadLetters []QueueLoad `json:"dead_letters"`
	// Attention lists up to 20 queues that are failing, growing or stalled, the most urgent first.
	Attention     []Attention `json:"attention"`
	MoreAttention bool        `json:"more_attention,omitzero"` // Attention is truncated
	// Partial is set if a shard did not respond. The totals then lack its messages.
	Partial bool `json:"partial,omitzero"`
	// Stopped describes up to 20 subscriptions, forwarding rules and redrive policies whose users lack access, and then
	// the number of others.
	Stopped []string `json:"stopped,omitempty"`
}

// QueueLoad is a queue's name and statistics.
type QueueLoad struct {
	Name  string `json:"name"`
	Stats Stats  `json:"stats"`
}

// DeadLetters is a page of dead-letter queues.
type DeadLetters struct {
	Queues []DeadLetterQueue `json:"queues"`
	Next   string            `json:"next,omitempty"` // "after" parameter for the next page; empty on the last page
}

// DeadLetterQueue describes a dead-letter queue. For its contents, see [FailureList].
type DeadLetterQueue struct {
	Name        string   `json:"name"`
	Missing     bool     `json:"missing,omitzero"` // configured as a dead-letter queue, but does not exist
	Stats       Stats    `json:"stats"`
	Sources     []string `json:"sources"`               // up to ten queues that use this dead-letter queue
	MoreSources bool     `json:"more_sources,omitzero"` // Sources is truncated
}

// DiscardEstimate says how many stored messages a request would discard.
type DiscardEstimate struct {
	Messages int64          `json:"messages"`
	Queues   []inspect.Loss `json:"queues"`           // those that lose the most
	Partial  bool           `json:"partial,omitzero"` // some messages could not be counted, so more may be discarded
}

// FailureList counts a part of a queue's messages by source queue and failure cause. The sum of all pages covers the
// whole queue. Its other fields are those of [MessageList].
type FailureList struct {
	Messages int       `json:"messages"`
	Failures []Failure `json:"failures"` // the largest group first
	Examined int       `json:"examined,omitzero"`
	Damaged  int       `json:"damaged,omitzero"`
	Next     string    `json:"next,omitempty"`
}

// Failure is a group of dead letters. Source and Reason are empty for messages that were sent directly to the queue.
type Failure struct {
	Source string `json:"source"`
	Reason string `json:"reason"`
	// Explanation is the consumer's. It is part of a message's content, so a monitor's groups do not have it.
	Explanation string `json:"explanation,omitempty"`
	// Cause and Source are the filter conditions that find the group. They identify it on every page.
	Cause    string    `json:"cause"`
	Messages int       `json:"messages"`
	Last     time.Time `json:"last,omitzero"` // when the latest of these messages was dead-lettered
}
