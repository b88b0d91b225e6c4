// Package event defines the events that the core reports to plugins, and the bus that delivers them.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package event

import "github.com/leasemq/broker/core/message"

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
	// EventKinds returns the kinds of events that the observer wants, such as Published. It is called once, when
	// the engine opens.
	EventKinds() []string
}

// Event describes a committed operation or a change in the broker's condition. Topics and client IDs are truncated to
// 1,024 bytes.
type Event struct {
	Kind  string // one of this package's constants, such as Published
	Queue string
	User  string     // empty for anonymous clients and for the broker's own actions
	ID    message.ID // zero for events that concern a whole queue
	At    int64      // milliseconds since the Unix epoch

	// Topic is the message's topic or the consumer's topic filter, if any. To avoid an allocation per message, it is
	// not set for Published, Delivered and Deleted.
	Topic     string
	Peer      *Peer     // set for connection and consumer events
	Consumer  *Consumer // the consumer that started or stopped
	Consumers int       // number of consumers of the queue or topic filter after that change
	// Headers is set for DeadLettered, Expired and NoConsumer. It is a result of [message.RecordHeaders].
	Headers []byte
}

// Consumer describes a subscription of a connected client. Observers must not modify it.
type Consumer struct {
	Queue, Topic string // the queue or the topic filter; exactly one is set
	ID           string // has the form CONNECTION:SESSION:NUMBER, where CONNECTION is Peer.ID

	// The options that the client asked for, as far as its protocol has them.
	Selector, Durable                string
	Prefetch, PendingLimit, Priority int
	Exclusive, NoLocal, Browser      bool
}

// Peer identifies the connection that an [Event] concerns. Observers must not modify it.
type Peer struct {
	ID                         string // chosen by an OpenWire client; otherwise unique across restarts and nodes
	Protocol, ClientID, Remote string
}

// Kinds of [Event].
const (
	Published    = "published"     // a message entered the queue, directly or as a copy or dead letter
	Delivered    = "delivered"     // a message was leased to a consumer
	Deleted      = "deleted"       // a consumer acknowledged a message
	DeadLettered = "dead-lettered" // a message was moved to the queue's dead-letter queue
	Expired      = "expired"       // a message was discarded because its TTL or retention period ended
	// Discarded means that a full durable queue dropped a message, that a failed message was dropped because its queue
	// has no dead-letter queue, or that an operator deleted a message.
	Discarded    = "discarded"
	QueueCreated = "queue-created" // a durable queue was created
	QueuePurged  = "queue-purged"  // a durable queue was emptied; no per-message events are emitted
	QueueDeleted = "queue-deleted" // a durable queue was deleted, along with its messages
)

// Kinds of [Event] that only a [SelectiveObserver] can receive. Unlike the kinds above, they do not always describe a
// committed operation, so the engine may emit them without waiting for a commit.
const (
	Connected       = "connected"        // a client of a push protocol logged in
	Disconnected    = "disconnected"     // a client's connection ended
	ConsumerStarted = "consumer-started" // a client subscribed, or resumed a subscription
	ConsumerStopped = "consumer-stopped" // a subscriber unsubscribed or disconnected
	SlowConsumer    = "slow-consumer"    // a subscription is full, or a queue's subscribers have stalled
	NoConsumer      = "no-consumer"      // a message was sent to a queue or topic that nobody consumes
	QueueFull       = "queue-full"       // a message was offered to a full queue, or the store had no space for it
)
