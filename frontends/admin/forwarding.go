package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// stoppedRule is a format string that says why a rule has stopped. Its argument is the name of the user who set the rule.
const stoppedRule = "the user %q, who set the rule, is disabled, removed or lacks a permission"

// forwardingWarnings follows the forwarding rules from a queue that has accepted msgs, and describes those that may have
// stored nothing. The core counts such a discard, but does not fail the send for it.
func (a *backend) forwardingWarnings(ctx context.Context, from *core.Queue, msgs []core.Message) (warnings []string) {
	if from.Config.Forwarding.Empty() {
		return nil
	}
	warn := func(format string, args ...any) { warnings = append(warnings, fmt.Sprintf(format, args...)) }
	reached := []*core.Queue{from}
	// visit adds a rule's destination to reached, unless it is there already.
	visit := func(name string) (missing bool) {
		if slices.ContainsFunc(reached, func(q *core.Queue) bool { return q.Name == name }) {
			return false
		}
		q, err := a.client.Queue(ctx, name)
		if err == nil {
			reached = append(reached, &q)
		}
		return errors.Is(err, core.ErrNoQueue)
	}
	for i := 0; i < len(reached); i++ {
		q := reached[i]
		rules := &q.Config.Forwarding
		stopped := a.engine.StoppedRules(q.Name)
		for _, name := range rules.CopyTo {
			if user, ok := stopped[settings.Destination{Queue: name}]; ok {
				warn("the copy_to queue %q gets no copy: "+stoppedRule, name, user)
			} else if visit(name) {
				warn("the copy_to queue %q does not exist, so it gets no copy", name)
			}
		}
		limit := q.Config.MaxMessageBytes
		tooLarge := func(m core.Message) bool { return limit > 0 && int64(m.SizeBytes()) > limit }
		publisher, publishStopped := stopped[settings.Destination{Filter: rules.TopicFilter()}]
		forwarder, forwardStopped := stopped[settings.Destination{Queue: rules.ForwardTo}]
		switch {
		case publishStopped:
			warn("messages stay in %q despite its publish_topic: "+stoppedRule, q.Name, publisher)
		case forwardStopped:
			warn("messages stay in %q despite its forward_to: "+stoppedRule, q.Name, forwarder)
		case rules.PublishTopic != "":
			warn("the queue %q publishes to the topic %q; 'broker topic watch' shows whether anyone gets a message",
				q.Name, rules.PublishTopic)
		case rules.ForwardTo != "":
			if visit(rules.ForwardTo) {
				warn("the forward_to queue %q does not exist, so messages stay in %q", rules.ForwardTo, q.Name)
			}
		case q != from && slices.ContainsFunc(msgs, tooLarge):
			warn("the queue %q gets no copy of a message over %d bytes", q.Name, limit)
		}
	}
	return warnings
}
