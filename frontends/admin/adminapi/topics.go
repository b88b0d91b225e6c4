package adminapi

import (
	"time"
)

var ListBindings = Operation[None, BindingList]{
	Method: "GET", Path: "/api/v1/topics/bindings",
	Role: RoleMonitor, Action: "binding.list",
	ID: "listBindings", Tag: "topics",
	Summary:     "List bindings",
	Description: "The bindings of a memory queue appear only if the queue parameter names that queue.",
	Parameters: []Parameter{
		pageLimit,
		pageAfter,
		listSearch,
		{
			Name:        "sort",
			Description: "The order. The default groups the bindings by queue, and is the fastest.",
			Schema:      "enum: [stored, filter, queue], default: stored",
		},
		listReverse,
		listCount,
		{
			Name:        "kind",
			Description: "List only the bindings of ordinary queues or only those of sessions.",
			Schema:      "enum: [queue, subscription]",
		},
		{Name: "queue", Description: "List only the bindings of this queue."},
	},
	Result: "A page of bindings.",
	Errors: []int{404},
}

var CreateBinding = Operation[BindRequest, Binding]{
	Method: "POST", Path: "/api/v1/topics/bindings",
	Role: RoleOperator, Action: "binding.create",
	ID: "createBinding", Tag: "topics",
	Summary:    "Create or replace a binding",
	Parameters: []Parameter{ifVersion},
	Example:    `{"filter": "orders/#", "queue": "orders"}`,
	Status:     201,
	Result:     "The binding.",
	Errors:     []int{404, 409, 429},
}

var DeleteBinding = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/topics/bindings",
	Role: RoleOperator, Action: "binding.delete",
	ID: "deleteBinding", Tag: "topics",
	Summary:     "Remove a binding",
	Description: "Messages that are already in the queue stay there.",
	Parameters: []Parameter{
		{Name: "filter", Description: "Topic filter.", Required: true, Example: "orders/#"},
		{Name: "queue", Description: "Bound queue.", Required: true, Example: "orders"},
		ifVersion,
	},
	Result: "The binding was removed.",
	Errors: []int{404, 409},
}

var PublishMessages = Operation[TopicRequest, TopicResponse]{
	Method: "POST", Path: "/api/v1/topics/messages",
	Role: RoleOperator, Action: "topic.publish",
	ID: "publishMessages", Tag: "topics",
	Summary: "Publish messages to a topic",
	Description: "All messages are published in one commit. The request body can have up to 24 MiB, or 1.5 times " +
		"max_message_size if that is more.",
	Parameters: []Parameter{{
		Name:        "routing",
		Description: "Also return the outcome of each message for each subscription.",
		Type:        "boolean",
		Schema:      "default: false",
	}},
	Example: `{"topic": "orders/new", "messages": [{"body": "hello"}]}`,
	Result:  "One result for each message.",
	Errors:  []int{404, 422, 429, 507},
}

var ListRetainedMessages = Operation[None, RetainedList]{
	Method: "GET", Path: "/api/v1/topics/retained",
	Role: RoleOperator, Action: "retained.list",
	ID: "listRetainedMessages", Tag: "topics",
	Summary: "List retained messages",
	Parameters: []Parameter{
		smallPageLimit, pageAfter, listSearch, listReverse, listCount,
		{
			Name:        "sort",
			Description: "The order. With published, the newest message comes first.",
			Schema:      "enum: [topic, published], default: topic",
		},
		{Name: "filter", Description: "Topic filter. Without one, the list also has the topics that start with $."},
	},
	Result: "A page of retained messages. A search looks at their topics, and also finds a whole message ID.",
}

var DeleteRetainedMessages = Operation[None, RetainedDeleted]{
	Method: "DELETE", Path: "/api/v1/topics/retained",
	Role: RoleOperator, Action: "retained.delete",
	ID: "deleteRetainedMessages", Tag: "topics",
	Summary:     "Delete retained messages",
	Description: "One request deletes up to 1,000 messages in one commit. Subscribers receive nothing.",
	Parameters: []Parameter{
		topicFilter,
		pageAfter,
		{
			Name:        "as_of",
			Description: "The highest as_of of a dry run. Messages that were published after that run stay.",
			Type:        "integer",
		},
		{
			Name:        "dry_run",
			Description: "Only count the messages.",
			Type:        "boolean",
			Schema:      "default: false",
		},
	},
	Result: "The number of messages, and the cursor for the rest.",
}

var WatchTopics = Operation[None, WatchEvent]{
	Method: "GET", Path: "/api/v1/topics/watch",
	Role: RoleOperator, Action: "topic.watch",
	ID: "watchTopics", Tag: "topics",
	Summary: "Watch the messages that are published to topics",
	Description: "The response continues until the client disconnects or loses access, or the primary stops. " +
		"Watching has no effect on publishers or subscribers. A client that reads too slowly misses " +
		"messages and is told how many.",
	Parameters: []Parameter{
		topicFilter,
		{
			Name:        "retained",
			Description: "Send the retained messages first.",
			Type:        "boolean",
			Schema:      "default: false",
		},
	},
	Result: "One JSON object per line.",
	Stream: true,
	Errors: []int{429},
}

// BindRequest is a binding to create.
//
//openapi:request
type BindRequest struct {
	// Topic filter. A plus sign matches one level, and a final number sign matches the remaining levels.
	Filter string `json:"filter" schema:"minLength: 1"`
	// The queue that receives the copies.
	Queue string `json:"queue" schema:"minLength: 1"`
	// JMS selector. Only matching messages are copied.
	Selector string `json:"selector,omitempty"`
}

// Binding is a rule that copies messages from matching topics to a queue.
type Binding struct {
	Filter string `json:"filter"` // topic filter
	Queue  string `json:"queue"`
	// What created the binding, such as core, sqs, stomp, mqtt, admin or plugin.
	Origin   string `json:"origin"`
	NoLocal  string `json:"no_local,omitempty"` // ID of a publisher whose messages are not copied
	Selector string `json:"selector,omitempty"` // JMS selector
	Version  uint64 `json:"version,omitzero"`   // for if_version
	// The right spelling, if the topic has that of another protocol, or the user whom an existing binding keeps.
	Warning string `json:"warning,omitempty"`
}

// BindingList is a page of bindings.
type BindingList struct {
	Bindings []Binding `json:"bindings"`
	// The after parameter for the next page. Absent on the last page.
	Next  string     `json:"next,omitempty"`
	Count *ListCount `json:"count,omitzero"`
}

// TopicRequest holds messages to publish to a topic.
//
//openapi:request
type TopicRequest struct {
	// Levels are separated by slashes. Wildcards are not allowed.
	Topic    string       `json:"topic" schema:"minLength: 1"`
	Messages []NewMessage `json:"messages" schema:"minItems: 1, maxItems: 100"`
	// Retain the last message. If its body is empty, the retained message is deleted instead.
	Retain bool `json:"retain,omitzero"`
	// The subject of each message, up to 100 characters. Only SNS topics accept it.
	Subject string `json:"subject,omitempty"`
}

// TopicResponse holds one entry for each message of the request.
type TopicResponse struct {
	Messages []TopicPublished `json:"messages"`
	// The right spelling, if the topic has that of another protocol.
	Warning string `json:"warning,omitempty"`
}

// TopicPublished is the result of publishing one message.
type TopicPublished struct {
	ID        string `json:"id"`                 // message ID
	Queues    int    `json:"queues"`             // queues that received a copy; 0 for a delayed message
	Full      int    `json:"full,omitzero"`      // queues skipped because they were full
	TooLarge  int    `json:"too_large,omitzero"` // queues skipped because of their message size limit
	Duplicate bool   `json:"duplicate,omitzero"` // a FIFO topic has seen the deduplication ID before, and made no copies
	// Present only with the routing parameter. Absent for a delayed message, and if the topic's messages have overflowed
	// a watcher's buffer.
	Routing *Routing `json:"routing,omitempty"`
}

// Routing says where a topic's message has gone.
type Routing struct {
	Reached int `json:"reached"` // subscriptions that got a copy, or may still get one
	// One for each active subscription whose topic filter matches, and another if its copy was dead-lettered. At most 100;
	// those without a copy come first.
	Outcomes []SubscriptionOutcome `json:"outcomes"`
	Omitted  int                   `json:"omitted,omitzero"` // further outcomes
}

// SubscriptionOutcome is the result of one message for one subscription.
type SubscriptionOutcome struct {
	Result    string `json:"result"` // copied, not_selected, discarded or pending
	Queue     string `json:"queue"`
	Client    string `json:"client,omitempty"`     // ID or address of the subscriber, if the queue belongs to its connection
	Filter    string `json:"filter"`               // the subscription's topic filter
	MessageID string `json:"message_id,omitempty"` // of the copy
	// With not_selected: selector, filter_policy, no_local or qos_0_while_offline. With discarded: a discard reason, or
	// duplicate. With copied: dead_letter if the queue is the subscription's dead-letter queue. With pending: deferred or
	// broadcast; the message is stored, and the queue's trace shows whether it accepts the copy.
	Reason   string `json:"reason,omitempty"`
	Selector string `json:"selector,omitempty"` // the first 400 bytes of the selector or filter policy that rejected the message
	// What the queue is for, if its name is generated. The wording may change.
	Label string `json:"label,omitempty"`
}

// Retained is the retained message of a topic.
type Retained struct {
	Topic   string  `json:"topic"`
	Message Message `json:"message"`
}

// RetainedList is a page of retained messages.
type RetainedList struct {
	Retained []Retained `json:"retained"`
	// The after parameter for the next page. Absent on the last page.
	Next  string     `json:"next,omitempty"`
	Count *ListCount `json:"count,omitzero"`
	// The right spelling, if the topic has that of another protocol.
	Warning string `json:"warning,omitempty"`
}

// RetainedDeleted is the result of deleting one page of retained messages.
type RetainedDeleted struct {
	Deleted int `json:"deleted"` // messages that were deleted, or that would be in a dry run
	// For the parameter as_of. Only a dry run returns it.
	AsOf int64 `json:"as_of,omitzero"`
	// The after parameter that continues the deletion. Absent if it is complete.
	Next string `json:"next,omitempty"`
	// The right spelling, if the topic has that of another protocol.
	Warning string `json:"warning,omitempty"`
}

// WatchEvent is one line of a topic watch. An empty object is a heartbeat, which is sent every 5 seconds.
type WatchEvent struct {
	Message  *Message `json:"message,omitempty"`
	Retained bool     `json:"retained,omitzero"` // the message was retained before the watch began
	Routing  *Routing `json:"routing,omitempty"` // absent for such a retained message
	Missed   int64    `json:"missed,omitzero"`   // messages that were skipped here because the client is too slow
	Error    *Error   `json:"error,omitempty"`   // why the watch has ended
	// The right spelling, if the topic has that of another protocol.
	Warning string `json:"warning,omitempty"`
}

// WatchHeartbeat is the longest pause between two lines of a topic watch. After a much longer silence, a client can
// assume that the connection is lost.
const WatchHeartbeat = 5 * time.Second
