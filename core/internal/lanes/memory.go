package lanes

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// DefaultMemoryBytes is the default limit on the size of a memory queue, unless the node allows very large messages.
const DefaultMemoryBytes = 64 << 20

// maxSessionBytes limits the total size of one session's memory queues. A queue with a large MaxBytes raises this
// limit; see MemoryBuffer.Hold.
const maxSessionBytes = 192 << 20

// MemoryBuffer enforces the limits of a memory queue. It also keeps the queue's leased messages for possible
// redelivery, because a memory queue cannot read them back from storage.
//
// Messages that have never been received are kept in Lane.Window instead.
type MemoryBuffer struct {
	account    *budget.Account       // of the session that owns the queue
	queued     *atomic.Int64         // total size of the messages in that session's memory queues
	onOverflow func()                // called once when settings.OverflowClose closes the queue
	Leased     map[change.Seq][]byte // records of messages that have a lease; nil for those that Shrink has dropped
	prefetch   int                   // see core.Attachment.SetPrefetch; 0 until it is set
	TakenAt    int64                 // when the subscriber last took a message, in Unix milliseconds
	ShrunkAt   int64                 // when a message was last dropped for lack of memory, likewise
	// patientUntil is how long publishers may wait for the subscriber, in Unix microseconds; see NoteTaken.
	patientUntil int64

	unacknowledging int32 // subscribers with core.AttachOptions.Unacknowledged
	closeSuspended  bool  // because of them, settings.OverflowDropOldest has replaced settings.OverflowClose
	closed          bool  // the queue overflowed and accepts no more messages

	bytes       atomic.Int64   // memory of the messages
	newestBytes atomic.Int64   // memory of the newest message
	replays     map[*byte]bool // the records that count as budget.Replay
}

// NewMemoryBuffer returns the buffer of a new memory queue. The arguments are described with the fields of
// MemoryBuffer.
func NewMemoryBuffer(account *budget.Account, queued *atomic.Int64, onOverflow func()) *MemoryBuffer {
	return &MemoryBuffer{account: account, queued: queued, onOverflow: onOverflow}
}

// ReadyGraceMS is how long a subscriber counts as ready after it took a message. The grace period is needed because
// even a fast subscriber pauses while its write buffer is flushed.
const ReadyGraceMS = 250

// SetPrefetch records the subscriber's prefetch limit, from 1 to MaxInFlight.
func (m *MemoryBuffer) SetPrefetch(messages int) { m.prefetch = messages }

// UnlimitedPrefetch reports whether the subscriber has no prefetch limit below MaxInFlight.
func (m *MemoryBuffer) UnlimitedPrefetch() bool { return m.prefetch == 0 || m.prefetch == MaxInFlight }

// AddUnacknowledging changes the number of subscribers that acknowledge nothing. Call ChooseOverflow afterward.
func (m *MemoryBuffer) AddUnacknowledging(n int32) { m.unacknowledging += n }

// ChooseOverflow reports whether the caller must replace the overflow policy in the queue's own settings, and with which.
// A default of settings.OverflowClose is suspended while none of the queue's subscribers acknowledges.
func (m *MemoryBuffer) ChooseOverflow(own *settings.QueueConfig, subscribers int32) (_ settings.Overflow, changed bool) {
	closesByDefault := own.Overflow == settings.OverflowClose && !slices.Contains(own.Explicit, "overflow")
	acceptsLoss := m.unacknowledging > 0 && m.unacknowledging == subscribers
	switch {
	case acceptsLoss && closesByDefault:
		m.closeSuspended = true
		return settings.OverflowDropOldest, true
	case !acceptsLoss && m.closeSuspended:
		m.closeSuspended = false
		return settings.OverflowClose, true
	}
	return own.Overflow, false
}

// A subscriber earns the time for which publishers wait for it by taking messages. One that takes 20,000 messages or
// about 32 MiB per second can keep them at its own pace. A slower one delays them in proportion, and a stalled one never.
const (
	MaxPatience        = time.Second // covers a pause of a fast subscriber
	patiencePerMessage = 50 * time.Microsecond
	patiencePerByte    = 30 * time.Nanosecond
)

// NoteTaken records that the subscriber has taken a message of the given size.
func (m *MemoryBuffer) NoteTaken(now int64, size int) {
	m.TakenAt = now
	earned := patiencePerMessage + time.Duration(size)*patiencePerByte
	nowMicros := now * 1000
	m.patientUntil = min(max(m.patientUntil, nowMicros)+earned.Microseconds(), nowMicros+MaxPatience.Microseconds())
}

// CatchingUp reports whether the queue closes on overflow, has a large backlog, and may make publishers wait. A backlog
// is large from a quarter of the limits, which leaves room for a whole transaction.
func (m *MemoryBuffer) CatchingUp(cfg *settings.QueueConfig, dp *Dispatcher) bool {
	if !m.ClosesOnOverflow(cfg) || m.closed {
		return false
	}
	waiting := &dp.lanes.Tail.Window
	large := cfg.Exceeded(4*int64(waiting.Len()), 4*int64(waiting.Bytes)) || m.ShortOfMemory(cfg)
	return large && waiting.Len() > 1 && m.patientUntil/1000 > dp.clock.Now()
}

// BurstAllowance returns what a queue with settings.OverflowClose may hold in addition to its limits. There is no
// allowance if someone has chosen that policy. Otherwise:
//   - A default limit doubles while the subscriber is taking messages, because a transaction can exceed it at once.
//   - A policy's max_messages excludes the messages that the subscriber may prefetch beyond the one that it processes.
func (m *MemoryBuffer) BurstAllowance(cfg *settings.QueueConfig, dp *Dispatcher) (messages int, bytes int64) {
	chosen := func(setting string) bool {
		return slices.Contains(cfg.Explicit, setting) || cfg.InheritedFrom(setting) != ""
	}
	if cfg.Overflow != settings.OverflowClose || chosen("overflow") {
		return 0, 0
	}
	if cfg.InheritedFrom("max_messages") != "" {
		messages = max(m.prefetch-1, 0)
	}
	if !dp.attended() && dp.clock.Now() >= m.TakenAt+MaxPatience.Milliseconds() {
		return messages, 0
	}
	if cfg.MaxMessages == DefaultMemoryMessages && !chosen("max_messages") {
		messages = DefaultMemoryMessages
	}
	if cfg.MaxBytes >= DefaultMemoryBytes && !chosen("max_size") {
		bytes = DefaultMemoryBytes
	}
	return messages, bytes
}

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

// BacklogBytes implements budget.Backlog.Size. It needs no lock.
func (m *MemoryBuffer) BacklogBytes() int64 { return max(0, m.bytes.Load()-m.newestBytes.Load()) }

// waitingBytes returns the memory of the messages that have never been received.
func waitingBytes(tail *Lane) int64 {
	return int64(tail.Window.Bytes) + queuedBytes*int64(tail.Window.Len())
}

// Hold counts a new message toward the memory of the session that owns the queue. A replay is the session's own copy
// of a retained message.
//
// The session is evicted if the total size of its memory queues exceeds maxSessionBytes or three times this queue's
// MaxBytes, whichever is larger. Refusing the message instead would punish the publisher for a slow subscriber.
func (m *MemoryBuffer) Hold(cfg *settings.QueueConfig, rec []byte, replay bool) {
	kind := budget.Queued
	if replay {
		kind = budget.Replay
		if m.replays == nil {
			m.replays = make(map[*byte]bool)
		}
		m.replays[&rec[0]] = true
	}
	m.newestBytes.Store(int64(len(rec) + queuedBytes))
	m.bytes.Add(int64(len(rec) + queuedBytes))
	m.account.Hold(kind, rec, queuedBytes)
	if total := m.queued.Add(message.CountedBytes(rec)); total > maxSessionBytes && total/3 > cfg.MaxBytes {
		m.account.Evict()
	}
}

// release undoes Hold. It ignores a nil record.
func (m *MemoryBuffer) release(rec []byte) {
	if rec == nil {
		return
	}
	kind := budget.Queued
	if m.replays != nil && m.replays[&rec[0]] {
		kind = budget.Replay
		delete(m.replays, &rec[0])
		if len(m.replays) == 0 {
			m.replays = nil // a map never shrinks
		}
	}
	m.account.Release(kind, rec, queuedBytes)
	m.bytes.Add(-int64(len(rec) + queuedBytes))
	m.queued.Add(-message.CountedBytes(rec))
}

// Rejects reports whether the queue must reject n more messages because it is full, or because its backlog must not grow.
// If the overflow policy is settings.OverflowClose, a rejection also closes the queue, unless there is no subscriber to
// notify.
func (m *MemoryBuffer) Rejects(cfg *settings.QueueConfig, st *record.QueueState, n int, size int64) bool {
	switch {
	case cfg.Overflow == settings.OverflowDropOldest:
		return false
	case !m.ClosesOnOverflow(cfg):
		return m.Refuses(cfg, st, n, size)
	case m.full(cfg, st, n, size):
		m.Close()
		return true
	}
	return false
}

// Refuses is like Rejects for a queue that neither drops messages nor closes.
func (m *MemoryBuffer) Refuses(cfg *settings.QueueConfig, st *record.QueueState, n int, size int64) bool {
	if m.ShortOfMemory(cfg) {
		m.account.CountRefusal()
		return true
	}
	return m.full(cfg, st, n, size)
}

// Closed reports whether an overflow has closed the queue.
func (m *MemoryBuffer) Closed() bool { return m.closed }

// ShortOfMemory reports whether the queue's backlog has reached the size that the node's memory allows for now.
func (m *MemoryBuffer) ShortOfMemory(cfg *settings.QueueConfig) bool {
	canShrink := cfg.Overflow == settings.OverflowDropOldest || m.ClosesOnOverflow(cfg)
	return m.BacklogBytes() > m.account.BacklogLimit(canShrink)
}

// ClosesOnOverflow reports whether the queue has settings.OverflowClose and a subscriber to notify.
func (m *MemoryBuffer) ClosesOnOverflow(cfg *settings.QueueConfig) bool {
	return cfg.Overflow == settings.OverflowClose && m.onOverflow != nil
}

// Close refuses all further messages, and notifies the subscriber. ClosesOnOverflow must be true.
func (m *MemoryBuffer) Close() {
	if !m.closed {
		m.closed = true
		m.onOverflow()
	}
}

// MakeRoom reports whether another message of the given size fits in the queue. If the overflow policy is
// settings.OverflowDropOldest, MakeRoom first drops the oldest ready messages as needed.
func (m *MemoryBuffer) MakeRoom(cfg *settings.QueueConfig, st *record.QueueState, dp *Dispatcher, size int64) bool {
	if cfg.Overflow == settings.OverflowClose {
		return !m.closed // Rejects has applied the limits
	}
	tail := dp.lanes.Tail
	if cfg.Exceeded(1, size) {
		return false // the message would not even fit in an empty queue
	}
	for cfg.Overflow == settings.OverflowDropOldest && waitingBytes(tail) > m.account.BacklogLimit(true) {
		m.dropForMemory(st, dp)
	}
	for m.full(cfg, st, 1, size) && m.full(cfg, st, 1-m.Uncounted(cfg, dp), size) {
		if cfg.Overflow != settings.OverflowDropOldest || tail.Window.Len() == 0 {
			return false
		}
		m.dropOldest(st, tail)
	}
	return true
}

// Shrink implements budget.Backlog.Shrink. The session holds the leases of the queue's owner, and may be nil.
//
// A client with a large prefetch can have its whole backlog in flight. Shrink drops only the records of such messages.
// The client can still acknowledge them, but one that it returns is discarded.
func (m *MemoryBuffer) Shrink(
	cfg *settings.QueueConfig, st *record.QueueState, dp *Dispatcher, session *SessionLeases, limit int64, mayClose bool,
) bool {
	if mayClose && m.ClosesOnOverflow(cfg) {
		m.Close()
	}
	if m.closed {
		limit = 0 // the session is ending, and other backlogs must not give way in the meantime
	} else if cfg.Overflow != settings.OverflowDropOldest {
		return false
	}

	tail := dp.lanes.Tail
	leasedTooMuch := func() bool { return m.BacklogBytes() > limit && m.bytes.Load()-waitingBytes(tail) > limit/2 }
	if session != nil && leasedTooMuch() {
		for _, s := range session.Sorted() {
			if !leasedTooMuch() {
				break
			}
			m.release(m.Leased[s])
			m.Leased[s] = nil
		}
	}
	for m.BacklogBytes() > limit && tail.Window.Len() > 1 {
		m.dropForMemory(st, dp)
	}
	return m.BacklogBytes() <= limit
}

func (m *MemoryBuffer) dropForMemory(st *record.QueueState, dp *Dispatcher) {
	m.ShrunkAt = dp.clock.Now()
	m.account.CountRefusal()
	m.dropOldest(st, dp.lanes.Tail)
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
}

// DropLeased releases a leased message that has been deleted.
func (m *MemoryBuffer) DropLeased(s change.Seq) {
	m.release(m.Leased[s])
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
	for s, rec := range m.Leased {
		if s >= from && rec != nil {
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
		if rec != nil {
			at = clock.Earliest(at, message.EnqueuedAt(rec))
		}
	}
	return at
}
