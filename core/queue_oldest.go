package core

import (
	"math"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// OldestAt returns the enqueue time of the named queue's oldest message in Unix milliseconds, or 0 if the queue is
// empty or unknown. It does not load the queue.
//
// OldestAt reads the first message of each lane from storage. For a memory queue, or a queue with more than sweepLanes
// lanes, it returns the lower bound QueueStats.OldestAt instead. Of the delayed messages, it considers only the one
// that is due first.
func (e *Engine) OldestAt(name string) int64 {
	var qid QID
	var st record.QueueState
	if q := e.queues.get(name); q != nil {
		q.mu.Lock()
		qid, st = q.journal.qid, q.journal.state
		q.mu.Unlock()
		if q.memory != nil {
			return st.OldestAt
		}
	} else if qid, _ = e.store.QueueID(name); qid != 0 {
		st, _ = record.ReadQueueState(e.store, qid) // a queue that cannot be read is reported when it is used
	}
	if st.Messages == 0 {
		return 0
	}
	var oldest int64
	complete := visitHeads(e.store, qid, &st, math.MaxUint64, func(rec []byte) bool {
		oldest = clock.Earliest(oldest, message.EnqueuedAt(rec))
		return true
	})
	switch {
	case !complete:
		return st.OldestAt
	case oldest == 0:
		return e.Now() // all of the queue's messages are still being committed
	}
	return oldest
}

// visitHeads calls visit with the first stored message of each of a queue's lanes, until visit returns false. A delayed
// message is visited only if it is due before dueBefore.
//
// The result is true if every lane was visited. It is false after a read error, and for a queue with more than
// sweepLanes lanes.
func visitHeads(store Store, qid QID, st *record.QueueState, dueBefore uint64, visit func(rec []byte) bool) (complete bool) {
	more, complete := true, true
	first := func(_ Seq, rec []byte) bool {
		more = message.CheckRecord(rec) != nil || visit(rec)
		return false
	}
	note := func(err error) { complete = complete && err == nil }
	// Start reading at each lane's stored cursor, because skipping the deleted messages before the cursor is slow.
	// Messages that were received but not deleted can also lie before the cursor. If there are any, start early enough
	// to include them.
	due, starts := uint64(0), []Ref{{Seq: min(st.OldState, st.Cursor)}}
	if st.Received == 0 {
		due = st.DueCursor
	}
	if st.Delayed+st.Received > 0 {
		note(store.Delayed(qid, due, 0, dueBefore, func(_ uint64, s Seq, rec []byte) bool { return first(s, rec) }))
	}
	note(store.Lanes(qid, Place{}, func(p Place, value []byte) bool {
		start := Ref{Place: p}
		if l, err := record.DecodeLane(value); err == nil && st.Received == 0 {
			start.Seq = l.Cursor
		}
		starts = append(starts, start)
		return len(starts) <= sweepLanes
	}))
	for i := 0; i < len(starts) && more; i++ {
		note(store.Messages(qid, starts[i].Place, starts[i].Seq, math.MaxUint64, first))
	}
	return complete && more && len(starts) <= sweepLanes
}
