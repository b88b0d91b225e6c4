package core

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
)

// namespace knows which names of queues and topics have a special meaning. It needs no lock.
type namespace struct {
	queuePrefixes []string // of internal queues
	topicPrefixes []string // Options.ReservedTopicPrefixes
	virtualTopics []match.VirtualTopic
	guardQueue    func(name string) QueueGuard // may be nil
}

func newNamespace(o *Options) namespace {
	n := namespace{
		queuePrefixes: append([]string{settings.ScheduledPrefix, settings.HistoryPrefix}, o.ReservedQueuePrefixes...),
		topicPrefixes: o.ReservedTopicPrefixes,
		virtualTopics: o.VirtualTopics,
		guardQueue:    o.GuardQueue,
	}
	for service := range o.TopicServices {
		n.queuePrefixes = append(n.queuePrefixes, service+"/")
	}
	if len(n.virtualTopics) == 0 {
		n.virtualTopics = []match.VirtualTopic{match.DefaultVirtualTopic()}
	}
	return n
}

// reservedQueue implements Client.ReservedQueue.
func (n *namespace) reservedQueue(name string) bool { return hasAnyPrefix(name, n.queuePrefixes) }

// reservedTopic reports whether a topic or filter falls under one of Options.ReservedTopicPrefixes. The engine emits no
// events for activity on reserved topics.
//
// Reserving the prefix "a/" also reserves the topic "a", because the filter "a/#" matches that topic too.
func (n *namespace) reservedTopic(topic string) bool {
	return slices.ContainsFunc(n.topicPrefixes, func(prefix string) bool {
		return strings.HasPrefix(topic, prefix) || topic == strings.TrimSuffix(prefix, "/")
	})
}

// guard implements Client.Guard.
func (n *namespace) guard(queue string) QueueGuard {
	if n.guardQueue == nil {
		return QueueGuard{}
	}
	return n.guardQueue(queue)
}

func (n *namespace) consumesVirtualTopic(queue string) bool {
	binds := func(rule match.VirtualTopic) bool { return rule.Filter(queue) != "" }
	return slices.ContainsFunc(n.virtualTopics, binds) && !n.reservedQueue(queue)
}

// appendVirtualBindings appends the queue's bindings to virtual topics, except for filters that are already present.
func (n *namespace) appendVirtualBindings(bindings []Binding, queue string) []Binding {
	for _, rule := range n.virtualTopics {
		filter := rule.Filter(queue)
		known := slices.ContainsFunc(bindings, func(b Binding) bool { return b.Filter == filter })
		if filter != "" && !known && !n.reservedQueue(queue) {
			bindings = append(slices.Clip(bindings), Binding{Filter: filter, Queue: queue})
		}
	}
	return bindings
}
