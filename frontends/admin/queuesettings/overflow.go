package queuesettings

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
)

// No default is safe for a durable subscription that is full. Dropping loses confirmed messages, and refusing lets one offline
// subscriber block its topics. So a limit applies to a subscription only if its author has chosen an overflow:
//   - A general policy without one skips durable subscriptions.
//   - A policy that names them, and a limit on the subscription itself, are refused without one.
//
// Earlier releases have stored limits of the second kind. They still apply, with the subscription's default of drop-oldest.

const overflowRequired = "a limit on a durable subscription or persistent session must state overflow: " +
	`add "overflow: drop-oldest" (--overflow drop-oldest) to discard its oldest messages when it is full, ` +
	`or "overflow: reject" (--overflow reject) to refuse the publishes that match it`

// splitRequired is for a policy that also limits ordinary queues. Either overflow would change what one of the two kinds does.
const splitRequired = "a limit on a durable subscription or persistent session must state overflow, " +
	"and this policy also limits ordinary queues: split it into two policies, one for the queues without overflow, " +
	`and one for the subscriptions with "overflow: drop-oldest" (--overflow drop-oldest) to discard their oldest messages, ` +
	`or "overflow: reject" (--overflow reject) to refuse the publishes that match them`

// subscriptionPrefixes start the names of the queues of MQTT sessions, $share groups and durable subscriptions.
var subscriptionPrefixes = []string{"mqtt/", "share/", "dsub/"}

// CheckOverflow refuses the policies that name durable subscriptions and limit them without stating an overflow. Each error
// starts with a configuration key.
func CheckOverflow(list []configs.Policy) error {
	var errs []error
	for i, declared := range list {
		p := policy{Policy: declared}
		if !p.lacksOverflow() {
			continue
		}
		reason := overflowRequired
		if p.limitsQueues() {
			reason = splitRequired
		}
		errs = append(errs, fmt.Errorf("policies[%d].%s: %s", i, p.limitKeys()[0], reason))
	}
	return errors.Join(errs...)
}

// DropsImplicitly reports whether "overflow: drop-oldest" describes a stored policy that [CheckOverflow] would refuse. It does
// not if the policy also limits ordinary queues, which refuse messages, or if one of the others may supply another overflow.
func DropsImplicitly(stored configs.Policy, others []configs.Policy) bool {
	p := policy{Policy: stored}
	if !p.lacksOverflow() || p.Overflow != "" || p.limitsQueues() {
		return false
	}
	return !slices.ContainsFunc(others, func(other configs.Policy) bool {
		return other.Overflow == "reject" && (&policy{Policy: other}).mayShareSubscriptions(&p)
	})
}

// mayShareSubscriptions reports whether p may apply to a durable subscription to which the other policy applies. Any two
// patterns can do so, because one may match the subscription's name and the other one of its topics.
func (p *policy) mayShareSubscriptions(other *policy) bool {
	if !p.appliesTo("topics", "durable") {
		return false
	}
	if !p.matchesOnlySubscriptions() || !other.matchesOnlySubscriptions() {
		return true
	}
	a, errA := parseMatch(p.Policy)
	b, errB := parseMatch(other.Policy)
	return errA == nil && errB == nil && a.Overlaps(b.Pattern)
}

// limitsQueues reports whether p's limits can apply to ordinary queues.
func (p *policy) limitsQueues() bool {
	return p.appliesTo("queues", "standard", "auto-created") && !p.matchesOnlySubscriptions()
}

func (p *policy) lacksOverflow() bool {
	return len(p.limitKeys()) > 0 && p.namesDurable() && !p.statesOverflow()
}

// limitKeys returns the keys of the size limits that p sets, unless it sets them to unlimited.
func (p *policy) limitKeys() (keys []string) {
	if p.MaxMessages != nil && *p.MaxMessages != 0 {
		keys = append(keys, "max_messages")
	}
	if p.MaxSize != nil && *p.MaxSize != 0 {
		keys = append(keys, "max_size")
	}
	return keys
}

// statesOverflow reports whether p has an overflow that a stored queue can use.
func (p *policy) statesOverflow() bool { return p.Overflow != "" && p.Overflow != "close" }

// namesDurable reports whether p is aimed at durable subscriptions, rather than matching them among other destinations.
func (p *policy) namesDurable() bool {
	if slices.Contains(p.ApplyTo, "durable") || slices.Contains(p.ApplyTo, "topics") {
		return true
	}
	return p.appliesTo() && p.matchesOnlySubscriptions()
}

// matchesOnlySubscriptions reports whether p's pattern is one for the queues of durable subscriptions.
func (p *policy) matchesOnlySubscriptions() bool {
	if strings.HasPrefix(p.Match, "mqtt/~") { // the buffers of clean sessions
		return false
	}
	return slices.ContainsFunc(subscriptionPrefixes, func(prefix string) bool { return strings.HasPrefix(p.Match, prefix) })
}

// skipsLimit reports whether a matching policy withholds the setting with the given key, because that is a limit and nobody
// has chosen an overflow for the subscription.
func (s *policySet) skipsLimit(p *policy, key string, q *settings.PolicyTarget, c *settings.QueueConfig) bool {
	switch {
	case key != "max_messages" && key != "max_size":
		return false
	case c.Kind == settings.KindMemory || p.statesOverflow() || !slices.Contains(p.limitKeys(), key):
		return false
	case q.Internal:
		return !p.namesDurable()
	case !isSubscription(c) || hasOwnOverflow(c):
		return false
	}
	// An ordinary queue that a client has subscribed, as to a virtual topic, is limited like any other once it has an overflow.
	return !slices.ContainsFunc(s.candidates(q), func(other *policy) bool {
		return other.statesOverflow() && other.matches(q, c)
	})
}

// Skipped implements settings.PolicyExplainer.
func (s *policySet) Skipped(q settings.PolicyTarget, c *settings.QueueConfig) (sentences []string) {
	for _, p := range s.candidates(&q) {
		if !p.matches(&q, c) {
			continue
		}
		lower := map[string]bool{
			"max_messages": settings.Lowered(c.MaxMessages, p.values.MaxMessages),
			"max_size":     settings.Lowered(c.MaxBytes, p.values.MaxBytes),
		}
		for _, key := range p.limitKeys() {
			if lower[key] && !slices.Contains(c.Explicit, key) && s.skipsLimit(p, key, &q, c) {
				sentences = append(sentences, fmt.Sprintf("The %s of the policy %q does not apply to this durable "+
					"subscription, because the policy does not state overflow. To limit the subscription, "+
					"give a policy both the limit and overflow: drop-oldest or reject.", key, p.PolicyName))
			}
		}
	}
	return sentences
}

// isSubscription reports whether a stored queue was created for a subscriber, which gives it a default of drop-oldest.
func isSubscription(c *settings.QueueConfig) bool {
	if c.Defaults != nil && c.Defaults.Overflow == settings.OverflowDropOldest {
		return true
	}
	return c.Charge == settings.ChargeNone && c.Overflow == settings.OverflowDropOldest // a webhook's saved defaults lack it
}

// hasOwnOverflow reports whether someone has set the overflow on a subscription itself.
func hasOwnOverflow(c *settings.QueueConfig) bool {
	if slices.Contains(c.Explicit, "overflow") {
		return true
	}
	return c.Overflow != settings.OverflowDropOldest && c.InheritedFrom("overflow") == ""
}

// ownLimits returns the size limits that have been set on a subscription without an overflow of its own, or else zeros.
func ownLimits(c *settings.QueueConfig) (messages, bytes int64) {
	if c.Kind == settings.KindMemory || !isSubscription(c) || hasOwnOverflow(c) {
		return 0, 0
	}
	if slices.Contains(c.Explicit, "max_messages") {
		messages = c.MaxMessages
	}
	if slices.Contains(c.Explicit, "max_size") {
		bytes = c.MaxBytes
	}
	return messages, bytes
}

// checkOwnOverflow refuses a change that leaves a subscription with a new limit and no overflow. What has not changed passes,
// so that a queue's settings can always be written back.
func checkOwnOverflow(old, next *settings.QueueConfig) error {
	oldMessages, oldBytes := ownLimits(old)
	messages, bytes := ownLimits(next)
	newCount := messages != 0 && messages != oldMessages
	newSize := bytes != 0 && bytes != oldBytes
	if newCount || newSize {
		return invalid("%s", overflowRequired)
	}
	return nil
}
