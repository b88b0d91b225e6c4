package lanes

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

const (
	// maxSessionBytes limits the total size of one session's memory queues. A queue with a large MaxBytes raises this
	// limit; see MemoryBuffer.Hold.
	maxSessionBytes       = 192 << 20
	guaranteedMemoryBytes = 64 << 10 // a queue may use this much even if the node is short of memory

	// A queue that drops its oldest messages exceeds these amounts only while the node has memory to spare.
	baseMemoryMessages = 10_000
	baseMemoryBytes    = 16 << 20
)

// MemoryBuffer enforces the limits of a memory queue. It also keeps the queue's leased messages for possible
// redelivery, because a memory queue cannot read them back from storage.
//
// Messages that have never been received are kept in Lane.Window instead.
type MemoryBuffer struct {
	pool       *budget.Pool
	account    *budget.Account       // of the session that owns the queue
	queued     *atomic.Int64         // total size of the messages in that session's memory queues
	onOverflow func()                // called once when settings.OverflowClose closes the queue
	closed     bool                  // the queue overflowed and accepts no more messages
	Leased     map[change.Seq][]byte // records of messages that have a lease
	prefetch   int                   // see core.Attachment.SetPrefetch; 0 until it is set
	TakenAt    int64                 // when the subscriber last took a message, in Unix milliseconds
}

// NewMemoryBuffer returns the buffer of a new memory queue. The arguments are described with the fields of
// MemoryBuffer.
func NewMemoryBuffer(
	pool *budget.Pool, account *budget.Account, queued *atomic.Int64, onOverflow func(),
) *MemoryBuffer {
	return &MemoryBuffer{pool: pool, account: account, queued: queued, onOverflow: onOverflow}
}

// ReadyGraceMS is how long a subscriber counts as ready after it took a message. The grace period is needed because
// even a fast subscriber pauses while its write buffer is flushed.
const ReadyGraceMS = 250

// SetPrefetch records the subscriber's prefetch limit, from 1 to MaxInFlight.
func (m *MemoryBuffer) SetPrefetch(messages int) { m.prefetch = messages }

// UnlimitedPrefetch reports whether the subscriber has no prefetch limit below MaxInFlight.
func (m *MemoryBuffer) UnlimitedPrefetch() bool { return m.prefetch == 0 || m.prefetch == MaxInFlight }

// NoteTaken records that the subscriber has taken a message.
func (m *MemoryBuffer) NoteTaken(now int64) { m.TakenAt = now }

// Uncounted returns how many messages the queue may hold in addition to MaxMessages. This allowance keeps a fast
// subscriber from losing messages in a burst. The messages still count toward MaxBytes and the session's memory.
//
// There is no allowance unless settings.QueueConfig.LimitExcludesPrefetch is true, and either the subscriber has a
// prefetch limit or MaxMessages comes from a policy.
//
// The allowance is normally the subscriber's prefetch limit. The exception is a subscriber with an unlimited prefetch,
// which could otherwise build up a large backlog. While that subscriber is not ready to receive, its allowance is only
// the number of leased messages.
func (m *MemoryBuffer) Uncounted(cfg *settings.QueueConfig, dp *Dispatcher) int {
	switch {
	case !cfg.LimitExcludesPrefetch(), m.prefetch == 0 && cfg.InheritedFrom("max_messages") == "":
		return 0
	case !m.UnlimitedPrefetch() || dp.attended() || dp.clock.Now() < m.TakenAt+ReadyGraceMS:
		return max(len(m.Leased), cmp.Or(m.prefetch, MaxInFlight))
	}
	return len(m.Leased)
}

// full reports whether n more messages of the given total size would exceed the queue's MaxMessages or MaxBytes. A
// queue that was closed by an overflow is always full.
func (m *MemoryBuffer) full(cfg *settings.QueueConfig, st *record.QueueState, n int, size int64) bool {
	return m.closed || cfg.Exceeded(st.Messages+int64(n), st.Bytes+size)
}

// mustShrink reports whether the queue has to drop its oldest message because the node is short of memory.
func (m *MemoryBuffer) mustShrink(cfg *settings.QueueConfig, tail *Lane) bool {
	return tail.Window.Len() > 1 && tail.Window.Bytes > guaranteedMemoryBytes &&
		cfg.Overflow == settings.OverflowDropOldest &&
		m.account.OverShare()
}

// Hold counts a new message toward the memory of the session that owns the queue.
//
// The session is evicted if the total size of its memory queues exceeds maxSessionBytes or three times this queue's
// MaxBytes, whichever is larger. Refusing the message instead would punish the publisher for a slow subscriber.
func (m *MemoryBuffer) Hold(cfg *settings.QueueConfig, rec []byte) {
	m.account.Hold(rec, queuedBytes)
	if total := m.queued.Add(message.CountedBytes(rec)); total > maxSessionBytes && total/3 > cfg.MaxBytes {
		m.account.Evict()
	}
}

// release undoes Hold. It ignores a nil record.
func (m *MemoryBuffer) release(rec []byte) {
	if rec != nil {
		m.account.Release(rec, queuedBytes)
		m.queued.Add(-message.CountedBytes(rec))
	}
}

// Rejects reports whether the queue must reject n more messages because it is full. If the overflow policy is
// settings.OverflowClose, a rejection also closes the queue, unless there is no subscriber to notify.
func (m *MemoryBuffer) Rejects(cfg *settings.QueueConfig, st *record.QueueState, n int, size int64) bool {
	if cfg.Overflow == settings.OverflowDropOldest || !m.full(cfg, st, n, size) {
		return false
	}
	if cfg.Overflow == settings.OverflowClose && !m.closed && m.onOverflow != nil {
		m.closed = true
		m.onOverflow()
	}
	return true
}

// MakeRoom reports whether another message of the given size fits in the queue. If the overflow policy is
// settings.OverflowDropOldest, MakeRoom first drops the oldest ready messages as needed.
func (m *MemoryBuffer) MakeRoom(cfg *settings.QueueConfig, st *record.QueueState, dp *Dispatcher, size int64) bool {
	tail := dp.lanes.Tail
	if cfg.Exceeded(1, size) {
		return false // the message would not even fit in an empty queue
	}
	m.DropSurplus(cfg, st, dp, size)
	if m.mustShrink(cfg, tail) {
		_ = m.pool.Refuse() // called only to count the drop in the pool's metrics
		m.dropOldest(st, tail)
	}
	for m.full(cfg, st, 1, size) && m.full(cfg, st, 1-m.Uncounted(cfg, dp), size) {
		if cfg.Overflow != settings.OverflowDropOldest || tail.Window.Len() == 0 {
			return false
		}
		m.dropOldest(st, tail)
	}
	return true
}

// DropSurplus shrinks a large backlog while the node is close to a memory shortage, which would delay publishers and
// disconnect subscribers. It leaves room for incoming bytes.
func (m *MemoryBuffer) DropSurplus(cfg *settings.QueueConfig, st *record.QueueState, dp *Dispatcher, incoming int64) {
	for tail := dp.lanes.Tail; cfg.Overflow == settings.OverflowDropOldest && tail.Window.Len() > 0; {
		large := st.Bytes+incoming > baseMemoryBytes
		if !large && st.Messages > baseMemoryMessages {
			large = st.Messages > baseMemoryMessages+int64(m.Uncounted(cfg, dp))
		}
		if !large || !m.account.NearShare() {
			return
		}
		m.account.CountRefusal()
		m.dropOldest(st, tail)
	}
}

func (m *MemoryBuffer) dropOldest(st *record.QueueState, tail *Lane) {
	e := tail.Window.pop()
	tail.Pos = e.Seq + 1
	if e.Record != nil {
		m.Remove(st, e.Record)
	}
}

// Remove stops counting a message that has left its lane without a lease.
func (m *MemoryBuffer) Remove(st *record.QueueState, rec []byte) {
	st.Messages--
	st.Bytes -= message.CountedBytes(rec)
	m.release(rec)
}

// AddLeased keeps a leased message for possible redelivery. Leasing removes the message from the lane's cache, and a
// memory queue has no stored copy.
func (m *MemoryBuffer) AddLeased(e *entry) {
	if m.Leased == nil {
		m.Leased = make(map[change.Seq][]byte)
	}
	m.Leased[e.Seq] = e.Record
	m.account.CountCopies(len(e.Record))
}

// DropLeased releases a leased message that has been deleted.
func (m *MemoryBuffer) DropLeased(s change.Seq) {
	rec := m.Leased[s]
	m.account.CountCopies(-len(rec))
	m.release(rec)
	delete(m.Leased, s)
}

// Clear releases all messages of the queue, whose only lane is tail.
func (m *MemoryBuffer) Clear(tail *Lane) {
	for s := range m.Leased {
		m.DropLeased(s)
	}
	for tail.Window.Len() > 0 {
		m.release(tail.Window.pop().Record)
	}
}

// PeekStart returns the position from which Peek visits the newest n messages in w that have seq <= last. It returns 0
// if there are fewer.
func (m *MemoryBuffer) PeekStart(w *window, last change.Seq, n int) change.Seq {
	waiting := w.Buf[w.Head:]
	end, _ := slices.BinarySearchFunc(waiting, last+1, func(e entry, s change.Seq) int { return cmp.Compare(e.Seq, s) })
	for _, e := range slices.Backward(waiting[:end]) {
		if e.Record != nil {
			n--
		}
		if n == 0 {
			return e.Seq
		}
	}
	return 0
}

// Peek visits the messages of a memory queue that have seq >= from, in order. These are the leased messages, and the
// messages in w with seq <= last, which have never been received.
func (m *MemoryBuffer) Peek(w *window, from, last change.Seq, visit func(s change.Seq, rec []byte) bool) {
	var leased []change.Seq
	for s := range m.Leased {
		if s >= from {
			leased = append(leased, s)
		}
	}
	slices.Sort(leased)
	visitLeased := func(before change.Seq) bool {
		for ; len(leased) > 0 && leased[0] < before; leased = leased[1:] {
			if !visit(leased[0], m.Leased[leased[0]]) {
				return false
			}
		}
		return true
	}
	waiting := w.Buf[w.Head:]
	start, _ := slices.BinarySearchFunc(waiting, from, func(e entry, s change.Seq) int { return cmp.Compare(e.Seq, s) })
	for _, e := range waiting[start:] {
		if e.Seq > last {
			break
		}
		if e.Record != nil && (!visitLeased(e.Seq) || !visit(e.Seq, e.Record)) {
			return
		}
	}
	visitLeased(change.MaxSeq)
}

// OldestAt returns the enqueue time of the oldest message, or 0 if the queue, whose only lane is tail, is empty.
func (m *MemoryBuffer) OldestAt(tail *Lane) (at int64) {
	tail.trim()
	if tail.Window.Len() > 0 {
		at = message.EnqueuedAt(tail.Window.front().Record)
	}
	for _, rec := range m.Leased {
		at = clock.Earliest(at, message.EnqueuedAt(rec))
	}
	return at
}
