// Package activity shows operators what one client does, or what happens in one queue, in the same terms for every protocol.
//
// Each connection has a [Source], to which the node, the frontend and the core report events. The node's [Hub] passes them
// to the traces that select the client, and to the debug log. The core reports the events of a queue directly to the Hub.
// Reporting never waits for the reader of a trace.
//
// No event may contain a password, token, signature, receipt handle or message body.
package activity

import (
	"strings"
	"time"

	"github.com/leasemq/broker/internal/printable"
)

// Kind says what has happened.
type Kind string

// Kinds of events that traces show and that are logged at debug level.
const (
	Login       Kind = "login"
	LoginFailed Kind = "login_failed"
	Subscribe   Kind = "subscribe"
	Unsubscribe Kind = "unsubscribe"
	Refused     Kind = "refused"
	Disconnect  Kind = "disconnect"
)

// Kinds of events that only traces show.
const (
	Publish     Kind = "publish" // has a reason if it failed
	Deliver     Kind = "deliver"
	Acknowledge Kind = "acknowledge"
	Extend      Kind = "extend"  // a new visibility timeout
	Release     Kind = "release" // a message is returned without counting a failure
	Reject      Kind = "reject"
	Commit      Kind = "commit"
	Rollback    Kind = "rollback"
	Request     Kind = "request" // a successful request that has no other kind
)

// Kinds of events that only the traces of a queue show. They describe what has happened to a message, whereas the kinds
// above describe what a client asked for.
const (
	Enqueued     Kind = "enqueued"
	Delivered    Kind = "delivered"
	Acknowledged Kind = "acknowledged"
	Returned     Kind = "returned"
	DeadLettered Kind = "dead-lettered"
	Moved        Kind = "moved" // by a move or a redrive
	Discarded    Kind = "discarded"
	NotSelected  Kind = "not-selected" // a topic's message that a selector or filter policy has rejected
	Copied       Kind = "copied"       // a topic's message whose copy has its own ID; Enqueued follows
	Fault        Kind = "fault"        // injected by a test; the reason is its kind
)

// logMessage returns the message of the debug log, or "" if k is not logged.
func (k Kind) logMessage() string {
	switch k {
	case Login:
		return "client connected"
	case LoginFailed:
		return "client login failed"
	case Subscribe:
		return "client subscribed"
	case Unsubscribe:
		return "client unsubscribed"
	case Refused:
		return "request refused"
	case Disconnect:
		return "client disconnected"
	}
	return ""
}

// Event is one thing that a client did, or that happened to it or to a message.
type Event struct {
	Kind      Kind   `json:"kind"`
	Queue     string `json:"queue,omitempty"`
	Topic     string `json:"topic,omitempty"` // a topic or a filter
	MessageID string `json:"message_id,omitempty"`
	Sequence  uint64 `json:"sequence,omitzero,string"` // the same in a delivery and in its settlement
	Bytes     int    `json:"bytes,omitzero"`           // size of the body
	Detail    string `json:"detail,omitempty"`
	Reason    string `json:"reason,omitempty"` // of a failure, disconnect, return or discard
	From      string `json:"from,omitempty"`   // the queue that a dead letter or a moved message comes from
	To        string `json:"to,omitempty"`     // the queue that it goes to
	Count     int64  `json:"count,omitzero"`   // discarded messages, if they are not reported one by one

	// For a client's event, the Source fills in the remaining fields.
	At         time.Time `json:"at"`
	Connection uint64    `json:"connection,omitzero"` // 0 before the login
	Protocol   string    `json:"protocol,omitempty"`
	User       string    `json:"user,omitempty"`
	ClientID   string    `json:"client_id,omitempty"`
	Remote     string    `json:"remote,omitempty"`
}

// maxTextBytes limits each text of an event.
const maxTextBytes = 400

// clip truncates s. It returns a copy, because s may point into a network buffer.
func clip(s string) string {
	return strings.Clone(printable.Truncate(s, maxTextBytes, "?"))
}

// WithoutRejection removes from the text of an error the explanation of an interceptor, which can quote the message. Use it
// for the log, and for whatever the monitor role can read. It has to search for the text of core.ErrRejected, because a
// protocol's own errors keep only the text of their cause.
func WithoutRejection(s string) string {
	for _, rejected := range []string{"message rejected", "Message rejected"} {
		if before, _, found := strings.Cut(s, rejected); found {
			s = before + rejected + " by a plugin"
		}
	}
	return s
}
