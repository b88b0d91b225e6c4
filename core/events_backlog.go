package core

import (
	"sync/atomic"

	"github.com/leasemq/broker/core/event"
)

const (
	backlogReportMS = 1000   // minimum interval between two reports that the same queue is full or stalled
	stalledAfterMS  = 5000   // how long subscribers may leave ready messages untouched before they count as slow
	pollerPresentMS = 60_000 // how long a polling client, as in SQS, counts as a consumer after its last request
)

// backlogWatch holds one queue's state for event.QueueFull, event.SlowConsumer and event.NoConsumer. These conditions are
// checked only when a message arrives, so they need no timer. Times are in Unix milliseconds.
type backlogWatch struct {
	polledAt atomic.Int64 // time of the last polling receive (one without an Owner)
	// unreadSince is the arrival time of the first message published since the last receive. It is 0 if no message has
	// arrived since that receive. A time far in the past suggests that the consumers have stalled.
	unreadSince atomic.Int64
	reportedAt  int64 // when the queue was last reported as full or stalled; guarded by the queue lock
}

// noteReceive records that a consumer is asking q for messages.
func (s *eventSource) noteReceive(q *queue, o *ReceiveOptions) {
	if s.backlogs {
		q.backlog.unreadSince.Store(0)
	}
	if s.unconsumed && o.Owner == nil {
		q.backlog.polledAt.Store(q.engine.Now())
	}
}

// checkBacklog emits events when messages are published to a queue that is full or has stalled consumers. These events
// do not wait for a commit, because the publish may be refused and never commit. The caller holds q.mu.
func (s *eventSource) checkBacklog(q *queue, pending []pendingMessage) {
	if !s.backlogs {
		return
	}
	var n, size int64
	var last []byte
	for i := range pending {
		if d := &pending[i]; d.original == nil && d.sameAs == nil && !q.engine.reservedTopic(recordTopic(d.rec)) {
			n, size, last = n+1, size+d.counted, d.rec
		}
	}
	if n == 0 {
		return
	}
	w, now := &q.backlog, q.engine.Now()
	since := w.unreadSince.Load()
	if since == 0 {
		since = now
		w.unreadSince.Store(now)
	}
	if now-w.reportedAt < backlogReportMS {
		return
	}
	report := func(kind string) {
		w.reportedAt = now
		s.Emit(event.Event{Kind: kind, Queue: q.name, Topic: eventName(recordTopic(last)), At: now})
	}
	full := q.wouldExceedLocked(n, size)
	if full {
		report(event.QueueFull)
	}
	// A queue with selectors never counts as stalled, because its ready messages may simply match no selector.
	stalled := now-since >= stalledAfterMS && q.lanes.Available() && len(q.dispatch.Selectors.Cursors) == 0
	if full && q.engine.reservedQueue(q.name) || stalled && s.subscribed(q) {
		report(event.SlowConsumer)
	}
}

// checkConsumers records event.NoConsumer if a message enters an ordinary queue that nobody consumes. The caller holds
// the sequencer lock.
func (s *eventSource) checkConsumers(batch *commitBatch, q *queue, rec []byte) {
	e := q.engine
	if s.unconsumed && !e.reservedQueue(q.name) && e.Now()-q.backlog.polledAt.Load() > pollerPresentMS && !s.subscribed(q) {
		e.recordEvent(batch, event.NoConsumer, q.name, rec)
	}
}

// subscribed reports whether a client of any shard has a subscription to q.
func (s *eventSource) subscribed(q *queue) bool {
	return q.use.forwarded.Load() > 0 || s.consumers.ofQueue(q.name) > 0
}

// reportUnrouted emits event.NoConsumer for the messages of a topic publish that matches no binding.
func (s *eventSource) reportUnrouted(f *fanout) {
	if !s.unconsumed || f.engine.reservedTopic(f.publish.Topic) {
		return
	}
	for i := range f.msgs {
		if m := &f.msgs[i]; !m.Internal && m.Delay <= 0 {
			s.Emit(event.Event{Kind: event.NoConsumer, Topic: eventName(m.Topic), ID: m.ID, At: f.base[i].at})
		}
	}
}
