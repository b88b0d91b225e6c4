package core

import (
	"context"
	"errors"
)

var (
	// ErrRejected wraps the error with which an [Interceptor] rejected a message. The text is shown to the
	// publisher.
	ErrRejected = errors.New("message rejected")
	// ErrInterceptorPanic reports that an [Interceptor] panicked. Only the current operation fails.
	ErrInterceptorPanic = errors.New("internal error in a broker plugin")
)

// An InterceptError identifies the message that an [Interceptor] caused to fail. No message of the batch was
// stored; a frontend that reports results per entry can remove this one and publish the rest again.
type InterceptError struct {
	Index int   // position in the batch
	Err   error // wraps ErrRejected or ErrInterceptorPanic
}

func (e *InterceptError) Error() string { return e.Err.Error() }
func (e *InterceptError) Unwrap() error { return e.Err }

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
