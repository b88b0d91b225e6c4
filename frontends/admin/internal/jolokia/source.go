package jolokia

import (
	"cmp"
	"time"
)

// PageSize is the largest number of names that is passed to or requested from a [Source] at a time.
const PageSize = 500

// Source supplies the counts of all shards for one HTTP request.
type Source interface {
	// Pace waits until n more entries may be processed, where n is at most PageSize. It fails once the request has ended.
	Pace(n int) error
	// Queues returns up to PageSize names of queues that are not internal, in order, and the next value for after. That
	// value is empty on the last page.
	Queues(prefix, after string) (names []string, next string, err error)
	// Counts returns one entry for each name.
	Counts(names []string) ([]Counts, error)
	// Subscriptions returns the topic subscriptions of connected clients, and the stored bindings.
	Subscriptions() ([]Subscription, error)
	// Usage returns one entry for each shard.
	Usage() ([]Usage, error)
}

// Node describes the node that received the request from the client.
type Node struct {
	Version  string
	Uptime   time.Duration
	Standby  bool
	Problems []string // empty if the node is healthy
}

// Counts describes a queue. As in ActiveMQ, a delayed message is not counted until it is due.
type Counts struct {
	Exists, Internal, Paused bool
	Unavailable              string // why the numbers are unknown; empty if they are valid

	Size, InFlight, Enqueued, Dispatched, Expired, Consumers, Bytes int64
}

// Add adds the numbers of another queue or partition.
func (c *Counts) Add(o Counts) {
	c.Unavailable = cmp.Or(c.Unavailable, o.Unavailable)
	c.Size += o.Size
	c.InFlight += o.InFlight
	c.Enqueued += o.Enqueued
	c.Dispatched += o.Dispatched
	c.Expired += o.Expired
	c.Consumers += o.Consumers
	c.Bytes += o.Bytes
}

func (c *Counts) dequeued() int64 { return max(c.Enqueued-c.Size, 0) }

// Subscription connects a topic filter to a queue.
type Subscription struct {
	Filter, Queue string
	Connected     bool // it describes a client rather than a stored binding
	Internal      bool // the queue exists only for its subscriber
	Mixed         bool // the queue's counts can include messages of other topics
}

// Usage describes the resources of a shard's primary. Sizes are in bytes.
type Usage struct {
	Connections         int
	Persistent          bool
	Memory, MemoryLimit int64
	Store, StoreLimit   int64
}
