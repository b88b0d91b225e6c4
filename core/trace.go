package core

import (
	"fmt"
	"time"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
)

// This file feeds the traces of a queue. Messages enter and leave a queue in a commit, so Engine.recordEvent reports
// that once the commit is durable. Deliveries and returns take effect without a commit, and are reported at once.

// traced reports whether a trace follows q. It costs one atomic load while the node has no trace.
func (q *queue) traced() bool { return q.engine.activity.TracesQueue(q.name) }

// traceKind returns the kind under which traces show ev, or "" if they omit it.
func (ev *queueEvent) traceKind() activity.Kind {
	switch ev.kind {
	case event.Published:
		return activity.Enqueued
	case event.Deleted:
		if ev.reason != "" { // see Settlement.Cause
			return activity.Discarded
		}
		return activity.Acknowledged
	case event.DeadLettered:
		return activity.DeadLettered
	case eventMoved:
		return activity.Moved
	case event.Expired, event.Discarded:
		return activity.Discarded
	case event.QueuePurged, event.QueueDeleted:
		if ev.count > 0 {
			return activity.Discarded
		}
	}
	return ""
}

func (ev *queueEvent) forTrace(kind activity.Kind, now int64) activity.Event {
	e := newTraceEvent(kind, ev.queue, ev.by)
	e.Sequence = uint64(ev.seq)
	e.Reason = ev.reason
	e.Count = ev.count
	e.From = ev.from
	e.To = ev.to
	var s Stored
	if ev.rec != nil && message.Decode(ev.rec, &s) == nil {
		e.MessageID = s.ID.String()
	}
	if kind == activity.Enqueued {
		e.Topic = eventName(string(s.Topic))
		e.Detail = describeTimes(ev.due, s.ExpiresAt, now)
	}
	return e
}

// describeTimes says when a message becomes ready and when it expires. The times are in Unix milliseconds, or 0.
func describeTimes(due, expires, now int64) string {
	until := func(t int64) time.Duration { return time.UnixMilli(max(t, now)).Sub(time.UnixMilli(now)) }
	switch {
	case due > now && expires != 0:
		return fmt.Sprintf("ready in %v, expires in %v", until(due), until(expires))
	case due > now:
		return fmt.Sprintf("ready in %v", until(due))
	case expires != 0:
		return fmt.Sprintf("expires in %v", until(expires))
	}
	return ""
}

// newTraceEvent returns an event of a queue that is attributed to a client, which may be nil.
func newTraceEvent(kind activity.Kind, queue string, by *inspect.Client) activity.Event {
	e := activity.Event{Kind: kind, Queue: queue}
	if by != nil {
		e.Connection = by.Connection
		e.Protocol = by.Protocol
		e.User = by.User
		e.ClientID = by.ClientID
		e.Remote = by.Remote
	}
	return e
}

// traceReceive reports the deliveries of a receive, and the end of those that need no settlement.
func (q *queue) traceReceive(o *ReceiveOptions, deliveries []Delivery) {
	if !q.traced() {
		return
	}
	staysVisible := o.Owner == nil && orDefault(o.Visibility, q.config().VisibilityTimeout) == 0
	report := func(d *Delivery, kind activity.Kind, reason string) {
		if !q.engine.activity.Admit(q.name) {
			return
		}
		e := newTraceEvent(kind, q.name, o.client.receiver())
		e.MessageID = d.ID.String()
		e.Sequence = uint64(d.Seq)
		e.Reason = reason
		if kind == activity.Delivered && d.State.Receives > 1 {
			e.Detail = fmt.Sprint("delivery ", d.State.Receives)
		}
		q.engine.activity.ReportQueue(e)
	}
	for i := range deliveries {
		d := &deliveries[i]
		report(d, activity.Delivered, "")
		switch {
		case d.Deleted():
			report(d, activity.Acknowledged, "")
		case staysVisible:
			report(d, activity.Returned, returnedByTimeout)
		}
	}
}

// Reasons of activity.Returned.
const (
	returnedByTimeout    = "visibility_timeout"
	returnedByDisconnect = "consumer_left"
	returnedByRelease    = "released"
	returnedByRejection  = "rejected"
	returnedUnseen       = "unused_prefetch"
)

// returnReason returns the reason of activity.Returned for a settlement that requeues its message.
func (a SettleAction) returnReason() string {
	switch a {
	case SettleRelease, SettleExtend:
		return returnedByRelease
	case SettleUnseen:
		return returnedUnseen
	}
	return returnedByRejection
}

// traceReturn reports that a message in flight goes back to the queue, where it is ready at the given time, or at once
// if that is 0.
func (q *queue) traceReturn(le *lanes.Lease, by *inspect.Client, reason string, readyAt int64) {
	if !q.engine.activity.Admit(q.name) {
		return
	}
	e := newTraceEvent(activity.Returned, q.name, by)
	e.Sequence = uint64(le.Seq)
	e.Reason = reason
	e.Detail = describeTimes(readyAt, 0, q.engine.Now())
	q.engine.activity.ReportQueue(e)
}

// traceSkipped reports a message that does not enter the queue, although its publish succeeds. A duplicate has the ID
// of its original, as in the response to its sender.
func (q *queue) traceSkipped(d *pendingMessage, by *inspect.Client, reason string) {
	if !q.engine.activity.Admit(q.name) {
		return
	}
	e := newTraceEvent(activity.Discarded, q.name, by)
	e.MessageID = d.published().ID.String()
	if d.isDuplicate() {
		e.Detail = "the original with this ID was kept"
	}
	e.Reason = reason
	q.engine.activity.ReportQueue(e)
}
