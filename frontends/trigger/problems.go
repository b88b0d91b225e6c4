package trigger

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/failures"
)

// noteOutcome records whether the worker takes messages. One that accepts only some of them works.
func (s *session) noteOutcome(o outcome) {
	switch o.result {
	case success, partial:
		s.client.Failures().Clear(failures.Trigger, s.id)
	case failure, unavailable:
		s.client.Failures().Fail(failures.Trigger, s.id, func() failures.Failure {
			t := s.trigger
			client := s.client
			f := failures.Failure{
				Subject: t.subject(),
				Cause:   "delivers no messages, because its worker fails every request",
				Detail:  t.worker.name + ": " + o.problem,
				Remedy:  "check the worker's log",
				Check:   func(quiet time.Duration) failures.State { return t.stateAfter(client, o.result, quiet) },
			}
			if o.result == unavailable {
				f.Cause = "delivers no messages, because its worker is unreachable or overloaded"
				f.Remedy = "start the worker, or correct the trigger's url"
			}
			return f
		})
	}
}

// stateAfter tells whether a trigger whose latest request had the given result is still failing.
func (t *trigger) stateAfter(client *core.Client, last result, quiet time.Duration) failures.State {
	q, err := client.Queue(context.Background(), t.Queue)
	switch {
	case t.removed.Load(), err != nil, q.Config.Paused():
		return failures.Ended
	case last == failure:
		return t.stateAfterFailure(client)
	case t.streak.runsLongJob():
		return failures.Ended
	case t.health.untilRetry() > 0:
		return failures.Ongoing
	}
	return failures.WhileRetried(quiet) // the probes continue while there are messages
}

// stateAfterFailure is stateAfter for a failed request. The queue's settings decide whether there is another attempt.
func (t *trigger) stateAfterFailure(client *core.Client) failures.State {
	stats, err := client.Stats(context.Background(), t.Queue)
	switch {
	case err != nil:
		return failures.Unknown
	case stats.Backoff > 0:
		return failures.Ongoing
	case stats.Messages == stats.Delayed && t.streak.oneMessageFails():
		return failures.Ended // that message has left the queue
	}
	return failures.Unknown
}

// noteReceiveFailure records that the trigger cannot get the messages of its queue.
func (s *session) noteReceiveFailure(err error) {
	t := s.trigger
	s.client.Failures().Fail(failures.Trigger, t.Queue, func() failures.Failure {
		f := failures.Failure{
			Subject: t.subject(),
			Cause:   "cannot receive messages",
			Detail:  err.Error(),
			Remedy:  "remove the cause of that error; the trigger keeps trying",
			Check: func(quiet time.Duration) failures.State {
				return failures.OngoingIf(quiet < 4*retryInterval) // allows for attempts that are late
			},
		}
		if errors.Is(err, core.ErrNoQueue) {
			f.Cause = "cannot receive messages, because the queue does not exist"
			f.Detail = ""
			f.Remedy = "create the queue, or remove the trigger from the configuration"
		}
		return f
	})
}

func (t *trigger) subject() string { return fmt.Sprintf("the trigger of queue %q", t.Queue) }
