package core

import (
	"slices"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/inspect"
)

// reportFault shows a fault that has fired in the log and in the traces of its queue. The ID is zero if it is unknown.
//
// The log has no rate limit, because the missing line could be the one that explains a failed test.
func (c *Controls) reportFault(kind fault.Kind, at Target, id MessageID, by *inspect.Client) {
	event := newTraceEvent(activity.Fault, at.Queue, by)
	event.Reason = string(kind)
	event.Topic = at.Topic
	fields := []any{"kind", event.Reason}
	if at.Queue != "" {
		fields = append(fields, "queue", at.Queue)
	}
	if at.Topic != "" {
		fields = append(fields, "topic", at.Topic)
	}
	if id != (MessageID{}) {
		event.MessageID = id.String()
		fields = append(fields, "message_id", event.MessageID)
	}
	c.engine.life.Log.Info("fault injected", fields...)
	for _, event.Queue = range c.tracedQueues(at) {
		if c.engine.activity.Admit(event.Queue) {
			c.engine.activity.ReportQueue(event)
		}
	}
}

// tracedQueues returns the queues whose traces may show a fault. For a send to a topic, they are its subscribers.
func (c *Controls) tracedQueues(at Target) (names []string) {
	if at.Queue != "" || !c.engine.activity.Active() {
		return []string{at.Queue}
	}
	for _, b := range c.engine.matchingBindings(nil, &TopicPublish{Topic: at.Topic}, nil) {
		names = append(names, b.Queue)
	}
	slices.Sort(names)
	return slices.Compact(names)
}
