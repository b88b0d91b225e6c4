// Package lanes decides which message of a queue is delivered next, to whom, and which waiting receive is woken for it.
// Package core owns the queue around these parts: it takes the lock, calls them, and writes the storage edits. It may
// read exported fields, but changes them only through methods.
//
// # Parts
//
//   - A [Lane] is an ordered sequence of messages. There is one per message group or priority, one for delayed
//     messages, and the tail lane for the rest. A [Set] holds a queue's lanes, and its ring serves the ready ones
//     round-robin.
//   - A queue with many groups pages out the idle ones, and finds them again in a stored index (paged.go).
//   - A window is the part of a lane that is cached in memory. The [Pager] reads the rest from storage in pages, and
//     the [Cache] limits and evicts the windows of all queues (cache.go). A memory queue has a [MemoryBuffer] instead
//     of storage.
//   - A [Lease] tracks a received message until its deletion is durable. A timed lease ends with its visibility
//     timeout, and a session lease with its session. The message is then returned, meaning ready for redelivery. A
//     spilled lease exists only as a delivery record in storage.
//   - The [Dispatcher] chooses the next message (choose.go) and wakes a [Waiter] (waiter.go). It serves the lanes
//     round-robin or in send order (order.go), keeps each sticky group with one consumer (sticky.go), gives subscribers
//     their precedence (ranking.go), and remembers the matches of each selector (selector.go).
//
// # Concurrency
//
// Nothing here has a lock of its own: callers hold the queue's lock. The Pager releases that lock while it reads,
// and a report (explain.go) between batches of leases. A [Budget] is shared by all queues, and is safe for concurrent use.
//
// # Invariants
//
//   - Storage exposes writes before fsync, so reads and deliveries stop at Set.DurableTail.
//   - A lane's stored cursor never passes a leased message that has no delivery record.
//   - A receive never scans storage: ready messages are indexed, and a selector evaluates each message once. Only in a
//     lane that mixes groups or priorities does a receive search the cache, up to the lookahead.
package lanes

import "errors"

// MaxInFlight limits the messages of one queue that are leased with a visibility timeout.
const MaxInFlight = 120_000

// DefaultMemoryMessages is the default limit on the messages in a memory queue.
const DefaultMemoryMessages = 100_000

// Errors that package core returns to clients, and documents.
var (
	ErrReceiptExpired = errors.New("receipt has expired")
	ErrNotInFlight    = errors.New("message is not in flight")
	ErrOverLimit      = errors.New("too many messages in flight")
)
