package core

import (
	"errors"
	"fmt"
	"strings"

	"github.com/leasemq/broker/core/budget"
)

// refuseCopy counts a publish that fails because the named queue cannot take its copy, and returns the error. The cause
// is the queue's own error, or nil. For a used share, the result wraps ErrQuota as well as ErrCopyRefused.
func (c *Client) refuseCopy(queue string, cause error) error {
	c.engine.refused[refusedFull].Add(1)
	c.engine.discards.WarnFull(queue)
	err := describeRefusedCopy(queue, cause)
	names := &c.engine.names
	holdsOwnMessages := isSchedulerQueue(queue) && !strings.HasPrefix(queue, copyQueueBase)
	namesOthers := errors.Is(cause, ErrQuota) || names.reservedQueue(queue) || names.consumesVirtualTopic(queue)
	if c.principal.Broker || holdsOwnMessages || !namesOthers {
		return err
	}
	return &concealedError{text: refusalWithoutNames(cause), named: err}
}

func describeRefusedCopy(queue string, cause error) error {
	shareUsed := errors.Is(cause, ErrQuota)
	switch {
	case isSchedulerQueue(queue) && shareUsed:
		return fmt.Errorf("no room for schedules, delayed topic messages or copies: %w", cause)
	case holdsSchedules(queue):
		return fmt.Errorf("%w: schedules have filled the queue %q; remove some", ErrQuota, queue)
	case isSchedulerQueue(queue):
		return fmt.Errorf("%w: delayed topic messages or copies have filled the queue %q", ErrQuota, queue)
	case shareUsed:
		return fmt.Errorf("queue %q: %w%.0w", queue, cause, ErrCopyRefused) // %.0w omits "queue is full"
	}
	return fmt.Errorf("queue %q: %w", queue, ErrCopyRefused)
}

// refusalWithoutNames explains a refused copy to a publisher, who may not know who subscribes. The name of a subscription's
// queue contains its client ID, and the cause can name a user.
func refusalWithoutNames(cause error) string {
	switch {
	case errors.Is(cause, budget.ErrSpaceShare):
		return "quota exceeded: a subscriber has used its share of the store (the disk or storage.max_size)"
	case errors.Is(cause, budget.ErrMemoryShare):
		return "quota exceeded: a subscriber has used its share of node.memory_limit"
	case errors.Is(cause, ErrQuota):
		return "quota exceeded: this user's messages have used their share of a subscriber's max_messages or max_size"
	}
	return "a subscriber's queue is full"
}

// concealedError is an error whose text omits the names that the error it wraps has.
type concealedError struct {
	text  string
	named error
}

func (e *concealedError) Error() string { return e.text }
func (e *concealedError) Unwrap() error { return e.named }

// withNames returns the text of err for an operator.
func withNames(err error) string {
	if concealed, ok := errors.AsType[*concealedError](err); ok {
		return concealed.named.Error()
	}
	return err.Error()
}
