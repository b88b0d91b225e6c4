package core

import (
	"log/slog"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/loglimit"
)

// An Observer is notified of events after they are committed. Notification is best effort: events are dropped
// if the observer falls behind, and are not replayed after a crash or failover.
type Observer interface {
	// Observe is called in order, from one goroutine per observer. It never delays clients.
	Observe(Event)
}

// A SelectiveObserver receives only the kinds of events that it asks for. The engine skips the work of detecting
// events that no observer wants.
type SelectiveObserver interface {
	Observer
	// EventKinds returns the kinds of events that the observer wants, such as EventPublished. It is called once, when
	// the engine opens.
	EventKinds() []string
}

// Event describes a committed operation or a change in the broker's condition. Topics and client IDs are truncated to
// 1,024 bytes.
type Event struct {
	Kind  string // one of the Event constants
	Queue string
	User  string    // empty for anonymous clients and for the broker's own actions
	ID    MessageID // zero for events that concern a whole queue
	At    int64     // milliseconds since the Unix epoch

	// Topic is the message's topic or the consumer's topic filter, if any. To avoid an allocation per message, it is
	// not set for EventPublished, EventDelivered and EventDeleted.
	Topic     string
	Peer      *Peer  // set for connection and consumer events
	Consumer  string // unique ID of the consumer that started or stopped
	Consumers int    // number of consumers of the queue or topic filter after that change
}

// Kinds of [Event].
const (
	EventPublished    = "published"     // a message entered the queue, directly or as a copy or dead letter
	EventDelivered    = "delivered"     // a message was leased to a consumer
	EventDeleted      = "deleted"       // a consumer acknowledged a message
	EventDeadLettered = "dead-lettered" // a message was moved to the queue's dead-letter queue
	EventExpired      = "expired"       // a message was discarded because its TTL or retention period ended
	// EventDiscarded means that a full durable queue dropped a message, or that a failed message was dropped because
	// its queue has no dead-letter queue.
	EventDiscarded    = "discarded"
	EventQueueCreated = "queue-created" // a durable queue was created
	EventQueuePurged  = "queue-purged"  // a durable queue was emptied; no per-message events are emitted
	EventQueueDeleted = "queue-deleted" // a durable queue was deleted, along with its messages
)

// Kinds of [Event] that only a [SelectiveObserver] can receive. Unlike the kinds above, they do not always describe a
// committed operation, so the engine may emit them without waiting for a commit.
const (
	EventConnected       = "connected"        // a client of a push protocol logged in
	EventDisconnected    = "disconnected"     // a client's connection ended
	EventConsumerStarted = "consumer-started" // a client subscribed, or resumed a subscription
	EventConsumerStopped = "consumer-stopped" // a subscriber unsubscribed or disconnected
	EventSlowConsumer    = "slow-consumer"    // a subscription is full, or a queue's subscribers have stalled
	EventNoConsumer      = "no-consumer"      // a message was sent to a queue or topic that nobody consumes
	EventQueueFull       = "queue-full"       // a message was offered to a full queue
)

// eventKinds returns the kinds of events that o receives.
func eventKinds(o Observer) []string {
	if s, ok := o.(SelectiveObserver); ok {
		return s.EventKinds()
	}
	return []string{
		EventPublished, EventDelivered, EventDeleted, EventDeadLettered, EventExpired, EventDiscarded,
		EventQueueCreated, EventQueuePurged, EventQueueDeleted,
	}
}

const (
	maxEventNameBytes = 1024        // bounds the memory that buffered events hold
	eventBacklog      = 16 << 10    // events buffered per observer
	eventFlushTimeout = time.Second // how long Close waits for observers to catch up
)

// eventBus delivers events to observers. Without observers it starts no goroutines.
type eventBus struct {
	log            *slog.Logger
	queues         []chan Event // one per observer
	byKind         map[string][]chan Event
	reservedTopics []string // see Options.ReservedTopicPrefixes
	consumers      consumerCounts
	// These flags say which optional work the observers need: tracking connections (presence), checking for full or
	// stalled queues (backlogs), and detecting messages that have no consumer (unconsumed).
	presence, backlogs, unconsumed bool
	// The closing channel tells the observers' goroutines to stop. Each one then sends a value on the exited channel.
	closing, exited   chan struct{}
	abandoned         atomic.Bool // set when close gives up waiting for the observers
	dropped, panics   atomic.Int64
	dropLog, panicLog loglimit.Limiter
}

func (b *eventBus) start(observers []Observer, log *slog.Logger) {
	b.log, b.closing, b.exited = log, make(chan struct{}), make(chan struct{}, len(observers))
	b.byKind, b.consumers.totals = make(map[string][]chan Event), make(map[Target]int)
	for _, o := range observers {
		queue := make(chan Event, eventBacklog)
		b.queues = append(b.queues, queue)
		for _, kind := range eventKinds(o) {
			if !slices.Contains(b.byKind[kind], queue) {
				b.byKind[kind] = append(b.byKind[kind], queue)
			}
		}
		go b.run(o, queue)
	}
	b.backlogs, b.unconsumed = b.wants(EventQueueFull) || b.wants(EventSlowConsumer), b.wants(EventNoConsumer)
	b.presence = slices.ContainsFunc([]string{
		EventConnected, EventDisconnected, EventConsumerStarted, EventConsumerStopped, EventSlowConsumer, EventNoConsumer,
	}, b.wants)
}

func (b *eventBus) wants(kind string) bool { return len(b.queues) > 0 && b.byKind[kind] != nil }

// reserved reports whether a topic or filter falls under one of Options.ReservedTopicPrefixes. The engine emits no
// events for activity on reserved topics.
//
// Reserving the prefix "a/" also reserves the topic "a", because the filter "a/#" matches that topic too.
func (b *eventBus) reserved(topic string) bool {
	return slices.ContainsFunc(b.reservedTopics, func(prefix string) bool {
		return strings.HasPrefix(topic, prefix) || topic == strings.TrimSuffix(prefix, "/")
	})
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

// emit queues events for the observers that want them, without blocking.
func (b *eventBus) emit(events ...Event) {
	for _, event := range events {
		for _, queue := range b.byKind[event.Kind] {
			select {
			case queue <- event:
			default:
				if dropped := b.dropped.Add(1); b.dropLog.Allow() {
					b.log.Warn("observer is too slow, dropping events", "dropped", dropped)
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
		if v := recover(); v != nil {
			b.reportPanic("observer panicked", v)
		}
	}()
	o.Observe(event)
}

// reportPanic counts and logs the recovered panic of an observer or a tracer.
func (b *eventBus) reportPanic(message string, value any) {
	b.panics.Add(1)
	if b.panicLog.Allow() {
		b.log.Error(message, "panic", value, "stack", string(debug.Stack()))
	}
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
	if !e.events.wants(kind) {
		return
	}
	if e.shard != HomeShard && (kind == EventQueueCreated || kind == EventQueueDeleted) {
		return // every shard has a copy of each queue, but the cluster must report the change only once
	}
	topic := recordTopic(rec)
	if e.events.reserved(topic) {
		return
	}
	event := Event{Kind: kind, Queue: queue, User: g.user, ID: message.RecordID(rec), At: e.clock.Now()}
	if kind != EventPublished && kind != EventDeleted {
		event.Topic = eventName(topic)
	}
	g.events = append(g.events, event)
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
	if e := c.engine; e.events.wants(EventDelivered) {
		for i := range deliveries {
			if topic := deliveries[i].Topic; e.events.reserved(unsafe.String(unsafe.SliceData(topic), len(topic))) {
				continue
			}
			e.events.emit(Event{Kind: EventDelivered, Queue: queue, User: c.principal.Name, ID: deliveries[i].ID, At: e.Now()})
		}
	}
}
