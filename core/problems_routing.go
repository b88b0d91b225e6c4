package core

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/printable"
)

// lacksQueue reports whether no stored queue has the name.
func (e *Engine) lacksQueue(name string) bool {
	q, _, err := e.acquireAsIs(name)
	if err != nil {
		return errors.Is(err, ErrNoQueue)
	}
	defer q.unref()
	return q.isDeleted() || q.memory != nil
}

func createQueueHint(name string) string {
	return "run " + printable.Hint("broker", "queue", "create", "--", name)
}

// noteMissingTarget records that a forwarding rule of q has met a message, and that its destination does not exist.
func (q *queue) noteMissingTarget(target string) {
	e := q.engine
	source := q.name
	e.failures.Fail(failures.Copy, source+"\x00"+target, func() failures.Failure {
		return failures.Failure{
			Subject: fmt.Sprintf("the forwarding rule of queue %q", source),
			Cause:   fmt.Sprintf("passes on no messages, because the queue %q does not exist", target),
			Remedy:  createQueueHint(target) + ", or correct the copy_to or forward_to setting",
			Check: func(time.Duration) failures.State {
				if !e.lacksQueue(target) {
					return failures.Ended
				}
				return e.stateOfQueue(source, func(q *queue) bool {
					rules := &q.rec.Config.Forwarding
					return rules.ForwardTo == target || slices.Contains(rules.CopyTo, target)
				})
			},
		}
	})
}

// noteMissingQueue records that s has selected a message, and that its queue does not exist.
func (s *Subscribed) noteMissingQueue() {
	e := s.engine
	if e.names.reservedQueue(s.Queue) {
		return // only its service can create that queue, and omits it to discard the copies
	}
	e.failures.Fail(failures.Copy, s.Queue+"\x00\x00"+s.Topic, func() failures.Failure {
		return failures.Failure{
			Subject: fmt.Sprintf("the subscription of queue %q to topic %q", s.Queue, s.Topic),
			Cause:   "delivers no messages, because the queue does not exist",
			Remedy:  createQueueHint(s.Queue) + ", or remove the subscription",
			Check: func(time.Duration) failures.State {
				_, subscribed := e.bindings.subscriptions.Load(s.binding)
				return failures.OngoingIf(subscribed && e.lacksQueue(s.Queue))
			},
		}
	})
}

// noteCopyFailure records that the background work for the named queue, or for broadcasts, will be retried.
func (e *Engine) noteCopyFailure(id, subject string, err error) {
	e.failures.Fail(failures.Copy, id, func() failures.Failure {
		return failures.Failure{
			Subject: subject,
			Cause:   "cannot be stored",
			Detail:  withNames(err),
			Remedy:  "make room in the subscribers' queues or on the disk; the broker keeps trying",
			Queues:  []string{id},
		}
	})
}

// noteMissing records that a message was due for the source's dead-letter queue, if that does not exist. The source may be
// locked.
func (t deadLetterTarget) noteMissing() {
	q := t.source
	policy := &q.config().Redelivery
	unusable := q.deadLetterRetryAt.Load() != 0 // markUnusable has recorded the reason
	if policy.DeadLetterQueue != "" && !policy.OnDemand() && !unusable {
		t.noteFailure(settings.DeadLetterName(policy.DeadLetterQueue, q.name), nil)
	}
}

// noteFailure records that the named queue cannot take the source's dead letters. The reason is nil if it does not exist.
func (t deadLetterTarget) noteFailure(name string, reason error) {
	if errors.Is(reason, ErrForbidden) {
		return // an operator has withdrawn the access; see Engine.Stopped
	}
	e := t.source.engine
	source := t.source.name
	e.failures.Fail(failures.DeadLetter, source, func() failures.Failure {
		setting := t.source.config().Redelivery.DeadLetterQueue
		f := failures.Failure{
			Subject: fmt.Sprintf("the dead letters of queue %q", source),
			Cause:   fmt.Sprintf("cannot move to the queue %q, because it does not exist", name),
			Remedy:  createQueueHint(name) + ", or change the dead_letter setting",
			Queues:  []string{source},
			Check:   func(time.Duration) failures.State { return e.stateOfDeadLetters(source, setting, name) },
		}
		if reason != nil {
			f.Cause = fmt.Sprintf("cannot move to the queue %q, because it cannot be used", name)
			f.Detail = reason.Error()
			f.Remedy = "make room for that queue, or change the dead_letter setting"
		}
		return f
	})
}

// stateOfDeadLetters tells whether a source that still has the given setting would fail to use the named dead-letter queue.
// Unlike deadLetterTarget.resolve, it creates nothing.
func (e *Engine) stateOfDeadLetters(source, setting, name string) failures.State {
	q, _, err := e.acquireAsIs(source)
	if err != nil {
		return stateOfUnreadable(err)
	}
	defer q.unref()
	policy := &q.config().Redelivery
	if q.isDeleted() || policy.DeadLetterQueue != setting {
		return failures.Ended
	}
	if e.lacksQueue(name) {
		if setting == "" || policy.OnDemand() {
			return failures.Unknown // creating it may succeed next time
		}
		return failures.Ongoing
	}
	dlq, _, err := e.acquireAsIs(name)
	if err != nil {
		return failures.Ongoing
	}
	defer dlq.unref()
	t := deadLetterTarget{q}
	return failures.OngoingIf(t.check(name, dlq.config().Kind) != nil || t.admit(dlq) != nil)
}

// noteMoveFailure records that the background task of q will try again to move its dead letters.
func (q *queue) noteMoveFailure(err error) {
	q.engine.failures.Fail(failures.DeadLetter, q.name, func() failures.Failure {
		return failures.Failure{
			Subject: fmt.Sprintf("the dead letters of queue %q", q.name),
			Cause:   "cannot be moved",
			Detail:  err.Error(),
			Remedy:  "check the disk and the log; the broker keeps trying",
			Queues:  []string{q.name},
		}
	})
}
