package sqs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// A survey pauses after each page of queues, so that it does not slow down a failover.
	surveyPage  = 100
	surveyPause = 50 * time.Millisecond
	// closedInterval is how soon the warning about a closed queue follows a change of its policy.
	closedInterval = time.Second
)

// Warnings implements [plugins.Warner]. It names the closed queues.
func (p *Plugin) Warnings() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.server == nil {
		return nil
	}
	if warnings := p.server.closed.Load(); warnings != nil {
		return *warnings
	}
	return nil
}

// survey examines the queues that were stored before this term, or before the broker had access keys. It returns when ctx
// ends, or earlier if there is nothing more to do.
func (s *server) survey(ctx context.Context) {
	if s.host.Shard != core.HomeShard {
		return
	}
	client := s.broker.Client(core.Principal{Broker: true})
	s.updateDefaults(ctx, client)
	select {
	case <-s.keysSet:
	case <-ctx.Done():
	}
	if !s.enforcesPolicies() {
		return
	}

	// No further queue can be closed from now on, because a new Deny statement is refused.
	var closed []string
	visitQueues(ctx, client, func(q core.Queue) {
		if closedWarning(&q) != "" {
			closed = append(closed, q.Name)
		}
	})
	for len(closed) > 0 {
		var warnings []string
		closed, warnings = recheckClosed(ctx, client, closed)
		s.closed.Store(&warnings)
		if !wait.For(ctx.Done(), closedInterval) {
			return
		}
	}
}

// recheckClosed returns the warnings for the first of the named queues that are still closed. It also returns the names without
// those that it has found open or deleted.
func recheckClosed(ctx context.Context, client *core.Client, names []string) (remaining, warnings []string) {
	for i, name := range names {
		if len(warnings) == awswire.MaxListedClosed {
			return append(remaining, names[i:]...), append(warnings, "more queues are closed by a Deny statement")
		}
		q, err := client.Queue(ctx, name)
		if warning := closedWarning(&q); warning != "" {
			remaining = append(remaining, name)
			warnings = append(warnings, warning)
		} else if err != nil && !errors.Is(err, core.ErrNoQueue) {
			remaining = append(remaining, name)
		}
	}
	return remaining, warnings
}

// closedWarning returns "" unless the policy of q has a Deny statement that the broker cannot enforce.
func closedWarning(q *core.Queue) string {
	deny := awswire.ParseRestrictions(q.Config.Attributes[attrPolicy]).Deny
	if deny == "" {
		return ""
	}
	return fmt.Sprintf("the queue %q is closed to SQS clients, because the broker cannot enforce %s in its Policy; "+
		"remove that statement, and use acl_file instead", q.Name, deny)
}

// visitQueues calls visit for each ordinary queue that can be read, until ctx ends.
func visitQueues(ctx context.Context, client *core.Client, visit func(core.Queue)) {
	for after := ""; ; {
		names, err := client.Queues(ctx, "", after, surveyPage)
		for _, name := range names {
			after = name
			if client.ReservedQueue(name) {
				continue
			}
			if q, err := client.Queue(ctx, name); err == nil {
				visit(q)
			}
		}
		complete := err == nil && len(names) < surveyPage
		if complete || errors.Is(err, core.ErrStopped) || !wait.For(ctx.Done(), surveyPause) {
			return
		}
	}
}
