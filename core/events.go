package core

import (
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/message"
)

// An Observer is notified of events after they are committed. Notification is best effort: events are dropped
// if the observer falls behind, and are not replayed after a crash or failover.
type Observer interface {
	// Observe is called in order, from one goroutine per observer. It never delays clients.
	Observe(Event)
}

// Event describes one committed operation.
type Event struct {
	Kind  string // one of the Event constants
	Queue string
	User  string    // empty for anonymous clients and for the broker's own actions
	ID    MessageID // zero for events that concern a whole queue
	At    int64     // milliseconds since the Unix epoch
}

// Kinds of [Event].
const (
	EventPublished    = "published"     // a message entered the queue, directly or as a copy or dead letter
	EventDelivered    = "delivered"     // a message was leased to a consumer
	EventDeleted      = "deleted"       // a consumer acknowledged a message
	EventDeadLettered = "dead-lettered" // a message was moved to the queue's dead-letter queue
	EventExpired      = "expired"       // a message was discarded because its TTL or retention period ended
	EventDiscarded    = "discarded"     // a message was dropped by a full durable queue, or failed and had no DLQ
	EventQueueCreated = "queue-created" // a durable queue was created
	EventQueuePurged  = "queue-purged"  // a durable queue was emptied; no per-message events are emitted
	EventQueueDeleted = "queue-deleted" // a durable queue was deleted, along with its messages
)

const (
	eventBacklog      = 16 << 10    // events buffered per observer
	eventFlushTimeout = time.Second // how long Close waits for observers to catch up
)

// eventBus delivers events to observers. Without observers it starts no goroutines.
type eventBus struct {
	log    *slog.Logger
	queues []chan Event // one per observer
	// The closing channel tells the observers' goroutines to stop. Each one then sends a value on the exited channel.
	closing, exited chan struct{}
	abandoned       atomic.Bool // set when close gives up waiting for the observers
	dropped, panics atomic.Int64
}

func (b *eventBus) start(observers []Observer, log *slog.Logger) {
	b.log, b.closing, b.exited = log, make(chan struct{}), make(chan struct{}, len(observers))
	for _, o := range observers {
		queue := make(chan Event, eventBacklog)
		b.queues = append(b.queues, queue)
		go b.run(o, queue)
	}
}

func (b *eventBus) enabled() bool { return len(b.queues) > 0 }

// emit queues events for every observer without blocking.
func (b *eventBus) emit(events ...Event) {
	for _, queue := range b.queues {
		for _, event := range events {
			select {
			case queue <- event:
			default:
				if countAndSample(&b.dropped) {
					b.log.Warn("observer is too slow, dropping events", "dropped", b.dropped.Load())
				}
			}
		}
	}
}

func (b *eventBus) run(o Observer, queue chan Event) {
	defer func() { b.exited <- struct{}{} }()
	for !b.abandoned.Load() {
		select {
		case event := <-queue:
			b.notify(o, event)
		case <-b.closing:
			if len(queue) == 0 {
				return
			}
		}
	}
	b.dropped.Add(int64(len(queue)))
}

func (b *eventBus) notify(o Observer, event Event) {
	defer func() {
		if v := recover(); v != nil && countAndSample(&b.panics) {
			b.log.Error("observer panicked", "panic", v, "stack", string(debug.Stack()))
		}
	}()
	o.Observe(event)
}

// close waits for the observers to process the queued events. It gives up after eventFlushTimeout, so that a stuck
// observer cannot block a handover.
func (b *eventBus) close() {
	close(b.closing)
	timeout := time.After(eventFlushTimeout)
	for range b.queues {
		select {
		case <-b.exited:
		case <-timeout:
			b.abandoned.Store(true)
			b.log.Warn("observer did not finish before shutdown")
			return
		}
	}
}

// recordEvent adds an event that is emitted when the batch commits. The rec argument is the encoded message, or nil for
// an event that concerns the whole queue. The caller holds the sequencer lock.
func (e *Engine) recordEvent(g *commitBatch, kind, queue string, rec []byte) {
	if e.events.enabled() {
		g.events = append(g.events, Event{Kind: kind, Queue: queue, User: g.user, ID: message.RecordID(rec), At: e.clock.Now()})
	}
}

// discardEvent returns the kind of event for a message that is dropped without being acknowledged.
func discardEvent(expired bool) string {
	if expired {
		return EventExpired
	}
	return EventDiscarded
}

// emitDelivered emits an EventDelivered for each delivery. It does not wait for a commit, because a receive may write
// nothing to storage.
func (c *Client) emitDelivered(queue string, deliveries []Delivery) {
	if e := c.engine; e.events.enabled() {
		for i := range deliveries {
			e.events.emit(Event{Kind: EventDelivered, Queue: queue, User: c.principal.Name, ID: deliveries[i].ID, At: e.Now()})
		}
	}
}
