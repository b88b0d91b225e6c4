package match

import (
	"fmt"
	"slices"
	"strings"
)

// VirtualTopic is a naming rule that subscribes queues to topics, as in ActiveMQ. With the prefix "Consumer.*.", the
// queue Consumer.A.orders.eu subscribes to the topic orders/eu.
type VirtualTopic struct {
	prefix []string // levels of the queue name prefix; "*" matches any level
	topics string   // filter for the topics that the rule applies to
}

// DefaultVirtualTopic returns ActiveMQ's default rule, for queues named Consumer.NAME.VirtualTopic.TOPIC.
func DefaultVirtualTopic() VirtualTopic {
	return VirtualTopic{prefix: []string{"Consumer", "*"}, topics: "VirtualTopic/#"}
}

// ParseVirtualTopic parses a topic pattern such as "orders.>" and a queue name prefix such as "Consumer.*.".
func ParseVirtualTopic(topics, prefix string) (VirtualTopic, error) {
	if err := CheckDottedSyntax(topics); err != nil {
		return VirtualTopic{}, fmt.Errorf("invalid topic pattern: %w", err)
	}
	filter, _, ok := ParseDotted(topics)
	if !ok || strings.HasPrefix(filter, "$") {
		return VirtualTopic{}, fmt.Errorf(`invalid topic pattern %q: use a form such as "orders.>" or ">"`, topics)
	}
	trimmed, ok := strings.CutSuffix(prefix, ".")
	levels := strings.Split(trimmed, ".")
	invalid := func(level string) bool {
		misplacedWildcard := level != "*" && strings.ContainsAny(level, "*>")
		return level == "" || misplacedWildcard
	}
	if !ok || slices.ContainsFunc(levels, invalid) {
		return VirtualTopic{}, fmt.Errorf(`invalid prefix %q: use a form such as "Consumer.*.", ending in a dot`,
			prefix)
	}
	return VirtualTopic{prefix: levels, topics: filter}, nil
}

// Filter returns the topic filter to which the named queue should be subscribed. It returns "" if the queue's name does
// not fit this rule.
func (v VirtualTopic) Filter(queue string) string {
	for _, want := range v.prefix {
		level, rest, ok := strings.Cut(queue, ".")
		matches := want == "*" || want == level
		if !ok || level == "" || !matches {
			return ""
		}
		queue = rest
	}
	filter, _, ok := ParseDotted(queue)
	if !ok || strings.HasPrefix(filter, "$") || !Overlap(v.topics, filter) {
		return ""
	}
	// The queue's name may contain wildcards, so the filter derived from it could match topics that this rule does not
	// cover. Narrow each wildcard in the filter, so that the result matches only topics that v.topics also matches.
	levels := strings.Split(filter, "/")
	allowed := strings.Split(v.topics, "/")
	for i, level := range levels {
		switch {
		case level == "#":
			return strings.Join(append(levels[:i], allowed[i:]...), "/")
		case allowed[i] == "#":
			return strings.Join(levels, "/")
		case level == "+":
			levels[i] = allowed[i]
		}
	}
	return strings.Join(levels, "/")
}
