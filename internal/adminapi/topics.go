package adminapi

import (
	"time"
)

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

// WatchEvent is one line of a topic watch. An event without any field is a heartbeat.
type WatchEvent struct {
	Message  *Message `json:"message,omitempty"`
	Retained bool     `json:"retained,omitzero"` // Message was retained before the watch began
	Missed   int64    `json:"missed,omitzero"`   // number of messages that were skipped here because the client is too slow
	Error    *Error   `json:"error,omitempty"`   // why the watch has ended
}

// WatchHeartbeat is the longest pause between two lines of a topic watch. After a much longer silence, a client can
// assume that the connection is lost.
const WatchHeartbeat = 5 * time.Second
