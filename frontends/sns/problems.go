package sns

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/internal/printable"
)

// noteFailure records a failed request. If the message is kept for another attempt, the failure lasts while it waits.
func (r *outboxRunner) noteFailure(sub *subscription, kept bool, err error) {
	if sub.declaredButUnconfirmed() {
		return // noteConfirmation has listed it
	}
	dead := sub.delivers() && failsAnyMessage(err)
	r.broker.Failures().Fail(failures.Webhook, sub.queue, func() failures.Failure {
		return failures.Failure{
			Subject: webhookName(sub),
			Cause:   "gets no messages, because the requests to its endpoint fail",
			Detail:  fmt.Sprintf("%s: %v", sub.loggedEndpoint(), err),
			Remedy: "repair the endpoint and publish a message, whose delivery ends the problem, or run " +
				printable.Hint("broker", "sns", "unsubscribe", "--", sub.Topic, sub.publicID()),
			Queues: []string{sub.queue},
			Check:  func(time.Duration) failures.State { return r.stateOf(sub, kept, dead) },
		}
	})
}

// failsAnyMessage reports whether the error of a request concerns the endpoint, so that the next message would fail too.
func failsAnyMessage(err error) bool {
	status, _ := errors.AsType[statusError](err)
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusGone,
		http.StatusBadGateway, http.StatusServiceUnavailable: // a proxy reports a refused connection with the last two
		return true
	}
	redirected := status/100 == 3 // redirects are not followed
	return redirected || errors.As(err, new(connectionError))
}

func (r *subscriptionRecord) declaredButUnconfirmed() bool {
	return r.Declared && r.isHTTP() && !r.delivers()
}

// confirmationID identifies the failure that noteConfirmation records. A successful request does not end it.
func (s *subscription) confirmationID() string { return s.queue + "\x00confirmation" }

// noteConfirmation records whether a declared webhook misses its messages, because it has not confirmed.
func (s *service) noteConfirmation(sub *subscription) {
	if !sub.declaredButUnconfirmed() {
		s.broker.Failures().Clear(failures.Webhook, sub.confirmationID())
		return
	}
	s.broker.Failures().Fail(failures.Webhook, sub.confirmationID(), func() failures.Failure {
		return failures.Failure{
			Subject: webhookName(sub),
			Cause:   "gets no messages, because its endpoint has not confirmed the subscription",
			Detail:  sub.loggedEndpoint(),
			Remedy: "let the endpoint visit the SubscribeURL, which 'broker reload' sends again, " +
				"or remove the subscription from " + sectionTopics,
			Queues: []string{sub.queue},
			Check:  func(time.Duration) failures.State { return failures.Ongoing },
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

// stateOf tells whether a webhook whose latest request has failed is still failing. One that is dead needs no further
// message to show that.
func (r *outboxRunner) stateOf(failed *subscription, kept, dead bool) failures.State {
	sub := failed.outbox.subscription.Load()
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
	if dead {
		unchanged := sub == failed
		return failures.OngoingIf(unchanged)
	}
	return failures.Unknown
}
