package core

import (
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
	if c.engine.activity.Admit(at.Queue) {
		c.engine.activity.ReportQueue(event)
	}
}
