package core

import (
	"sync"

	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
)

// dormantQueue takes the place of the much larger activeQueue while the queue of a subscription is empty and unused. A
// node can have very many such queues, and their subscribers keep them from being evicted.
//
// A memory queue starts dormant, and Engine.evictIdle makes unused queues dormant. Locking a queue activates it, so only
// the callers of lockAsIs can see a dormant queue. It is charged like an active one, because a message can arrive at any
// time.
type dormantQueue struct {
	durableTail Seq           // see lanes.Set.DurableTail
	journal     *savedJournal // nil if the queue has never been active
	waiter      *lanes.Waiter // of the Watch that waits for a message, or nil; it is in no list
}

// savedJournal is what a dormant queue keeps of its journal.
type savedJournal struct {
	qid   QID
	state record.QueueState
}

// queueMutex is the lock of a queue.
type queueMutex struct {
	mu    sync.Mutex
	queue *queue
}

// Lock locks the queue, and activates it if it is dormant.
func (m *queueMutex) Lock() {
	m.mu.Lock()
	if m.queue.isDormantLocked() {
		m.queue.activateLocked()
	}
}

// lockAsIs locks the queue without activating it. The caller must not use the activeQueue of a dormant queue.
func (m *queueMutex) lockAsIs() { m.mu.Lock() }

// Unlock unlocks the queue.
func (m *queueMutex) Unlock() { m.mu.Unlock() }

// lockForSubscriber locks the queue to add or remove a binding or subscriber. That activates only a stored queue, whose
// journal records such uses.
func (q *queue) lockForSubscriber() {
	q.mu.lockAsIs()
	if q.memory == nil {
		q.activateLocked()
	}
}

// lockIfActive locks the queue and returns true, unless it is dormant. A pass over all queues uses it to skip those.
func (q *queue) lockIfActive() bool {
	q.mu.lockAsIs()
	if q.isDormantLocked() {
		q.mu.Unlock()
		return false
	}
	return true
}

func (q *queue) isDormantLocked() bool { return q.activeQueue == nil }

// isClosedLocked reports whether the queue has been deleted or evicted. The queue may be dormant.
func (q *queue) isClosedLocked() bool {
	if q.isDormantLocked() {
		return q.deleted
	}
	return q.lanes.Closed
}

// qidLocked returns the key space of the queue's messages. The queue may be dormant.
func (q *queue) qidLocked() QID {
	switch {
	case !q.isDormantLocked():
		return q.journal.QID()
	case q.dormant.journal != nil:
		return q.dormant.journal.qid
	}
	return q.id
}

// activateLocked gives a dormant queue its activeQueue. It does nothing for an active queue.
func (q *queue) activateLocked() {
	if !q.isDormantLocked() {
		return
	}
	var st record.QueueState
	if j := q.dormant.journal; j != nil {
		st = j.state
	}
	if q.meter == nil {
		q.initMeterLocked(&st, true)
	}
	q.initActiveLocked(q.qidLocked(), st, q.dormant.durableTail)
	if q.deleted {
		q.lanes.Close()
	} else {
		q.lanes.StartEmpty()
		q.loaded = true
	}
	if w := q.dormant.waiter; w != nil {
		q.dispatch.Waiters.Park(&q.dispatch.Waiters.Plain, w)
	}
	q.dormant = dormantQueue{}
}

// mayDeactivateLocked reports whether an active queue has nothing that a dormantQueue could not hold.
func (q *queue) mayDeactivateLocked() bool {
	if q.memory == nil && (!q.internal || q.use.consumers == 0) {
		return false // the queue can be evicted, or is an application's, whose metrics would activate it
	}
	inHistory := q.historyOf != "" || q.history.Load() != nil
	special := q.lanes.FIFO() || q.pace != nil || q.publishers != nil || q.readErr != nil || inHistory
	empty := q.loaded && q.journal.State.Messages == 0 && q.leases.Len() == 0 && len(q.dedup) == 0
	busy := q.refs.Load() > 0 || q.maintenance != nil || q.journal.Busy()
	return empty && !special && !busy && !q.lanes.Closed && q.dispatch.AtRest()
}

// deactivateLocked makes the queue dormant. The caller has checked mayDeactivateLocked.
func (q *queue) deactivateLocked() {
	q.dormant = dormantQueue{
		durableTail: q.lanes.DurableTail,
		journal:     &savedJournal{qid: q.journal.QID(), state: q.journal.State},
		waiter:      q.dispatch.TakeWaiter(),
	}
	if q.timer != nil {
		q.timer.Stop()
	}
	q.resetLocked() // returns the queue's memory to the budgets
	q.activeQueue = nil
	q.loaded = true
}

// watchDormantLocked makes the Watch of a receive wait without activating the queue. It returns false if the queue is
// active, or if the receive needs more than a place in the list of plain waiters.
func (q *queue) watchDormantLocked(o *ReceiveOptions) bool {
	if !q.isDormantLocked() || q.deleted || q.rec.Config.Paused() {
		return false
	}
	ownsQueue := q.memory != nil && o.Owner == q.owner
	plain := o.Selector == nil && o.Consumer == nil && o.Attachment.ranked() == nil
	if !ownsQueue || !plain || o.Watch == nil {
		return false
	}
	w := &o.Watch.w
	if q.dormant.waiter != nil && q.dormant.waiter != w {
		return false
	}
	w.Renew(o.Max, o.demand())
	q.dormant.waiter = w
	return true
}
