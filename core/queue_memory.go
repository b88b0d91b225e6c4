package core

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/message"
)

// Memory queue limits.
const (
	DefaultMemoryMessages = 10_000    // default QueueConfig.MaxMessages
	DefaultMemoryBytes    = 16 << 20  // default QueueConfig.MaxBytes
	maxMemoryBytes        = 256 << 20 // total for all memory queues of a node
	guaranteedMemoryBytes = 64 << 10  // a queue may use this much even above maxMemoryBytes, so others cannot starve it
)

// memoryBuffer enforces the limits of a memory queue. It also holds the queue's leased messages, because there is no
// stored copy to read for a redelivery.
//
// Messages that have never been received are kept in lane.win instead.
type memoryBuffer struct {
	bytes      *atomic.Int64 // total size of all memory queues of the node
	owner      *Owner
	onOverflow func()         // called once when OverflowClose closes the queue
	closed     bool           // the queue overflowed and accepts no more messages
	leased     map[Seq][]byte // records of messages that have a lease
}

// full reports whether n more messages of the given total size would exceed a limit.
func (m *memoryBuffer) full(cfg *QueueConfig, st *QueueState, n int, size int64) bool {
	if m.closed || cfg.exceeded(st.Messages+int64(n), st.Bytes+size) {
		return true
	}
	return st.Messages > 0 && st.Bytes+size > guaranteedMemoryBytes && m.bytes.Load() >= maxMemoryBytes
}

// rejects reports whether the queue's overflow policy rejects n more messages. Under OverflowClose, a rejection also
// closes the queue.
func (m *memoryBuffer) rejects(cfg *QueueConfig, st *QueueState, n int, size int64) bool {
	if cfg.Overflow == OverflowDropOldest || !m.full(cfg, st, n, size) {
		return false
	}
	if cfg.Overflow == OverflowClose && !m.closed {
		m.closed = true
		m.onOverflow()
	}
	return true
}

// makeRoom reports whether another message of the given size fits in the queue. Under OverflowDropOldest, it first
// drops the oldest ready messages as needed.
func (m *memoryBuffer) makeRoom(cfg *QueueConfig, st *QueueState, tail *lane, size int64) bool {
	for m.full(cfg, st, 1, size) {
		if cfg.Overflow != OverflowDropOldest || tail.win.len() == 0 {
			return false
		}
		e := tail.win.pop()
		tail.pos = e.seq + 1
		if e.rec != nil {
			st.Messages--
			st.Bytes -= message.CountedBytes(e.rec)
		}
	}
	return true
}

// addLeased keeps a leased message for possible redelivery. Leasing removes the message from the lane's cache, and a
// memory queue has no stored copy.
func (m *memoryBuffer) addLeased(e *entry) {
	m.leased[e.seq] = e.rec
	m.bytes.Add(int64(len(e.rec)))
}

func (m *memoryBuffer) dropLeased(s Seq) {
	m.bytes.Add(-int64(len(m.leased[s])))
	delete(m.leased, s)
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

// DeclareMemory creates a memory queue, which is bounded, never stored, and deleted when its owner o is released. It
// returns ErrQueueExists if the name is taken.
//
// The queue delivers in publish order and ignores delays, priorities and groups. If cfg.Overflow is OverflowClose, the
// first overflow calls closed() in a new goroutine.
func (c *Client) DeclareMemory(name string, cfg QueueConfig, o *Owner, closed func()) (Queue, error) {
	e := c.engine
	if !validQueueName(name) {
		return Queue{}, ErrInvalidName
	}
	if cfg.MaxMessages == 0 {
		cfg.MaxMessages = DefaultMemoryMessages
	}
	if cfg.MaxBytes == 0 {
		cfg.MaxBytes = DefaultMemoryBytes
	}
	if cfg.Kind != KindMemory {
		return Queue{}, fmt.Errorf("%w: kind %v is not a memory queue", ErrInvalidConfig, cfg.Kind)
	}
	if err := cfg.check(name); err != nil {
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
	q := e.newQueue(&queueRecord{Name: name, ID: qid, CreatedAt: now, ModifiedAt: now, Config: cfg.clone()}, qid, QueueState{})
	notify := func() {
		if closed != nil {
			e.life.background(closed)
		}
	}
	q.memory = &memoryBuffer{bytes: &e.budget.memoryBytes, owner: o, onOverflow: notify, leased: make(map[Seq][]byte)}
	info := q.infoLocked()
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
	q.clearMemoryLocked()
	q.deleted, q.lanes.closed = true, true
	q.dispatch.wakeAll()
	q.engine.queues.remove(q)
}

// clearMemoryLocked discards all messages.
func (q *queue) clearMemoryLocked() {
	for s := range q.memory.leased {
		q.memory.dropLeased(s)
	}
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
	q.clearMemoryLocked()
	q.lanes.durableTail = Seq(q.journal.qid)
	return q.loadLocked()
}
