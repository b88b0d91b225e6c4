package adminapi

import (
	"time"

	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/plugins"
)

var GetOverview = Operation[None, Overview]{
	Method: "GET", Path: "/api/v1/overview",
	Role: RoleMonitor, Action: "overview",
	ID: "getOverview", Tag: "queues",
	Summary: "Get totals and the queues with the most messages",
	Parameters: []Parameter{smallPageLimit, {
		Name:        "states",
		Description: "Also count the messages of all queues by state.",
		Type:        "boolean",
		Schema:      "default: false",
	}},
	Result: "The overview.",
}

var ListDeadLetterQueues = Operation[None, DeadLetters]{
	Method: "GET", Path: "/api/v1/dead-letters",
	Role: RoleMonitor, Action: "dead_letter.list",
	ID: "listDeadLetterQueues", Tag: "queues",
	Summary: "List dead-letter queues",
	Description: "Includes ActiveMQ.DLQ and bridge.DLQ, and their FIFO forms, if they exist. For the sources and " +
		"causes of the messages in a queue, see listFailures.",
	Parameters: []Parameter{
		smallPageLimit, pageAfter, listSearch, listReverse, listCount,
		{
			Name:        "sort",
			Description: "The order. The default is the fastest. With messages, the largest queue comes first.",
			Schema:      "enum: [stored, name, messages], default: stored",
		},
	},
	Result: "A page of dead-letter queues.",
}

var ListQueues = Operation[None, QueueList]{
	Method: "GET", Path: "/api/v1/queues",
	Role: RoleMonitor, Action: "queue.list",
	ID: "listQueues", Tag: "queues",
	Summary: "List queues",
	Parameters: []Parameter{
		pageLimit,
		pageAfter,
		listSearch,
		{
			Name: "sort",
			Description: "The order of all queues. Except with name, the highest value comes first. With attention, " +
				"the queues that getOverview lists as needing it come first, and the others follow by name.",
			Schema: "enum: [name, messages, in_flight, age, in_rate, out_rate, attention], default: name",
		},
		listReverse,
		listCount,
		{Name: "prefix", Description: "List only names with this prefix."},
		{
			Name:        "internal",
			Description: "Include internal queues.",
			Type:        "boolean",
			Schema:      "default: false",
		},
	},
	Result: "A page of queues.",
}

var CreateQueue = Operation[CreateQueueRequest, Queue]{
	Method: "POST", Path: "/api/v1/queues",
	Role: RoleOperator, Action: "queue.create",
	ID: "createQueue", Tag: "queues",
	Summary:     "Create a queue",
	Description: "Fails with queue_exists if the queue exists and one of the given settings differs.",
	Parameters:  []Parameter{ifNew},
	Example:     `{"name": "orders", "settings": {"visibility_timeout": "1m"}}`,
	Status:      201,
	Result:      "The new queue.",
	Alternative: &Response{Status: 200, Result: "The queue already exists with the given settings.", Body: Queue{}},
	Errors:      []int{404, 409, 429},
}

var GetQueue = Operation[None, Queue]{
	Method: "GET", Path: "/api/v1/queues/{queue}",
	Role: RoleMonitor, Action: "queue.get",
	ID: "getQueue", Tag: "queues",
	Summary: "Get a queue",
	Parameters: []Parameter{
		queueName,
		{
			Name:        "removal",
			Description: "Also say what deleting the queue would do.",
			Type:        "boolean",
			Schema:      "default: false",
		},
	},
	Result: "The queue.",
	Errors: []int{404},
}

var UpdateQueue = Operation[SettingsUpdate, Queue]{
	Method: "PATCH", Path: "/api/v1/queues/{queue}",
	Role: RoleOperator, Action: "queue.update",
	ID: "updateQueue", Tag: "queues",
	Summary:     "Change the settings of a queue",
	Description: "Omitted settings stay unchanged. The settings fifo and priority cannot be changed.",
	Parameters:  []Parameter{queueName, ifVersion},
	Example:     `{"retention": "7d", "max_size": "4GiB", "unset": ["delay"]}`,
	Result:      "The changed queue.",
	Errors:      []int{404, 409, 429},
}

var DeleteQueue = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/queues/{queue}",
	Role: RoleOperator, Action: "queue.delete",
	ID: "deleteQueue", Tag: "queues",
	Summary: "Delete a queue with its messages, history and bindings",
	Description: "Deleting the internal queue of a persistent session also deletes the session. " +
		"An internal queue takes no if_version.",
	Parameters: []Parameter{
		queueName,
		ifVersion,
		{
			Name:        "if_removal",
			Description: "Fail with definition_changed unless getQueue would still return this removal.version.",
			Type:        "integer",
		},
		{
			Name: "if_empty",
			Description: "Fail with queue_not_empty if the queue has a message in any state or in its history. " +
				"The check and the deletion are atomic. The status is 400 for an internal queue, or one with a " +
				"partition outside shard 0.",
			Type:   "boolean",
			Schema: "default: false",
		},
	},
	Result: "The queue was deleted.",
	Errors: []int{404, 409},
}

var PreviewQueueUpdate = Operation[SettingsUpdate, DiscardEstimate]{
	Method: "POST", Path: "/api/v1/queues/{queue}/preview",
	Role: RoleOperator, Action: "queue.update",
	ID: "previewQueueUpdate", Tag: "queues",
	Summary:    "Estimate what a change of settings would discard",
	Parameters: []Parameter{queueName},
	Example:    `{"retention": "1h"}`,
	Result:     "The estimate. Nothing was changed.",
	Errors:     []int{404},
}

var PurgeQueue = Operation[None, None]{
	Method: "POST", Path: "/api/v1/queues/{queue}/purge",
	Role: RoleOperator, Action: "queue.purge",
	ID: "purgeQueue", Tag: "queues",
	Summary:    "Delete all messages in a queue, and its history",
	Parameters: []Parameter{queueName, inHistory},
	Result:     "The messages were deleted.",
	Errors:     []int{404},
}

var PauseQueue = Operation[None, Queue]{
	Method: "POST", Path: "/api/v1/queues/{queue}/pause",
	Role: RoleOperator, Action: "queue.pause",
	ID: "pauseQueue", Tag: "queues",
	Summary: "Pause delivery from a queue",
	Description: "Consumers get no more messages until the queue is resumed. Sends, settlements, peeks and moves " +
		"continue. The state survives a restart and a failover.",
	Parameters: []Parameter{queueName},
	Result:     "The paused queue.",
	Errors:     []int{404},
}

var ResumeQueue = Operation[None, Queue]{
	Method: "POST", Path: "/api/v1/queues/{queue}/resume",
	Role: RoleOperator, Action: "queue.resume",
	ID: "resumeQueue", Tag: "queues",
	Summary:     "Resume delivery from a queue",
	Description: "Waiting consumers get messages at once. Resuming a queue that is not paused succeeds.",
	Parameters:  []Parameter{queueName},
	Result:      "The resumed queue.",
	Errors:      []int{404},
}

var ExplainQueue = Operation[None, Explanation]{
	Method: "GET", Path: "/api/v1/queues/{queue}/explain",
	Role: RoleMonitor, Action: "queue.explain",
	ID: "explainQueue", Tag: "queues",
	Summary: "Explain why messages are not moving",
	Description: "The request leases no message. The sentences omit the names of message groups for the monitor " +
		"role. A response that has such names is recorded in the audit log.",
	Parameters: []Parameter{
		queueName,
		{
			Name:        "hide_groups",
			Description: "Omit the names of message groups, and any other content of messages.",
			Type:        "boolean",
			Schema:      "default: false",
		},
	},
	Result: "The findings.",
	Errors: []int{404},
}

var ListFailures = Operation[None, FailureList]{
	Method: "GET", Path: "/api/v1/queues/{queue}/failures",
	Role: RoleMonitor, Action: "queue.failures",
	ID: "listFailures", Tag: "queues",
	Summary: "Count dead letters by source and cause",
	Description: "Counts a part of the queue. To count all of it, follow next and add up the groups that have the " +
		"same source and cause. A monitor gets no explanations, because they are part of the messages.",
	Parameters: []Parameter{queueName, pageAfter},
	Result:     "The groups of messages.",
	Errors:     []int{404},
}

// Queue holds the settings and statistics of a queue.
type Queue struct {
	Name       string    `json:"name" schema:"example: orders"`
	Kind       string    `json:"kind" schema:"enum: [standard, fifo, priority, memory]"`
	CreatedAt  time.Time `json:"created_at,omitzero"`
	ModifiedAt time.Time `json:"modified_at,omitzero"` // when the settings last changed
	// For if_version. It changes with the queue's own settings, but not with a pause.
	Version uint64 `json:"version,omitzero"`
	// When delivery was paused. Absent unless the queue is paused.
	PausedAt time.Time `json:"paused_at,omitzero"`
	// Number of subscriptions, waiting long polls, and SQS connections that have polled in the last minute.
	Consumers int `json:"consumers"`
	// The queue also has an unknown number of polling clients that hold messages or have polled in the last minute.
	Polling bool          `json:"polling,omitzero"`
	Stats   Stats         `json:"stats"`
	History *HistoryStats `json:"history,omitempty"`
	// Settings holds the values that were set on the queue itself. Writing them back changes nothing.
	Settings Settings `json:"settings"`
	// Effective also holds the values of policies and the defaults. It is read-only.
	Effective Settings `json:"effective_settings"`
	// The source of each setting, which is file, explicit, default or policy PATTERN.
	Origins map[string]string `json:"origins,omitempty" schema:"example: {retention: default}"`
	// The name of the policy that supplies each inherited setting.
	Policies map[string]string `json:"policies,omitempty" schema:"example: {retention: short-lived}"`
	// The value in the configuration file of each declared setting that now has another value. The file's value applies
	// again at the next start, failover or reload, unless the setting cannot be changed.
	Overridden map[string]string `json:"overridden,omitempty" schema:"example: {visibility_timeout: 1m}"`
	// Placement is read-only. It is nil if the queue is only on shard 0.
	Placement *Placement `json:"placement,omitempty"`
	// The queue belongs to a session or subscription.
	Internal bool `json:"internal,omitzero"`
	// Up to 100 queues that use this one as their dead-letter queue. Only getQueue returns it.
	DeadLetterSources []string `json:"dead_letter_sources,omitempty"`
	// Only getQueue returns it, with the parameter removal.
	Removal *QueueRemoval `json:"removal,omitempty"`
	// The right spelling, if a name in the settings has that of another protocol. Absent in lists.
	Warning string `json:"warning,omitempty"`
}

// QueueRemoval says what deleting a queue would do, apart from deleting its messages and history.
type QueueRemoval struct {
	Effects []string `json:"effects"` // on its bindings, and on the queues and schedules that send to it
	Version uint64   `json:"version"` // for if_removal
}

// HistoryStats holds the size of a queue's history. Absent if the queue keeps no history and has no entries left.
type HistoryStats struct {
	Entries int64     `json:"entries"`
	Bytes   int64     `json:"bytes"`
	Oldest  time.Time `json:"oldest,omitzero"` // when the message of the oldest entry was finished
}

// Placement holds the shards that hold the messages of a queue. Absent if the queue is only on shard 0.
type Placement struct {
	Sends []int `json:"sends"` // shards that take new messages
	// Shards that consumers receive from. These also include shards with earlier messages or dead letters.
	Partitions []int `json:"partitions"`
	// The message counts of each partition. A partition is omitted if its shard did not respond.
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

// Stats holds the message counts of a queue. The counters published, delivered, redelivered, acknowledged,
// dead_lettered and expired start at zero when a node becomes the primary.
type Stats struct {
	Messages int64 `json:"messages"` // number of ready, blocked, in-flight and delayed messages
	Ready    int64 `json:"ready"`    // messages that can be received now, unless the queue is paused
	// Messages that wait for an earlier message of their group, or for the consumer that has their group.
	Blocked  int64     `json:"blocked"`
	InFlight int64     `json:"in_flight"`        // messages that were received and are not yet settled
	Backoff  int64     `json:"backoff,omitzero"` // the part of in_flight that was returned and waits for a retry
	Delayed  int64     `json:"delayed"`          // messages whose delay has not ended
	Bytes    int64     `json:"bytes"`            // total size of the bodies and attributes in bytes
	Oldest   time.Time `json:"oldest,omitzero"`  // when the oldest message was enqueued
	Waiters  int       `json:"waiters"`          // receive requests that are waiting for a message
	Enqueued uint64    `json:"enqueued"`         // messages enqueued since the queue was created
	// A shard that has a partition of the queue did not respond, so the counts lack that partition.
	Partial bool `json:"partial,omitzero"`
	// Messages published per second in a recent period of 5 to 15 seconds. Absent until new traffic is measured.
	InRate *float64 `json:"in_rate,omitzero"`
	// Messages acknowledged per second in that period. Absent until new traffic is measured.
	OutRate *float64 `json:"out_rate,omitzero"`

	// Messages that entered the queue, including topic copies, dead letters and moved messages.
	Published    uint64 `json:"published"`
	Delivered    uint64 `json:"delivered"`     // deliveries to consumers
	Redelivered  uint64 `json:"redelivered"`   // deliveries of messages that had been delivered before
	Acknowledged uint64 `json:"acknowledged"`  // messages that consumers acknowledged or deleted
	DeadLettered uint64 `json:"dead_lettered"` // messages moved to the dead-letter queue
	Expired      uint64 `json:"expired"`       // messages that expired
}

// Settings holds a queue's configuration, keyed by setting names such as "dead_letter.queue".
type Settings = queuesettings.Settings

// SettingsUpdate holds the settings that a request changes. It may also have the key [queuesettings.UnsetKey].
type SettingsUpdate Settings

// MarshalJSON encodes u like [Settings].
func (u SettingsUpdate) MarshalJSON() ([]byte, error) { return Settings(u).MarshalJSON() }

// CreateQueueRequest is a queue to create. The response of getQueue is a valid request, and creates a queue with the
// same settings and defaults.
//
//openapi:request
type CreateQueueRequest struct {
	// Up to 256 bytes of UTF-8. A name that ends in .fifo creates a FIFO queue.
	Name     string         `json:"name" schema:"minLength: 1, maxLength: 256"`
	Settings SettingsUpdate `json:"settings,omitzero"`
}

// QueueList is a page of queues.
type QueueList struct {
	Queues []Queue `json:"queues"`
	// The after parameter for the next page. Absent on the last page.
	Next  string     `json:"next,omitempty"`
	Count *ListCount `json:"count,omitzero"`
}

// Attention says why a queue needs attention. Its explanation has the details.
type Attention struct {
	Name string `json:"name"`
	// One of deliveries_failing, backlog_growing, stalled and paused. More may be added.
	Code string `json:"code"`
	// What the broker has found. The wording may change.
	Text     string `json:"text"`
	Messages int64  `json:"messages"` // messages that are waiting or in flight on the shard that reports the queue
}

// Explanation says why the messages of a queue are not moving.
type Explanation struct {
	Findings []Finding `json:"findings"` // at least one, the most important first
	// The last client that polled, and up to five polling clients per shard that have messages in flight.
	Pollers     []Poller      `json:"pollers"`
	MorePollers bool          `json:"more_pollers,omitzero"` // other polling clients may have messages in flight too
	ExpiresAt   time.Time     `json:"expires_at,omitzero"`   // when a message at the front of the queue expires
	Traffic     RecentTraffic `json:"traffic,omitzero"`
	// Up to five producers in the period that traffic covers, the largest first.
	Producers []inspect.Producer `json:"producers"`
}

// RecentTraffic holds the recent rates of a queue, in messages per second.
type RecentTraffic struct {
	Seconds      float64 `json:"seconds"` // the period that the rates cover
	Published    float64 `json:"published"`
	Acknowledged float64 `json:"acknowledged"`
	// Estimated time until the backlog is gone. Absent unless it is shrinking.
	DrainSeconds float64 `json:"drain_seconds,omitzero"`
}

// Finding is one reason in an [Explanation].
type Finding = plugins.Finding

// Poller is a client that receives messages without a subscription, over SQS or this API.
type Poller struct {
	Receiver     inspect.Client `json:"receiver"`
	InFlight     int            `json:"in_flight"`
	HoldingSince time.Time      `json:"holding_since,omitzero"` // when it received the oldest of those messages
	PolledAt     time.Time      `json:"polled_at,omitzero"`     // set only for the client that asked for messages last
}

// Overview is a summary of all queues.
//
// The totals do not distinguish ready, in-flight and delayed messages, because that requires loading each queue.
type Overview struct {
	Queues int `json:"queues"` // number of queues, without the internal ones
	// Number of internal queues.
	InternalQueues int         `json:"internal_queues" schema:"required: false"`
	Messages       int64       `json:"messages"` // messages in all queues
	Enqueued       uint64      `json:"enqueued"` // messages enqueued since the queues were created
	Largest        []QueueLoad `json:"largest"`  // the queues with the most messages
	Others         int64       `json:"others"`   // messages in queues that are not listed in largest
	// The stored queues that the most messages are entering, the highest rate first.
	Busiest []QueueLoad    `json:"busiest" schema:"required: false"`
	States  *MessageStates `json:"states,omitzero"`
	// What the listed queues with generated names are for, by name. The wording may change.
	Labels map[string]string `json:"labels,omitempty"`
	// Dead-letter queues that hold messages or have partial counts. At most 100 dead-letter queues are examined.
	DeadLetters     []QueueLoad `json:"dead_letters"`
	MoreDeadLetters bool        `json:"more_dead_letters,omitzero"` // there are more dead-letter queues than were examined
	// Up to 20 queues that need attention, the most urgent first.
	Attention     []Attention `json:"attention"`
	MoreAttention bool        `json:"more_attention,omitzero"` // more queues need attention than are listed
	// A shard did not respond, so the totals lack its messages.
	Partial bool `json:"partial,omitzero"`
	// What the primaries have been failing at for a minute, each with its cause and remedy. A shard lists up to 10 of each
	// kind, and then the number of others.
	Problems []string `json:"problems,omitempty"`
	// Up to 20 subscriptions, forwarding rules and redrive policies whose users lack access, and then the number of
	// others.
	Stopped []string `json:"stopped,omitempty"`
	// Likewise, those from release 0.1.0 that keep running although an anonymous client may have made them, and no
	// longer could.
	Unattributed []string `json:"unattributed,omitempty"`
}

// MessageStates counts the messages of all queues by state. If many queues have delayed or in-flight messages, the counts
// can be several seconds old.
type MessageStates struct {
	Ready    int64 `json:"ready"`
	Blocked  int64 `json:"blocked"`
	InFlight int64 `json:"in_flight"`
	Backoff  int64 `json:"backoff"` // the part of in_flight that waits for a retry
	Delayed  int64 `json:"delayed"`
	// A shard runs an earlier release, so the counts lack its messages.
	Partial bool `json:"partial,omitzero"`
}

// QueueLoad holds the name and statistics of a queue.
type QueueLoad struct {
	Name  string `json:"name"`
	Stats Stats  `json:"stats"`
}

// DeadLetters is a page of dead-letter queues.
type DeadLetters struct {
	Queues []DeadLetterQueue `json:"queues"`
	// The after parameter for the next page. Absent on the last page.
	Next  string     `json:"next,omitempty"`
	Count *ListCount `json:"count,omitzero"`
}

// DeadLetterQueue is a dead-letter queue.
type DeadLetterQueue struct {
	Name string `json:"name"`
	// The queue is configured as a dead-letter queue but does not exist.
	Missing bool `json:"missing,omitzero"`
	// The queue is missing, and the broker creates it when a message needs it.
	OnDemand bool  `json:"on_demand,omitzero"`
	Stats    Stats `json:"stats"`
	// Queues that use this dead-letter queue.
	Sources     []string `json:"sources" schema:"maxItems: 10"`
	MoreSources bool     `json:"more_sources,omitzero"` // the list of sources is truncated
}

// DiscardEstimate says how many stored messages a request would discard.
type DiscardEstimate struct {
	Messages int64          `json:"messages"`
	Queues   []inspect.Loss `json:"queues"` // the 20 queues that lose the most
	// Some messages could not be counted, for example on an unreachable shard.
	Partial bool `json:"partial,omitzero"`
}

// FailureList is a part of the messages of a queue, counted by source queue and failure cause.
type FailureList struct {
	Messages int       `json:"messages"`
	Failures []Failure `json:"failures"`          // the largest group comes first
	Examined int       `json:"examined,omitzero"` // how many messages were tested for this page
	Damaged  int       `json:"damaged,omitzero"`  // how many corrupt messages were skipped for this page
	// The after parameter for the next page. Absent on the last page.
	Next string `json:"next,omitempty"`
}

// Failure is a group of messages with the same source queue and failure cause.
type Failure struct {
	// Empty for messages that were sent directly to the dead-letter queue.
	Source string `json:"source"`
	// One of max_receives, expired and rejected. Empty if source is empty.
	Reason string `json:"reason"`
	// What the consumer said about the failure.
	//
	// It is part of a message's content, so monitors do not get it.
	Explanation string    `json:"explanation,omitempty"`
	Cause       string    `json:"cause"` // the value of the parameter cause that finds these messages
	Messages    int       `json:"messages"`
	Last        time.Time `json:"last,omitzero"` // when the latest of these messages was dead-lettered
}
