package sns

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/internal/printable"
)

// noteFailure records a failed request. If the message is kept for another attempt, the failure lasts while it waits.
func (r *outboxRunner) noteFailure(sub *subscription, kept bool, err error) {
	r.broker.Failures().Fail(failures.Webhook, sub.queue, func() failures.Failure {
		return failures.Failure{
			Subject: webhookName(sub),
			Cause:   "gets no messages, because the requests to its endpoint fail",
			Detail:  fmt.Sprintf("%s: %v", sub.loggedEndpoint(), err),
			Remedy: "repair the endpoint, or run " +
				printable.Hint("broker", "sns", "unsubscribe", "--", sub.Topic, sub.publicID()),
			Queues: []string{sub.queue},
			Check:  func(time.Duration) failures.State { return r.stateOf(sub.outbox, kept) },
		}
	})
}

func (r *outboxRunner) noteSuccess(sub *subscription) {
	r.broker.Failures().Clear(failures.Webhook, sub.queue)
}

// noteKeptDeadLetter records that a message has used up its attempts, and that the dead-letter queue has not taken it.
func (r *outboxRunner) noteKeptDeadLetter(sub *subscription) {
	if last := sub.outbox.lastError.Load(); last != nil {
		r.noteDeadLetters(sub, sub.queue, last.text)
	}
}

// noteHeld records the outcome of emptying the subscription's holding queue.
func (r *outboxRunner) noteHeld(sub *subscription, err error) {
	queue := sub.holdingQueue()
	switch {
	case err == nil:
		r.broker.Failures().Clear(failures.DeadLetter, queue)
	case errors.Is(err, errNoDeadLetterQueue):
		r.broker.Failures().Fail(failures.DeadLetter, queue, func() failures.Failure {
			return failures.Failure{
				Subject: deadLettersName(sub),
				Cause:   fmt.Sprintf("stay in the queue %q, because the subscription no longer has a dead-letter queue", queue),
				Remedy:  "give it one, or discard them with " + printable.Hint("broker", "queue", "rm", "--", queue),
				Queues:  []string{queue},
			}
		})
	default:
		r.noteDeadLetters(sub, queue, err.Error())
	}
}

// noteDeadLetters records why dead letters stay in one of the subscription's internal queues.
func (r *outboxRunner) noteDeadLetters(sub *subscription, queue, reason string) {
	r.broker.Failures().Fail(failures.DeadLetter, queue, func() failures.Failure {
		return failures.Failure{
			Subject: deadLettersName(sub),
			Cause:   fmt.Sprintf("cannot move to the queue %q", sub.deadLetterQueue),
			Detail:  reason,
			Remedy:  "create that queue, let the subscription's user write to it, or make room in it",
			Queues:  []string{queue},
		}
	})
}

func deadLettersName(sub *subscription) string {
	return fmt.Sprintf("the dead letters of subscription %s of SNS topic %q", sub.publicID(), sub.Topic)
}

// webhookName names a subscription without any part of its URL, because the name is also the label of a metric.
func webhookName(sub *subscription) string {
	return fmt.Sprintf("the webhook %s of SNS topic %q", sub.publicID(), sub.Topic)
}

// stateOf tells whether an outbox whose latest request has failed is still failing.
func (r *outboxRunner) stateOf(o *outbox, kept bool) failures.State {
	sub := o.subscription.Load()
	if r.pauseReason(sub) != "" || sub.State == stateDeleted {
		return failures.Ended
	}
	q, err := r.broker.Queue(context.Background(), sub.queue)
	if err != nil || q.Config.Paused() { // the queue is deleted with its subscription
		return failures.Ended
	}
	if stats, err := r.broker.Stats(context.Background(), sub.queue); err == nil && kept && stats.Messages > 0 {
		return failures.Ongoing
	}
	return failures.Unknown
}
