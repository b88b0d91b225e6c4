package core

import (
	"time"

	"github.com/leasemq/broker/core/clock"
)

// ArmLocked sets the queue's timer for whichever of these comes first:
//   - A lease expires.
//   - A delayed message becomes due.
//   - A postponed delivery record must be written.
//   - An expiry scan must start.
func (q *queue) ArmLocked() {
	at := clock.Earliest(clock.Earliest(q.leases.Due(), q.dispatch.NextDueAt()), q.expiryScanAt)
	if len(q.journal.deferred) > 0 {
		at = clock.Earliest(at, q.journal.deferred[0].at+recordDeferMS)
	}
	if at == 0 || q.timerAt != 0 && q.timerAt <= at {
		return // nothing is scheduled, or the timer already fires early enough
	}
	q.timerAt = at
	wait := time.Duration(max(at-q.engine.clock.Now(), 0)) * time.Millisecond
	if q.timer == nil {
		q.timer = time.AfterFunc(wait, q.tick)
		return
	}
	q.timer.Reset(wait)
}

// tick handles all deadlines that have passed.
func (q *queue) tick() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.timerAt = 0
	if q.deleted || q.evicted || q.engine.life.stopped() {
		return
	}
	now := q.engine.clock.Now()
	freed := 0
	// Requeue messages whose lease has expired. No storage write is needed: the stored lease includes its deadline, so
	// the expiry can be detected again after a restart.
	for i := q.leases.Expire(now); i >= 0; i = q.leases.Expire(now) {
		if q.leases.Unhold(&q.leases.Slab[i]) {
			q.returnLeaseLocked(i)
			freed++
		}
	}
	q.journal.flushDeferred(q.engine.seq, now)
	if q.dispatch.Advance(now) {
		freed++
		q.ScheduleExpiryNowLocked() // delayed messages can expire only once they are due
	}
	if q.expiryScanAt != 0 && q.expiryScanAt <= now {
		q.expiryScanAt = 0
		q.startTrimLocked()
		q.startExpiryLocked()
	}
	if freed > 0 {
		q.dispatch.Wake(freed)
	}
	q.ArmLocked()
}

// returnLeaseLocked makes the message of lease i ready again. If the lane already has too many requeued messages, the
// lease is dropped from memory (spilled) and later restored from its delivery record.
func (q *queue) returnLeaseLocked(i int32) {
	le := &q.leases.Slab[i]
	le.Session = nil
	l := le.Lane
	// If the lane has too many returned messages, drop this lease from memory and read it back from storage later. That
	// is safe only if all of these hold:
	//   - The lease's delivery record is durable.
	//   - No page is being read. Such a read could miss the delivery record.
	//   - The lane's cursor has passed the message. Otherwise the message would be read back as new.
	if l != nil && q.memory == nil && int64(l.NumReturned) >= q.lanes.Budget.ReturnedMax.Load() && !l.Paging &&
		le.Seq < l.Pos && le.Recorded && le.Batch <= q.engine.seq.durableBatch() {
		l.SpillAt(le.Seq)
		q.dispatch.Selectors.OnSpilled(le)
		q.leases.Remove(i)
	} else {
		q.dispatch.Requeue(le)
	}
	if l != nil {
		q.dispatch.Schedule(l)
	}
}
