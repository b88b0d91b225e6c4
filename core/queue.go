package core

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"
)

// queue is one loaded queue. It owns the lock and coordinates the components, which have no locks of their
// own. The fields below mu, and the methods whose names end in Locked, require mu.
type queue struct {
	engine *Engine
	name   string
	id     QID                         // Queue.ID
	shared atomic.Pointer[queueRecord] // rec, for readers that do not hold mu
	memory *memoryQueue                // nil for a stored queue; the pointer never changes

	mu   sync.Mutex
	rec  *queueRecord // immutable; replaced when the configuration changes
	gone bool         // the queue stays in the catalog until its deletion is durable
	out  bool         // no longer in the catalog; callers must look the name up again
	full bool         // leases and lanes have been read from storage
	bad  error        // most recent storage read error

	leases   leaseTable
	lanes    laneSet
	dispatch dispatcher
	pager    pager
	journal  journal
	ages     ages
	overlay  dedupOverlay
	attempts attemptCache

	timer   *time.Timer
	timerAt int64 // when timer fires; 0 if it is not armed

	redeliverBelow Seq   // messages below it may have been delivered before a crash
	headAt         int64 // enqueue time of the oldest lane head at the last sweep; 0 if unknown
	trimming       bool  // a goroutine is removing expired or excess messages
	expireAt       int64 // earliest time at which another expiry scan may start
	endAt          int64 // when to scan for expired messages to dead-letter; 0 if not needed
	idle           int   // sweeps since the last use
}

// newQueue returns a queue without messages or as stored, not yet loaded.
func (e *Engine) newQueue(rec *queueRecord, qid QID, st QueueState) *queue {
	q := &queue{engine: e, name: rec.Name, id: rec.ID}
	q.lanes = laneSet{leases: &q.leases, budget: &e.budget, timer: q, durTail: e.seq.lastSeq()}
	q.dispatch.init(&q.lanes, e.clock)
	q.pager = pager{store: e.store, name: q.name, lanes: &q.lanes, dispatch: &q.dispatch, paged: sync.Cond{L: &q.mu}}
	q.journal = journal{listener: q, lanes: &q.lanes, ages: &q.ages, bodies: &e.bodies, qid: qid, state: st}
	q.setRecord(rec)
	q.resetLocked()
	return q
}

// loadLocked reads what is in flight, once, when the queue is first touched.
// What it costs is what is in flight and how many lanes there are, not what is
// stored.
func (q *queue) loadLocked() error {
	if q.full || q.gone {
		return nil
	}
	st := &q.journal.state
	if st.Messages == 0 {
		q.lanes.tail.atTail, q.lanes.tail.newest = true, q.lanes.durTail
		q.full = true
		return nil
	}
	var bad error
	var lanes []*lane
	err := q.engine.store.Lanes(q.journal.qid, Place{}, func(p Place, value []byte) bool {
		var ls laneState
		if ls, bad = decodeLaneState(value); bad == nil {
			lanes = append(lanes, q.dispatch.ensureLane(p, ls, false))
		}
		return bad == nil
	})
	if err = cmp.Or(err, bad); err == nil && st.Received > 0 {
		now := q.engine.clock.Now()
		err = q.engine.store.States(Ref{QID: q.journal.qid, Seq: st.OldState}, func(r Ref, ms MessageState) bool {
			q.dispatch.restore(r, ms, now)
			return true
		})
	}
	if err != nil {
		q.resetLocked()
		return err
	}
	for _, l := range lanes {
		q.dispatch.schedule(l)
	}
	q.dispatch.schedule(q.lanes.tail)
	q.full = true
	q.lookNow()
	q.armLocked()
	return nil
}

// resetLocked forgets all that is in memory about messages.
func (q *queue) resetLocked() {
	q.dispatch.reset(&q.journal.state)
	q.pager.qid = q.journal.qid
	q.ages, q.attempts, q.journal.deferred, q.endAt, q.full = ages{}, nil, nil, 0, false
}

// durable is called once a group's Change is durable: what it sent may be
// received, what it deleted is forgotten.
func (q *queue) durable(n uint64, sl *slot) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if sl.dropped && q.gone && sl.qid == q.journal.qid {
		q.engine.queues.remove(q) // not for a purge before the deletion
	}
	q.overlay.durable(n, sl.dedup)
	if sl.qid != q.journal.qid || q.gone {
		return
	}
	old, promised := q.lanes.durTail, 0 // to who selects them
	q.lanes.durTail = max(old, sl.tail)
	for _, s := range sl.drops {
		if q.dispatch.forget(s) && q.memory != nil {
			q.memory.dropKept(s)
		}
	}
	if sl.published > 0 && len(q.dispatch.selectors.views) > 0 {
		promised = q.dispatch.selectors.onDurable(sl.lanes, old)
	}
	if sl.dueMin {
		q.lanes.due.durable(n)
	}
	q.lookAt(sl.endMin)
	if sl.dueMin || q.endAt != 0 {
		q.armLocked()
	}
	for _, l := range sl.lanes {
		q.dispatch.schedule(l)
	}
	if sl.published > 0 {
		q.dispatch.schedule(q.lanes.tail) // the first lane may have come in this group
	}
	if sl.published > 0 || len(sl.drops) > 0 && q.lanes.fifo() {
		q.dispatch.wake(max(sl.published-promised, len(q.lanes.ring)))
	}
	q.trimLater()
}

// usableLocked makes a queue that was just found ready for use.
func (q *queue) usableLocked() error {
	q.idle = 0
	if q.full && !q.gone && !q.out {
		return nil
	}
	if q.gone {
		return ErrNoQueue
	}
	if q.out {
		return errEvicted
	}
	return q.loadLocked()
}

// config returns the configuration of now, which must not be written to.
func (q *queue) config() *QueueConfig { return &q.shared.Load().Config }

// isDeleted reports whether the queue has been deleted, durably or not.
func (q *queue) isDeleted() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.gone
}

func (q *queue) setRecord(rec *queueRecord) {
	q.rec, q.lanes.cfg = rec, &rec.Config
	q.shared.Store(rec)
}

func (q *queue) infoLocked() Queue {
	return Queue{
		Name: q.name, ID: q.id, QID: q.journal.qid,
		CreatedAt: q.rec.CreatedAt, ModifiedAt: q.rec.ModifiedAt, Config: q.rec.Config,
	}
}

// degrade notes that storage could not be read.
func (q *queue) degrade(err error) {
	if q.bad == nil {
		q.engine.life.complain("queue degraded", err, "queue", q.name)
	}
	q.bad = err
}

// lost notes a message that cannot be read.
func (q *queue) lost(r Ref, err error) {
	q.engine.life.complain("message cannot be read", err, "queue", q.name, "message", r)
}
