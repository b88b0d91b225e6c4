package messaging

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/tap"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// describeRouting says in one line where a message has gone.
func describeRouting(r *adminapi.Routing, publishedID string) string {
	var parts []string
	if r.Reached == 0 {
		parts = append(parts, "reached nobody")
	}
	if len(r.Outcomes)+r.Omitted == 0 {
		parts = append(parts, "no active subscription matches the topic (offline QoS 0 subscriptions are inactive)")
	}
	for _, o := range r.Outcomes {
		parts = append(parts, describeOutcome(o, publishedID))
	}
	if r.Omitted > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", r.Omitted))
	}
	return strings.Join(parts, "; ")
}

func describeOutcome(o adminapi.SubscriptionOutcome, publishedID string) string {
	reason := strings.ReplaceAll(o.Reason, "_", " ")
	target := o.Queue
	if o.Client != "" {
		target += " (client " + o.Client + ")"
	}
	switch tap.Result(o.Result) {
	case tap.Copied:
		text := "copied to " + target
		if o.MessageID != publishedID {
			text += " as " + o.MessageID
		}
		if reason != "" {
			text += " (" + reason + ")"
		}
		return text
	case tap.NotSelected:
		if o.Selector == "" {
			return fmt.Sprintf("not selected for %s: %s", target, reason)
		}
		return fmt.Sprintf("not selected for %s by its %s %s", target, reason, o.Selector)
	}
	return fmt.Sprintf("%s for %s: %s", o.Result, target, reason)
}

// describePublished says what the ID of a published message does not show, or returns "" if every subscription got it.
// A retained message needs no subscription yet.
func describePublished(m adminapi.TopicPublished, retained bool) string {
	missed := func(o adminapi.SubscriptionOutcome) bool { return tap.Result(o.Result) != tap.Copied || o.Reason != "" }
	switch r := m.Routing; {
	case m.Duplicate:
		return "not published, because the topic has seen its deduplication ID before"
	case r == nil:
		return "published, but the broker has not reported its outcome for each subscription"
	case slices.ContainsFunc(r.Outcomes, missed), r.Reached == 0 && !retained:
		return describeRouting(r, m.ID)
	}
	return ""
}
