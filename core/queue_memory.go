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
	memoryBytesLeft       = 64 << 10  // that each has room for beyond it, or one message: who is slow does not end the others
)

// memoryQueue is what a queue has that is never stored. The messages that nobody
// has received lie in the tail lane's window, which has no bounds of its own.
type memoryQueue struct {
	bytes  *atomic.Int64 // total size of all memory queues of the node
	owner  *Owner
	closed func()         // called when it ends; may be nil
	ended  bool           // by an overflow: it takes nothing more
	kept   map[Seq][]byte // records of messages that were received
}

// crowded tells whether a memory queue has no room for n messages more, of that
// size in all.
func (m *memoryQueue) crowded(cfg *QueueConfig, st *QueueState, n int, size int64) bool {
	if m.ended || cfg.exceeded(st.Messages+int64(n), st.Bytes+size) {
		return true
	}
	return st.Messages > 0 && st.Bytes+size > memoryBytesLeft && m.bytes.Load() >= maxMemoryBytes
}

// refuses tells whether a memory queue takes n messages more, which ends it where
// it is to.
func (m *memoryQueue) refuses(cfg *QueueConfig, st *QueueState, n int, size int64) bool {
	if cfg.Overflow == OverflowDropOldest || !m.crowded(cfg, st, n, size) {
		return false
	}
	if cfg.Overflow == OverflowClose && !m.ended {
		m.ended = true
		m.closed()
	}
	return true
}

// makeRoom drops the oldest messages that nobody has received for one of that
// size, and tells whether there is room then.
func (m *memoryQueue) makeRoom(cfg *QueueConfig, st *QueueState, tail *lane, size int64) bool {
	for m.crowded(cfg, st, 1, size) {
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

// keep holds on to the record of a message that leaves the window with a lease.
func (m *memoryQueue) keep(e *entry) {
	m.kept[e.seq] = e.rec
	m.bytes.Add(int64(len(e.rec)))
}

func (m *memoryQueue) dropKept(s Seq) {
	m.bytes.Add(-int64(len(m.kept[s])))
	delete(m.kept, s)
}

// peekMemory shows what a memory queue holds from a sequence on.
func (m *memoryQueue) peek(w *window, from, last Seq, visit func(s Seq, rec []byte) bool) {
	for _, s := range slices.Sorted(maps.Keys(m.kept)) {
		if s >= from && !visit(s, m.kept[s]) {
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
	e.loading.Lock()
	defer e.loading.Unlock()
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
	q.memory = &memoryQueue{bytes: &e.budget.memoryBytes, owner: o, closed: notify, kept: make(map[Seq][]byte)}
	info := q.infoLocked()
	e.queues.add(q)
	if !o.lock() {
		q.forgetMemory()
		return Queue{}, context.Canceled // the session has ended
	}
	o.queues = append(o.queues, q)
	o.mu.Unlock()
	return info, nil
}

// forgetMemory ends a memory queue, with what it holds and its bindings.
func (q *queue) forgetMemory() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.gone {
		return
	}
	q.engine.topics.forget(nil, q.id)
	q.clearMemory()
	q.gone, q.lanes.closed = true, true
	q.dispatch.wakeAll()
	q.engine.queues.remove(q)
}

// clearMemory forgets all messages.
func (q *queue) clearMemory() {
	for s := range q.memory.kept {
		q.memory.dropKept(s)
	}
	q.journal.state = QueueState{Ordinal: q.journal.state.Ordinal}
	q.resetLocked()
}

// purgeMemory is Purge of a memory queue: receipts of before do not touch what
// comes.
func (q *queue) purgeMemory() error {
	e := q.engine
	if _, err := e.seq.begin(); err != nil {
		return err
	}
	q.journal.qid = QID(e.seq.takeSeq())
	e.seq.end()
	q.journal.slotGroup = 0
	q.clearMemory()
	q.lanes.durTail = Seq(q.journal.qid)
	return q.loadLocked()
}
