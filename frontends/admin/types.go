package admin

import (
	"encoding"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/internal/queuesettings"
)

// Duration is a time.Duration written as "30s" or "1h30m".
type Duration time.Duration

// MarshalText formats d like [time.Duration.String].
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

// UnmarshalText parses b with [configs.ParseDuration].
func (d *Duration) UnmarshalText(b []byte) error {
	v, err := configs.ParseDuration(string(b))
	if err != nil {
		return fmt.Errorf("invalid duration %q (use a form such as 30s)", b)
	}
	*d = Duration(v)
	return nil
}

var (
	_ encoding.TextMarshaler   = Duration(0)
	_ encoding.TextUnmarshaler = (*Duration)(nil)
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

// Attribute is a message attribute. The Value field holds UTF-8 text, and ValueBase64 holds any other data.
type Attribute struct {
	Name        string `json:"name"`
	Type        string `json:"type,omitempty"`
	Value       string `json:"value,omitempty"`
	ValueBase64 []byte `json:"value_base64,omitempty"`
}

// NewMessage is a message to send. Absent fields take the queue's defaults.
type NewMessage struct {
	Body        string      `json:"body,omitempty"`
	BodyBase64  []byte      `json:"body_base64,omitempty"`
	Attributes  []Attribute `json:"attributes,omitempty"`
	Group       string      `json:"group,omitempty"`
	DedupID     string      `json:"dedup_id,omitempty"`
	ContentType string      `json:"content_type,omitempty"`
	Priority    *int        `json:"priority,omitempty"` // 0 to 9; default 4
	Delay       *Duration   `json:"delay,omitempty"`
	TTL         Duration    `json:"ttl,omitzero"`
}

// PublishRequest is a request to send messages to a queue. Either all of them are stored or none.
type PublishRequest struct {
	Messages []NewMessage `json:"messages"`
}

// PublishResponse has one entry for each message of the request.
type PublishResponse struct {
	Messages []Published `json:"messages"`
}

// Published is the result of sending one message.
type Published struct {
	ID        string `json:"id"`
	Sequence  uint64 `json:"sequence,string"`
	Duplicate bool   `json:"duplicate,omitzero"`
}

// Message is a peeked or delivered message.
type Message struct {
	ID            string      `json:"id"`
	Sequence      uint64      `json:"sequence,string"`
	Body          string      `json:"body,omitempty"`
	BodyBase64    []byte      `json:"body_base64,omitempty"`
	Attributes    []Attribute `json:"attributes,omitempty"`
	Topic         string      `json:"topic,omitempty"` // set if the message was published to a topic
	Group         string      `json:"group,omitempty"`
	DedupID       string      `json:"dedup_id,omitempty"`
	ContentType   string      `json:"content_type,omitempty"`
	Priority      uint8       `json:"priority"`
	EnqueuedAt    time.Time   `json:"enqueued_at"`
	ExpiresAt     time.Time   `json:"expires_at,omitzero"`
	Receives      uint32      `json:"receives"`
	FirstReceived time.Time   `json:"first_received,omitzero"`
	DeadLetter    *DeadLetter `json:"dead_letter,omitempty"`

	// Receipt is the receipt handle. Peek responses include it too, so that a client can delete a message without
	// receiving it.
	Receipt     string `json:"receipt,omitempty"`
	Redelivered bool   `json:"redelivered,omitempty"` // set only in receive responses
	State       string `json:"state,omitempty"`       // set only in peek responses; see inspect.State
	// VisibleAt is when a delayed or in-flight message will become available to consumers. It is set only in peek
	// responses, and only if the message has a pending delay or visibility timeout.
	VisibleAt time.Time `json:"visible_at,omitzero"`
	// These fields are set only in peek responses; see [inspect.Status].
	BlockedBy  string          `json:"blocked_by,omitempty"`
	Receiver   *inspect.Client `json:"receiver,omitzero"`
	ReceivedAt time.Time       `json:"received_at,omitzero"`
}

// DeadLetter records why and from which queue a message was dead-lettered.
type DeadLetter struct {
	Source string    `json:"source"`
	Reason string    `json:"reason"`
	At     time.Time `json:"at"`
}

// MessageList is a page of messages.
type MessageList struct {
	Messages []Message `json:"messages"`
	Examined int       `json:"examined,omitzero"` // messages that a peek tested for this page
	Damaged  int       `json:"damaged,omitzero"`  // those of them that it skipped because they are corrupt
	Next     string    `json:"next,omitempty"`    // "after" parameter for the next page; empty on the last page
}

// ReceiveRequest is a request to receive messages and hide them for a visibility timeout.
type ReceiveRequest struct {
	Max        int       `json:"max,omitzero"`         // 1 to 100; default 1
	Visibility *Duration `json:"visibility,omitempty"` // defaults to the queue's visibility timeout
	Wait       Duration  `json:"wait,omitzero"`        // long-poll wait time, up to 20s
	AttemptID  string    `json:"attempt_id,omitempty"`
}

// SettleRequest reports the outcome of processing received messages; see [Settlement].
type SettleRequest struct {
	Settlements []Settlement `json:"settlements"`
}

// Settlement says what to do with one received message. Action is "delete", "extend", "release", "reject" or
// "dead_letter".
type Settlement struct {
	Receipt string   `json:"receipt"`
	Action  string   `json:"action"`
	Delay   Duration `json:"delay,omitzero"`
}

// SettleResponse has one entry for each settlement of the request.
type SettleResponse struct {
	Results []SettleResult `json:"results"`
}

// SettleResult is the outcome of one [Settlement]. Error is nil if it succeeded.
type SettleResult struct {
	Error *Error `json:"error,omitempty"`
}

// TaskRequest starts a task that moves or deletes messages. If Destination is empty, each message returns to the queue
// that it was dead-lettered from. Messages that have no queue to return to are skipped.
type TaskRequest struct {
	Destination string `json:"destination,omitempty"`
	Rate        int    `json:"rate,omitzero"` // messages per second, up to 500; 0 means unlimited
	// Filter selects messages in any state, and must have a condition. Without it, the task moves the ready messages.
	Filter *MessageFilter `json:"filter,omitzero"`
	Count  int64          `json:"count,omitzero"`   // most messages to take; if omitted, all
	Delete bool           `json:"delete,omitzero"`  // delete the messages; needs a Filter
	DryRun bool           `json:"dry_run,omitzero"` // start no task, and respond with a TaskPreview
}

// TaskPreview is the result of a dry run.
type TaskPreview struct {
	Matched int64 `json:"matched"`
	// Partial is set if the queue was too long to count in one request. More messages may then match.
	Partial bool `json:"partial,omitzero"`
}

// Task describes a background task that moves messages between queues, like an SQS message move task, or deletes them.
type Task struct {
	TaskProgress
	ID          string    `json:"id"`
	Source      string    `json:"source"`
	Destination string    `json:"destination,omitempty"`
	Filtered    bool      `json:"filtered,omitzero"` // the filter is not shown, because it may quote a message
	Rate        int       `json:"rate,omitzero"`
	State       string    `json:"state"`             // running, completed, cancelling, cancelled or failed
	Failure     string    `json:"failure,omitempty"` // reason, if the state is failed
	StartedAt   time.Time `json:"started_at"`
	Total       int64     `json:"total"`            // ready messages when the task started; with a filter, matches so far
	Expired     int64     `json:"expired,omitzero"` // messages that expired instead of being moved
	Skipped     int64     `json:"skipped,omitzero"` // messages that have no queue to return to
	Examined    int64     `json:"examined,omitzero"`
	ToExamine   int64     `json:"to_examine,omitzero"` // messages in the source queue when the task started
}

// TaskList lists a queue's recent tasks, newest first.
type TaskList struct {
	Tasks []Task `json:"tasks"`
}

// TaskProgress reports what a task has done so far. It is also the response to a cancellation.
type TaskProgress struct {
	Action  string `json:"action"` // move, redrive or delete
	Moved   int64  `json:"moved"`
	Deleted int64  `json:"deleted"`
}

// BindRequest binds a queue to the topics that a filter matches.
type BindRequest struct {
	Filter   string `json:"filter"`
	Queue    string `json:"queue"`
	Selector string `json:"selector,omitempty"` // optional JMS selector; only messages that match it are copied
}

// Binding is a rule that copies a message to a queue if the message's topic matches a filter.
type Binding struct {
	Filter string `json:"filter"`
	Queue  string `json:"queue"`
	Origin string `json:"origin"` // what created the binding: core, sqs, stomp, mqtt, admin, openwire, amqp or plugin
	// NoLocal, if set, is the ID of a publisher whose messages this binding does not copy. It keeps a subscriber from
	// receiving its own messages.
	NoLocal  string `json:"no_local,omitempty"`
	Selector string `json:"selector,omitempty"`
}

// BindingList is a page of bindings.
type BindingList struct {
	Bindings []Binding `json:"bindings"`
	Next     string    `json:"next,omitempty"` // "after" parameter for the next page; empty on the last page
}

// TopicRequest publishes messages to a topic. Each bound queue receives a copy of every message.
type TopicRequest struct {
	Topic    string       `json:"topic"`
	Messages []NewMessage `json:"messages"`
	// Retain stores the last of Messages as the topic's retained message. If that message has an empty body, the
	// topic's retained message is deleted instead.
	Retain bool `json:"retain,omitzero"`
}

// TopicResponse has one entry for each message of the request.
type TopicResponse struct {
	Messages []TopicPublished `json:"messages"`
}

// TopicPublished is the result of publishing one message.
type TopicPublished struct {
	ID       string `json:"id"`
	Queues   int    `json:"queues"`             // queues that got a copy
	Full     int    `json:"full,omitzero"`      // queues skipped because they are full
	TooLarge int    `json:"too_large,omitzero"` // queues skipped because of their message size limit
}

// Retained is a topic's retained message.
type Retained struct {
	Topic   string  `json:"topic"`
	Message Message `json:"message"`
}

// RetainedList is a page of retained messages, sorted by topic.
type RetainedList struct {
	Retained []Retained `json:"retained"`
	Next     string     `json:"next,omitempty"` // "after" parameter for the next page; empty on the last page
}

// RetainedDeleted is the result of deleting one page of retained messages.
type RetainedDeleted struct {
	Deleted int    `json:"deleted"`        // in a dry run, the number that would be deleted
	Next    string `json:"next,omitempty"` // "after" parameter that continues the deletion; empty if it is complete
}

// Error describes a failure. Code is stable; Message is human-readable and may change.
type Error struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

// ErrorResponse is the body of every API response with status 400 or higher.
type ErrorResponse struct {
	Error Error `json:"error"`
}

// kindNames lists the API names of settings.QueueKind, indexed by value.
func kindNames() []string { return []string{"standard", "fifo", "priority", "memory"} }

// enumName returns the name of an enum value. A value without a name is formatted as a number.
func enumName[T ~uint8](n T, names []string) string {
	if int(n) < len(names) {
		return names[n]
	}
	return fmt.Sprint(uint8(n))
}

// parseEnum converts the enum name s to its value, which is the index of s in names. It returns an error if s is not in
// names. The key argument is the JSON field that s came from, and is used only in the error text.
func parseEnum[T ~uint8](key, s string, names []string) (T, error) {
	for i, name := range names {
		if s == name {
			return T(i), nil
		}
	}
	return 0, fmt.Errorf("invalid %s %q: use one of %s", key, s, strings.Join(names, ", "))
}

// fromMillis converts Unix milliseconds to a UTC time; 0 becomes the zero time. Times after the year 9999, which JSON
// cannot represent, become the end of that year.
func fromMillis(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	const endOf9999 = 253402300799999
	return time.UnixMilli(min(ms, endOf9999)).UTC()
}
