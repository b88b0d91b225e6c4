package core

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/internal/retained"
	"github.com/leasemq/broker/internal/printable"
)

// Failures returns the record of what the engine and its plugins keep failing at.
func (e *Engine) Failures() *failures.Tracker { return e.failures }

// Failures is like [Engine.Failures].
func (c *Client) Failures() *failures.Tracker { return c.engine.failures }

// ordinaryMessageBytes is the size of the largest message that SQS accepted for most of its history. A queue that can take
// one still works, even if it has once refused a larger publish.
const ordinaryMessageBytes = 256 << 10

// probedBytes returns the size with which to test whether a queue still refuses publishes.
func probedBytes(refused int64, quiet time.Duration) int64 {
	if failures.WhileRetried(quiet) == failures.Ongoing {
		return refused
	}
	return min(refused, ordinaryMessageBytes)
}

// publishes reports whether a message comes from a publisher. Moves and dead letters report their own failures.
func (s source) publishes() bool { return s != fromMove && s != fromDeadLetter }

// noteSpaceRefusal records that q had no space in the store for a publish of the given size.
func (q *queue) noteSpaceRefusal(from source, d *pendingMessage, size int64, refusal error) {
	e := q.engine
	if !from.publishes() {
		return
	}
	if q.subscription {
		e.noteSubscriptionRefusal(q.name, size)
		return
	}
	e.failures.Fail(failures.Publish, q.name, func() failures.Failure {
		name := q.name
		isCopy := d.copy
		f := publishFailure(name, "the store", refusal, "consume or purge the messages, or add disk space or raise storage.max_size")
		f.Check = func(quiet time.Duration) failures.State {
			return e.stateOfQueue(name, func(q *queue) bool {
				return q.admitSpaceLocked(fromPublish, &pendingMessage{copy: isCopy}, probedBytes(size, quiet)) != nil
			})
		}
		return f
	})
}

// noteSubscriptionRefusal is like noteSpaceRefusal for a subscription, whose queue need not be loaded.
func (e *Engine) noteSubscriptionRefusal(name string, size int64) {
	e.failures.Fail(failures.Publish, name, func() failures.Failure {
		return failures.Failure{
			Subject: fmt.Sprintf("publishes that match the subscription %q", name),
			Cause:   "are refused, because subscriptions have used their share of the store and this is one of the largest",
			Remedy:  "let its client receive the messages, or run " + printable.Hint("broker", "queue", "rm", "--", name),
			Queues:  []string{name},
			Check: func(quiet time.Duration) failures.State {
				refusal := e.subscriptions.Check(name, probedBytes(size, quiet), !e.offlineQueue(name))
				return failures.OngoingIf(refusal != nil)
			},
		}
	})
}

// RefusesSubscription reports whether publishes that match an offline subscription are refused for its share of the store.
// It does not read the store.
func (e *Engine) RefusesSubscription(name string) bool {
	_, refused := e.failures.Latest(failures.Publish, name)
	return refused || e.subscriptions.Check(name, 0, false /* online */) != nil
}

// notePublisherRefusal records that a user has used up a share of q, which feeds another server.
func (q *queue) notePublisherRefusal(user string, size int64, refusal error) {
	e := q.engine
	e.failures.Fail(failures.Publish, q.name, func() failures.Failure {
		name := q.name
		f := publishFailure(name, "the queue's limit", refusal, "repair the link that empties the queue, or raise its limit")
		f.Check = func(quiet time.Duration) failures.State {
			return e.stateOfQueue(name, func(q *queue) bool {
				return q.publishersLocked().check(q.rec, user, 1, probedBytes(size, quiet)) != nil
			})
		}
		return f
	})
}

const memoryRemedy = "consume or purge the messages, or raise node.memory_limit"

// noteLoadRefusal records the result of usableLocked for a publish, if the payer of q had no memory to load it.
func (q *queue) noteLoadRefusal(refusal error) {
	if !errors.Is(refusal, ErrQuota) {
		return
	}
	e := q.engine
	e.failures.Fail(failures.Publish, q.name, func() failures.Failure {
		name := q.name
		f := publishFailure(name, "memory", refusal, memoryRemedy)
		f.Check = func(time.Duration) failures.State {
			return e.stateOfQueue(name, func(q *queue) bool { return !q.loaded && q.admitLoadLocked() != nil })
		}
		return f
	})
}

// noteMemoryRefusal records that the payer of q had no memory for the message groups of a very large publish. Ordinary ones
// still succeed, so that is a problem only while refusals continue.
func (q *queue) noteMemoryRefusal(from source, refusal error) {
	if from.publishes() {
		q.engine.failures.Fail(failures.Publish, q.name, func() failures.Failure {
			return publishFailure(q.name, "memory", refusal, memoryRemedy)
		})
	}
}

func publishFailure(queue, resource string, refusal error, remedy string) failures.Failure {
	return failures.Failure{
		Subject: fmt.Sprintf("publishes to the queue %q", queue),
		Cause:   "are refused, because a share of " + resource + " is used up",
		Detail:  refusal.Error(),
		Remedy:  remedy,
		Queues:  []string{queue},
	}
}

// noteRetainedRefusal records that a user's share had no room for retained messages.
func (e *Engine) noteRetainedRefusal(user string, refused []retained.Update, refusal error) {
	e.failures.Fail(failures.Publish, "\x00"+user, func() failures.Failure { // no queue has such a name
		var size int64
		for _, u := range refused {
			size += int64(len(u.Topic) + len(u.Record))
		}
		return failures.Failure{
			Subject: fmt.Sprintf("retained messages of user %.100q", user),
			Cause:   "are refused, because a share of the store or of memory is used up",
			Detail:  refusal.Error(),
			Remedy:  "delete some, or raise the limit that the error names",
			Check: func(quiet time.Duration) failures.State {
				return failures.OngoingIf(e.retained.ExceedsShare(user, probedBytes(size, quiet)))
			},
		}
	})
}

// stateOfQueue calls failing with the named queue locked, but does not load its messages. A failure ends with its queue.
func (e *Engine) stateOfQueue(name string, failing func(*queue) bool) failures.State {
	q, _, err := e.acquireAsIs(name)
	if err != nil {
		return stateOfUnreadable(err)
	}
	defer q.unref()
	q.mu.Lock()
	defer q.mu.Unlock()
	return failures.OngoingIf(!q.deleted && failing(q))
}

// stateOfUnreadable returns the state of a failure whose queue could not be acquired.
func stateOfUnreadable(err error) failures.State {
	if err == ErrNoQueue {
		return failures.Ended
	}
	return failures.Unknown
}
