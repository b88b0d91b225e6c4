package core

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Memory queue limits.
const (
	DefaultMemoryMessages = 10_000   // default settings.QueueConfig.MaxMessages
	DefaultMemoryBytes    = 16 << 20 // default settings.QueueConfig.MaxBytes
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
func (m *memoryBuffer) full(cfg *settings.QueueConfig, st *QueueState, n int, size int64) bool {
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
func (m *memoryBuffer) rejects(cfg *settings.QueueConfig, st *QueueState, n int, size int64) bool {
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
func (m *memoryBuffer) makeRoom(cfg *settings.QueueConfig, st *QueueState, dp *dispatcher, size int64) bool {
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

func (m *memoryBuffer) dropOldest(st *QueueState, tail *lane) {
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

// configCache lets memory queues share one settings.QueueConfig. A frontend declares thousands of memory queues with the same
// settings.
type configCache struct {
	recent [8]*settings.QueueConfig // newest first
	wanted settings.QueueConfig     // copy of the argument of share; passing the argument itself to reflect would allocate
}

// share returns a copy of cfg that other queues may also use. The copy must not be modified.
func (c *configCache) share(cfg settings.QueueConfig) *settings.QueueConfig {
	c.wanted = cfg
	for _, cached := range c.recent {
		if reflect.DeepEqual(cached, &c.wanted) {
			return cached
		}
	}
	copy(c.recent[1:], c.recent[:])
	c.recent[0] = new(cfg.Clone())
	return c.recent[0]
}

// DeclareMemory creates a memory queue, which is bounded, never stored, and deleted when its owner o is released. It
// returns ErrQueueExists if the name is taken.
//
// The queue delivers in publish order and ignores delays, priorities and groups. If cfg.Overflow is settings.OverflowClose, the
// first overflow calls closed() in a new goroutine.
func (c *Client) DeclareMemory(name string, cfg settings.QueueConfig, o *Owner, closed func()) (Queue, error) {
	if err := c.checkOwner(access.Manage|access.Write, name); err != nil {
		return Queue{}, c.auditDenial(err)
	}
	if r := c.homeRouter(); r != nil {
		return r.DeclareMemory(c, name, cfg, o, closed)
	}
	e := c.engine
	if !settings.ValidQueueName(name) {
		return Queue{}, ErrInvalidName
	}
	if cfg.MaxMessages == 0 {
		cfg.MaxMessages = DefaultMemoryMessages
	}
	if cfg.MaxBytes == 0 {
		cfg.MaxBytes = DefaultMemoryBytes
	}
	if cfg.Kind != settings.KindMemory {
		return Queue{}, fmt.Errorf("%w: kind %v is not a memory queue", ErrInvalidConfig, cfg.Kind)
	}
	if err := cfg.Validate(name); err != nil {
		return Queue{}, err
	}
	e.loadMu.Lock()
	defer e.loadMu.Unlock()
	if _, err := e.loadQueue(name); err != ErrNoQueue {
		if err == nil {
			err = ErrQueueExists
		}
		return Queue{}, err
	}
	if _, err := e.seq.begin(); err != nil {
		return Queue{}, err
	}
	qid := QID(e.seq.takeSeq())
	e.seq.end()
	now := e.clock.Now()
	rec := &queueRecord{Name: name, ID: qid, CreatedAt: now, ModifiedAt: now, Config: e.memoryConfigs.share(cfg)}
	q := e.newQueue(rec, qid, QueueState{}, true)
	notify := func() {
		if closed != nil {
			e.life.background(closed)
		}
	}
	q.owner, q.memory = o, newMemoryBuffer(e.budget.pool, o.Account, &o.queued, notify)
	info := q.infoLocked()
	o.Account.Add(memoryQueueBytes)
	e.queues.add(q)
	if !o.lock() {
		q.deleteMemory()
		return Queue{}, context.Canceled // the session has ended
	}
	o.queues = append(o.queues, q)
	o.mu.Unlock()
	return info, nil
}

// deleteMemory deletes a memory queue with its messages and bindings.
func (q *queue) deleteMemory() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.deleted {
		return
	}
	q.engine.bindings.removeQueue(nil, q.id)
	q.clearMemoryLocked(discard.SubscriptionEnded)
	q.deleted, q.lanes.closed = true, true
	q.wakeAllLocked()
	q.engine.meters.remove(q.name, q.meter)
	q.engine.queues.remove(q)
	q.owner.Account.Add(-memoryQueueBytes)
}

// clearMemoryLocked discards all messages.
func (q *queue) clearMemoryLocked(reason discard.Reason) {
	q.engine.discards.Add(reason, q.name, q.journal.state.Messages)
	q.memory.clear(q.lanes.tail)
	q.journal.state = QueueState{Ordinal: q.journal.state.Ordinal}
	q.resetLocked()
}

// purgeMemoryLocked purges a memory queue. It gives the queue a new QID, which invalidates earlier receipts.
func (q *queue) purgeMemoryLocked() error {
	e := q.engine
	if _, err := e.seq.begin(); err != nil {
		return err
	}
	q.journal.qid = QID(e.seq.takeSeq())
	e.seq.end()
	q.journal.deltaBatch = 0
	q.clearMemoryLocked(discard.Purged)
	q.lanes.durableTail = Seq(q.journal.qid)
	return q.loadLocked()
}
