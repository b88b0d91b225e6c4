package core

import "context"

// Target is the destination of a publish. Exactly one field is set.
type Target struct{ Queue, Topic string }

// An Interceptor inspects messages before they are stored.
type Interceptor interface {
	// BeforePublish may edit the message, change its target, or reject it by returning an error. It is called
	// concurrently, with no lock held, and must not retain its arguments.
	BeforePublish(context.Context, Principal, *Target, *Message) error
}

// An Observer is notified of events after they are committed.
type Observer interface{ Observe(Event) }

// Event describes one committed operation.
type Event struct {
	Kind, Queue, User string
	ID                MessageID
	At                int64 // milliseconds since the Unix epoch
}
