package activemq

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
)

// Upper bounds of queue settings. Times are in milliseconds.
const (
	maxReceives = 1000
	maxPrefetch = 120_000
	maxBackoff  = 12 * 3600 * 1000
	maxPeriod   = 3650 * 24 * 3600 * 1000
)

// Values of apply_to.
const (
	queues     = "queues"
	durable    = "durable"
	nonDurable = "non-durable"
)

const defaultDeadLetterQueue = "ActiveMQ.DLQ"

// entry is a policyEntry or redeliveryPolicy for one pattern. Its source is nil if it stands for ActiveMQ's defaults.
type entry struct {
	pattern
	source *element
}

// storedScope returns the value of apply_to for the entry's stored messages.
func (e entry) storedScope() string {
	if e.topic {
		return durable
	}
	return queues
}

type policy struct {
	pattern
	scope  string
	values map[string]any
}

// orderEntries sorts entries so that the first match is the one that ActiveMQ chooses: a pattern precedes those that cover it,
// and otherwise the names decide. The fallback applies to all other destinations.
func orderEntries(elements []*element, fallback *element) (ordered []entry) {
	rest := convertibleEntries(elements)
	slices.SortStableFunc(rest, func(a, b entry) int { return cmp.Compare(a.name, b.name) })
	for len(rest) > 0 {
		// Take the first entry that covers no narrower one.
		i := slices.IndexFunc(rest, func(e entry) bool {
			narrower := func(o entry) bool { return e.covers(o.pattern) && !o.covers(e.pattern) }
			return !e.wild() || !slices.ContainsFunc(rest, narrower)
		})
		ordered = append(ordered, rest[i])
		rest = slices.Delete(rest, i, i+1)
	}

	for _, p := range everything() {
		if !slices.ContainsFunc(ordered, func(e entry) bool { return e.pattern == p }) {
			ordered = append(ordered, entry{p, fallback})
		}
	}
	return ordered
}

// convertibleEntries returns an entry for each distinct pattern that a policy can express, and reports the others.
func convertibleEntries(elements []*element) (entries []entry) {
	for _, e := range elements {
		patterns := e.patterns()
		if len(patterns) == 0 {
			e.omit(notes.NotSupported, "only entries with a queue or topic are converted")
		}
		for _, p := range patterns {
			switch {
			case p.selector() == "":
				e.omit(notes.NotSupported, "a policy cannot express "+strconv.Quote(p.name)+
					"; in ActiveMQ, * and > are wildcards only as whole levels")
			case slices.ContainsFunc(entries, func(o entry) bool { return o.pattern == p }):
				e.omit(notes.NotSupported, "only one entry applies to "+p.name+", and the first is converted")
			default:
				entries = append(entries, entry{p, e})
			}
		}
	}
	return entries
}

// policies converts destinationPolicy and the redelivery plugin, which may be nil.
func (c *converter) policies(redelivery *element) {
	m := c.broker.child("destinationPolicy", "policyMap")
	b := policyBuilder{broker: c.broker}
	listed := m.child("policyEntries").all("policyEntry")
	for _, e := range orderEntries(listed, m.child("defaultEntry", "policyEntry")) {
		b.add(e)
		if e.source.flag("sendAdvisoryIfNoConsumers", false) {
			const events = "connection consumer destination slow-consumer no-consumer queue-full expired dead-letter"
			c.set("advisory.events", strings.Fields(events))
			e.source.note(notes.Changed,
				"sendAdvisoryIfNoConsumers: it applies to all destinations, and also to persistent messages")
		}
	}
	b.stopInheritance()
	if redelivery == nil {
		c.set("poison_messages", "dead-letter")
		if slices.Contains(c.frontends, "stomp") {
			c.set("stomp.nack", "dead-letter")
		}
	}
	var list []yaml.MapSlice
	for _, p := range slices.Concat(b.retention(), redeliveryPolicies(redelivery), b.list) {
		out := object("match", p.selector(), "apply_to", []string{p.scope})
		for _, key := range slices.Sorted(maps.Keys(p.values)) {
			out = with(out, key, p.values[key])
		}
		if len(p.values) > 0 {
			list = append(list, out)
		}
	}
	c.set("policies", list)
}

// policyBuilder converts policyEntry elements.
type policyBuilder struct {
	broker  *element
	list    []policy
	targets []deadLetterTarget
}

// deadLetterTarget is the dead-letter queue of an entry.
type deadLetterTarget struct {
	name       string   // may contain {queue}
	strategy   *element // nil for the default
	expiration int64    // in milliseconds; 0 is unlimited
}

// pattern returns a pattern that matches the target's queues, and whether it matches only names with its prefix.
func (t deadLetterTarget) pattern() (p pattern, exact bool) {
	prefix, suffix, individual := strings.Cut(t.name, "{queue}")
	if !individual {
		return pattern{name: t.name}, true
	}
	parent := prefix[:strings.LastIndexByte(prefix, '.')+1]
	return pattern{name: parent + "*.>"}, suffix == "" && strings.HasSuffix(prefix, ".")
}

func (b *policyBuilder) add(e entry) {
	source := e.source
	stored := b.deadLetters(e)
	b.list = append(b.list, policy{e.pattern, e.storedScope(), stored})
	prefetch := func(values map[string]any, name string) {
		if source.has(name) {
			values["prefetch"] = source.bounded(name, 0, maxPrefetch)
		}
	}
	if source.flag("prioritizedMessages", false) {
		stored["priority"] = true
		if e.topic {
			source.note(notes.Changed,
				"prioritizedMessages: non-durable subscribers and MQTT sessions get messages in the order of arrival")
		}
	}
	for _, name := range []string{"dispatchPolicy", "messageEvictionStrategy", "subscriptionRecoveryPolicy"} {
		source.child(name) // what these contain decides how they are reported
	}
	collect := source.flag("gcInactiveDestinations", false)
	misspelled := source.bounded("inactiveTimoutBeforeGC", 60_000, maxPeriod)
	idle := source.bounded("inactiveTimeoutBeforeGC", misspelled, maxPeriod)
	switch {
	case !collect:
	case e.topic:
		source.note(notes.NotNeeded, "gcInactiveDestinations for topics: an unused topic takes no space")
	case b.broker.integer("schedulePeriodForDestinationPurge", 0) <= 0:
		source.note(notes.NotNeeded, "gcInactiveDestinations: it has no effect without schedulePeriodForDestinationPurge")
	case idle <= 0:
		source.note(notes.NotNeeded, "gcInactiveDestinations: it has no effect unless inactiveTimeoutBeforeGC is positive")
	default:
		stored["idle_expiry"] = milliseconds(max(idle, 1000))
		source.note(notes.Changed, "gcInactiveDestinations: "+
			"an idle producer does not keep a queue, and the queues in broker.yaml are never removed")
	}
	if !e.topic {
		prefetch(stored, "queuePrefetch")
		return
	}
	prefetch(stored, "durableTopicPrefetch")
	if timeout := b.offlineTimeout(); timeout > 0 {
		stored["idle_expiry"] = milliseconds(timeout)
	}
	buffer := map[string]any{}
	b.list = append(b.list, policy{e.pattern, nonDurable, buffer})
	prefetch(buffer, "topicPrefetch")
	limitStrategy := source.child("pendingMessageLimitStrategy", "constantPendingMessageLimitStrategy")
	if limit := limitStrategy.integer("limit", -1); limit > 0 {
		buffer["max_messages"] = limit
		buffer["overflow"] = "drop-oldest"
	} else if limit == 0 {
		source.note(notes.NotSupported,
			"constantPendingMessageLimitStrategy: with limit 0, ActiveMQ keeps nothing beyond the prefetch; "+
				"the default limit applies instead")
	}
}

// offlineTimeout returns the milliseconds after which an offline durable subscription is deleted, or 0 for never.
func (b *policyBuilder) offlineTimeout() int64 {
	const name, schedule = "offlineDurableSubscriberTimeout", "offlineDurableSubscriberTaskSchedule"
	switch timeout := b.broker.bounded(name, -1, maxPeriod); {
	case timeout == -1:
	case b.broker.integer(schedule, 0) == -1:
		b.broker.note(notes.NotNeeded, "%s: it has no effect, because %s is -1", name, schedule)
	case timeout <= 0:
		b.broker.note(notes.NotSupported, "%s: it is not positive, so offline subscriptions are kept", name)
	default:
		b.broker.note(notes.Changed, "%s: a subscription is deleted when the time is up, without waiting for %s",
			name, schedule)
		return timeout
	}
	return 0
}

// deadLetters returns the settings for an entry's dead-letter strategy, or for ActiveMQ's default.
func (b *policyBuilder) deadLetters(e entry) map[string]any {
	holder := e.source.child("deadLetterStrategy")
	name := defaultDeadLetterQueue
	strategy := holder.child("sharedDeadLetterStrategy")
	for _, target := range strategy.child("deadLetterQueue").listed() {
		name = target.name
		if target.topic {
			strategy.note(notes.Changed, "deadLetterQueue: %s is a queue instead of a topic", name)
		}
	}
	if individual := holder.child("individualDeadLetterStrategy"); individual != nil {
		strategy = individual
		if e.topic {
			name = strategy.get("topicPrefix", "ActiveMQ.DLQ.Topic.") + "{queue}" + strategy.get("topicSuffix", "")
			strategy.note(notes.Changed, "individualDeadLetterStrategy: "+
				"the queues are named after the durable subscriptions instead of their topics")
		} else {
			name = strategy.get("queuePrefix", "ActiveMQ.DLQ.Queue.") + "{queue}" + strategy.get("queueSuffix", "")
		}
	}
	discarding := holder.all("discarding", "discardingDeadLetterStrategy")
	for _, d := range discarding {
		d.omit(notes.NotSupported, "expired messages are discarded, but failed ones are kept in "+name)
	}
	b.targets = append(b.targets, deadLetterTarget{name, strategy, strategy.bounded("expiration", 0, maxPeriod)})
	return map[string]any{
		"dead_letter.queue":           name,
		"dead_letter.max_receives":    maxReceives, // ActiveMQ leaves the limit to the client
		"dead_letter.expired":         strategy.flag("processExpired", len(discarding) == 0),
		"dead_letter.persistent_only": !strategy.flag("processNonPersistent", false),
	}
}

// retention converts the expiration of dead letters. It then applies to the whole dead-letter queue, so it is left out if
// another strategy keeps its messages there for longer.
func (b *policyBuilder) retention() (list []policy) {
	for _, t := range b.targets {
		if t.expiration <= 0 {
			continue
		}
		p, exact := t.pattern()
		conflict := slices.ContainsFunc(b.targets, func(o deadLetterTarget) bool {
			other, _ := o.pattern()
			return o.strategy != nil && p.overlaps(other) && (o.expiration <= 0 || o.expiration > t.expiration)
		})
		if conflict || !exact || p.selector() == "" {
			t.strategy.note(notes.NotSupported,
				"expiration: a retention for %s could discard other messages too; set it by hand", t.name)
			continue
		}
		t.strategy.note(notes.Changed,
			"expiration: it applies to every message in %s, whichever destination it comes from", t.name)
		if !slices.ContainsFunc(list, func(o policy) bool { return o.pattern == p }) {
			list = append(list, policy{p, queues, map[string]any{"retention": milliseconds(t.expiration)}})
		}
	}
	return list
}

// stopInheritance gives each policy the default of every setting that it would otherwise take from a later policy.
// ActiveMQ applies only one entry to a destination.
func (b *policyBuilder) stopInheritance() {
	prefetch := map[string]int{queues: 1000, durable: 100, nonDurable: 32767}
	for i, p := range b.list {
		defaults := map[string]any{
			"priority":     false,
			"idle_expiry":  "unlimited",
			"max_messages": 100_000,
			"prefetch":     prefetch[p.scope],
		}
		for _, later := range b.list[i+1:] {
			if later.scope != p.scope || !later.overlaps(p.pattern) {
				continue
			}
			for key, value := range defaults {
				if later.values[key] != nil && p.values[key] == nil {
					p.values[key] = value
				}
			}
		}
	}
}

func redeliveryPolicies(plugin *element) (list []policy) {
	if plugin == nil {
		return nil
	}
	plugin.note(notes.Changed, "redeliveryPlugin: a consumer's lost connection also counts toward dead_letter.max_receives, "+
		"and a topic's message returns only to the durable subscription that failed")
	m := plugin.child("redeliveryPolicyMap", "redeliveryPolicyMap")
	listed := m.child("redeliveryPolicyEntries").all("redeliveryPolicy")
	for _, e := range orderEntries(listed, m.child("defaultEntry", "redeliveryPolicy")) {
		list = append(list, policy{e.pattern, e.storedScope(), redeliveryValues(e.source)})
	}
	return list
}

func redeliveryValues(e *element) map[string]any {
	if e == nil {
		return map[string]any{"dead_letter.max_receives": 1}
	}
	retries := e.bounded("maximumRedeliveries", 6, maxReceives-1)
	if retries == -1 {
		retries = maxReceives - 1
		e.note(notes.Changed, "maximumRedeliveries: a message is dead-lettered after %d deliveries", maxReceives)
	}
	delay := e.bounded("initialRedeliveryDelay", 1000, maxBackoff)
	later := e.bounded("redeliveryDelay", 1000, maxBackoff)
	longest := e.bounded("maximumRedeliveryDelay", -1, maxBackoff)
	multiplier, err := strconv.ParseFloat(e.get("backOffMultiplier", "5"), 64)
	if err != nil {
		e.fail("backOffMultiplier must be a number")
	}
	if !e.flag("useExponentialBackOff", false) || multiplier <= 1 {
		if delay != later {
			e.note(notes.Changed, "initialRedeliveryDelay: the first redelivery also waits for redeliveryDelay, %s",
				milliseconds(later))
		}
		delay = later
		multiplier = 1
		longest = -1
	} else if delay == 0 && later != 0 {
		e.note(notes.Changed,
			"initialRedeliveryDelay: the backoff starts at redeliveryDelay, %s, without an immediate redelivery",
			milliseconds(later))
	}
	values := map[string]any{
		"dead_letter.max_receives": max(retries, 0) + 1,
		"redelivery.delay":         milliseconds(cmp.Or(delay, later)),
		"redelivery.multiplier":    multiplier,
		"redelivery.max_delay":     "unlimited",
	}
	if longest != -1 && max(longest, later) > 0 {
		if delay > max(longest, later) {
			e.note(notes.Changed, "maximumRedeliveryDelay: it also limits initialRedeliveryDelay")
		}
		values["redelivery.max_delay"] = milliseconds(max(longest, later))
	}
	return values
}

func milliseconds(n int64) string { return (time.Duration(n) * time.Millisecond).String() }
