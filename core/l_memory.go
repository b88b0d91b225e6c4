package core

import (
	"maps"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

const (
	// maxSessionBytes limits the total size of one session's memory queues. A queue with a large MaxBytes raises this
	// limit; see memoryBuffer.hold.
	maxSessionBytes       = 48 << 20
	guaranteedMemoryBytes = 64 << 10 // a queue may use this much even if the node is short of memory
)

// memoryBuffer enforces the limits of a memory queue. It also keeps the queue's leased messages for possible
// redelivery, because a memory queue cannot read them back from storage.
//
// Messages that have never been received are kept in lane.win instead.
type memoryBuffer struct {
	pool       *budget.Pool
	account    *budget.Account // of the session that owns the queue
	queued     *atomic.Int64   // total size of the messages in that session's memory queues
	onOverflow func()          // called once when settings.OverflowClose closes the queue
	closed     bool            // the queue overflowed and accepts no more messages
	leased     map[Seq][]byte  // records of messages that have a lease
	prefetch   int             // see Attachment.SetPrefetch
	takenAt    int64           // when the subscriber last took a message, in Unix milliseconds
}

// newMemoryBuffer returns the buffer of a new memory queue. The arguments are described with the fields of memoryBuffer.
func newMemoryBuffer(pool *budget.Pool, account *budget.Account, queued *atomic.Int64, onOverflow func()) *memoryBuffer {
	return &memoryBuffer{pool: pool, account: account, queued: queued, onOverflow: onOverflow, prefetch: DefaultMemoryMessages}
}

// readyGraceMS is how long a subscriber counts as ready after it took a message. The grace period is needed because
// even a fast subscriber pauses while its write buffer is flushed.
const readyGraceMS = 250

// uncounted returns how many messages the queue may hold in addition to MaxMessages. This allowance keeps a fast
// subscriber from losing messages in a burst. It is 0 unless the queue uses settings.OverflowDropOldest and its MaxMessages
// comes from a policy.
//
// The allowance is normally the subscriber's prefetch limit. The exception is a subscriber with a very large or
// unlimited prefetch, which could otherwise build up a large backlog. While that subscriber is not ready to receive,
// its allowance is only the number of leased messages.
func (m *memoryBuffer) uncounted(cfg *settings.QueueConfig, dp *dispatcher) int {
	switch {
	case cfg.Overflow != settings.OverflowDropOldest || cfg.InheritedFrom("max_messages") == "":
		return 0
	case m.prefetch < DefaultMemoryMessages || dp.attended() || dp.clock.Now() < m.takenAt+readyGraceMS:
		return max(len(m.leased), m.prefetch)
	}
	return len(m.leased)
}

// full reports whether n more messages of the given total size would exceed the queue's MaxMessages or MaxBytes. A
// queue that was closed by an overflow is always full.
func (m *memoryBuffer) full(cfg *settings.QueueConfig, st *record.QueueState, n int, size int64) bool {
	return m.closed || cfg.Exceeded(st.Messages+int64(n), st.Bytes+size)
}

// mustShrink reports whether the queue has to drop its oldest message because the node is short of memory.
func (m *memoryBuffer) mustShrink(cfg *settings.QueueConfig, tail *lane) bool {
	return tail.win.len() > 1 && tail.win.bytes > guaranteedMemoryBytes && cfg.Overflow == settings.OverflowDropOldest &&
		m.account.OverShare()
}

// hold counts a new message toward the memory of the session that owns the queue.
//
// The session is evicted if the total size of its memory queues exceeds maxSessionBytes or three times this queue's
// MaxBytes, whichever is larger. Refusing the message instead would punish the publisher for a slow subscriber.
func (m *memoryBuffer) hold(cfg *settings.QueueConfig, rec []byte) {
	m.account.Hold(rec, queuedBytes)
	if total := m.queued.Add(message.CountedBytes(rec)); total > max(maxSessionBytes, 3*cfg.MaxBytes) {
		m.account.Evict()
	}
}

// release undoes hold. It ignores a nil record.
func (m *memoryBuffer) release(rec []byte) {
	if rec != nil {
		m.account.Release(rec, queuedBytes)
		m.queued.Add(-message.CountedBytes(rec))
	}
}

// rejects reports whether the queue must reject n more messages because it is full. If the overflow policy is
// settings.OverflowClose, a rejection also closes the queue.
func (m *memoryBuffer) rejects(cfg *settings.QueueConfig, st *record.QueueState, n int, size int64) bool {
	if cfg.Overflow == settings.OverflowDropOldest || !m.full(cfg, st, n, size) {
		return false
	}
	if cfg.Overflow == settings.OverflowClose && !m.closed {
		m.closed = true
		m.onOverflow()
	}
	return true
}

// makeRoom reports whether another message of the given size fits in the queue. If the overflow policy is
// settings.OverflowDropOldest, makeRoom first drops the oldest ready messages as needed.
func (m *memoryBuffer) makeRoom(cfg *settings.QueueConfig, st *record.QueueState, dp *dispatcher, size int64) bool {
	tail := dp.lanes.tail
	if cfg.Exceeded(1, size) {
		return false // the message would not even fit in an empty queue
	}
	if m.mustShrink(cfg, tail) {
		_ = m.pool.Refuse() // called only to count the drop in the pool's metrics
		m.dropOldest(st, tail)
	}
	for m.full(cfg, st, 1, size) && m.full(cfg, st, 1-m.uncounted(cfg, dp), size) {
		if cfg.Overflow != settings.OverflowDropOldest || tail.win.len() == 0 {
			return false
		}
		m.dropOldest(st, tail)
	}
	return true
}

func (m *memoryBuffer) dropOldest(st *record.QueueState, tail *lane) {
	e := tail.win.pop()
	tail.pos = e.seq + 1
	if e.rec != nil {
		st.Messages--
		st.Bytes -= message.CountedBytes(e.rec)
	}
	m.release(e.rec)
}

// addLeased keeps a leased message for possible redelivery. Leasing removes the message from the lane's cache, and a
// memory queue has no stored copy.
func (m *memoryBuffer) addLeased(e *entry) {
	if m.leased == nil {
		m.leased = make(map[Seq][]byte)
	}
	m.leased[e.seq] = e.rec
}

func (m *memoryBuffer) dropLeased(s Seq) {
	m.release(m.leased[s])
	delete(m.leased, s)
}

// clear releases all messages of the queue, whose only lane is tail.
func (m *memoryBuffer) clear(tail *lane) {
	for s := range m.leased {
		m.dropLeased(s)
	}
	for tail.win.len() > 0 {
		m.release(tail.win.pop().rec)
	}
}

// peek visits the messages of a memory queue, in two passes:
//   - the leased messages with seq >= from
//   - the messages in w, which have never been received, with from <= seq <= last
func (m *memoryBuffer) peek(w *window, from, last Seq, visit func(s Seq, rec []byte) bool) {
	for _, s := range slices.Sorted(maps.Keys(m.leased)) {
		if s >= from && !visit(s, m.leased[s]) {
			return
		}
	}
	for _, e := range w.buf[w.head:] {
		if e.seq >= from && e.rec != nil && (e.seq > last || !visit(e.seq, e.rec)) {
			return
		}
	}
}
