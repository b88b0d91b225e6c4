package core

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/message"
)

// Bounds of memory queues.
const (
	DefaultMemoryMessages = 10_000    // QueueConfig.MaxMessages of a memory queue when it is 0
	DefaultMemoryBytes    = 16 << 20  // QueueConfig.MaxBytes of a memory queue when it is 0
	maxMemoryBytes        = 256 << 20 // of all memory queues of a node
	guaranteedMemoryBytes = 64 << 10  // that each has room for beyond it, or one message: who is slow does not end the others
)

// memoryBuffer is what a queue has that is never stored. The messages that nobody
// has received lie in the tail lane's window, which has no bounds of its own.
type memoryBuffer struct {
	bytes      *atomic.Int64 // total size of all memory queues of the node
	owner      *Owner
	onOverflow func()         // called when it ends; may be nil
	closed     bool           // by an overflow: it takes nothing more
	leased     map[Seq][]byte // records of messages that were received
}

// full tells whether a memory queue has no room for n messages more, of that
// size in all.
func (m *memoryBuffer) full(cfg *QueueConfig, st *QueueState, n int, size int64) bool {
	if m.closed || cfg.exceeded(st.Messages+int64(n), st.Bytes+size) {
		return true
	}
	return st.Messages > 0 && st.Bytes+size > guaranteedMemoryBytes && m.bytes.Load() >= maxMemoryBytes
}

// rejects tells whether a memory queue takes n messages more, which ends it where
// it is to.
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

// makeRoom drops the oldest messages that nobody has received for one of that
// size, and tells whether there is room then.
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

// addLeased holds on to the record of a message that leaves the window with a lease.
func (m *memoryBuffer) addLeased(e *entry) {
	m.leased[e.seq] = e.rec
	m.bytes.Add(int64(len(e.rec)))
}

func (m *memoryBuffer) dropLeased(s Seq) {
	m.bytes.Add(-int64(len(m.leased[s])))
	delete(m.leased, s)
}

// peekMemory shows what a memory queue holds from a sequence on.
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

// DeclareMemory creates a memory queue: it is never stored, holds no more than
// its bounds, and is gone when its owner is released. Its messages lie in the
// order of their sends, without delays, priorities and groups. On overflow it
// drops the oldest that nobody has received, refuses more, or, for
// OverflowClose, takes nothing more, and calls closed once, in a goroutine of
// its own. ErrQueueExists says that the name is taken.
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
		return Queue{}, fmt.Errorf("%w: kind %v is stored", ErrInvalidConfig, cfg.Kind)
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

// deleteMemory ends a memory queue, with what it holds and its bindings.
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

// clearMemoryLocked forgets all messages.
func (q *queue) clearMemoryLocked() {
	for s := range q.memory.leased {
		q.memory.dropLeased(s)
	}
	q.journal.state = QueueState{Ordinal: q.journal.state.Ordinal}
	q.resetLocked()
}

// purgeMemoryLocked is Purge of a memory queue: receipts of before do not touch what
// comes.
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
