package core

import (
	"log/slog"
	"slices"
	"strings"
	"unsafe"

	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/message"
)

// maxEventNameBytes bounds the memory that buffered events hold.
const maxEventNameBytes = 1024

// eventSource detects the conditions that observers ask about, and emits the events on its bus.
type eventSource struct {
	event.Bus
	consumers consumerCounts
	// These flags say which optional work the observers need: tracking connections (presence), checking for full or
	// stalled queues (backlogs), and detecting messages that have no consumer (unconsumed).
	presence, backlogs, unconsumed bool
}

func (s *eventSource) open(observers []event.Observer, log *slog.Logger) {
	s.Start(observers, log)
	s.consumers.totals = make(map[Target]int)
	s.backlogs, s.unconsumed = s.Wants(event.QueueFull) || s.Wants(event.SlowConsumer), s.Wants(event.NoConsumer)
	s.presence = slices.ContainsFunc([]string{
		event.Connected, event.Disconnected, event.ConsumerStarted, event.ConsumerStopped, event.SlowConsumer, event.NoConsumer,
	}, s.Wants)
}

// recordTopic returns the topic of an encoded message, or "". The result shares memory with rec.
func recordTopic(rec []byte) string {
	var s Stored
	if rec == nil || message.Decode(rec, &s) != nil {
		return ""
	}
	return unsafe.String(unsafe.SliceData(s.Topic), len(s.Topic))
}

// eventName copies a client-supplied name for use in an event, truncating it to maxEventNameBytes.
func eventName(name string) string {
	return strings.Clone(strings.ToValidUTF8(name[:min(len(name), maxEventNameBytes)], ""))
}

// recordEvent adds an event that is emitted when the batch commits. The rec argument is the encoded message, or nil for
// an event that concerns the whole queue. The caller holds the sequencer lock.
func (e *Engine) recordEvent(g *commitBatch, kind, queue string, rec []byte) {
	if !e.events.Wants(kind) {
		return
	}
	if e.shard != HomeShard && (kind == event.QueueCreated || kind == event.QueueDeleted) {
		return // every shard has a copy of each queue, but the cluster must report the change only once
	}
	topic := recordTopic(rec)
	if e.reservedTopic(topic) {
		return
	}
	ev := event.Event{Kind: kind, Queue: queue, User: g.user, ID: message.RecordID(rec), At: e.clock.Now()}
	if kind != event.Published && kind != event.Deleted {
		ev.Topic = eventName(topic)
	}
	g.events = append(g.events, ev)
}

// discardEvent returns the kind of event for a message that is dropped without being acknowledged.
func discardEvent(expired bool) string {
	if expired {
		return event.Expired
	}
	return event.Discarded
}

// emitDelivered emits an event.Delivered for each delivery. It does not wait for a commit, because a receive may write
// nothing to storage.
func (c *Client) emitDelivered(queue string, deliveries []Delivery) {
	if e := c.engine; e.events.Wants(event.Delivered) {
		for i := range deliveries {
			if topic := deliveries[i].Topic; e.reservedTopic(unsafe.String(unsafe.SliceData(topic), len(topic))) {
				continue
			}
			e.events.Emit(event.Event{Kind: event.Delivered, Queue: queue, User: c.principal.Name, ID: deliveries[i].ID, At: e.Now()})
		}
	}
}
