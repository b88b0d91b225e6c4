package core

import (
	"cmp"
	"math"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// PageOutLocked starts to drop the queue's idle message groups from memory, in the background.
func (q *queue) PageOutLocked() {
	run := q.pagerLocked().PageOutTask(q)
	q.goLocked("page out groups", func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if err := run(); err != nil {
			q.engine.life.LogError("failed to index message groups", err, "queue", q.name)
		}
	})
}

// WriteLanesLocked adds the state of the given lanes, and that of the queue, to the open batch.
func (q *queue) WriteLanesLocked(changed []*lanes.Lane) error {
	batch, err := q.engine.seq.Begin()
	if err != nil {
		return err
	}
	defer q.engine.seq.End()
	for _, l := range changed {
		q.journal.TouchLane(batch, l)
	}
	q.journal.Snapshot(batch)
	return nil
}

// FlushLocked waits until all accepted operations are durable. It releases q.mu meanwhile.
func (q *queue) FlushLocked() error {
	q.mu.Unlock()
	defer q.mu.Lock()
	q.engine.seq.Flush()
	if q.engine.life.Stopped() {
		return ErrStopped
	}
	return nil
}

// openLaneLocked pages in the lane that a new message will join. Operations call it before they lock the sequencer, while a
// failed read can still fail them.
func (q *queue) openLaneLocked(p Place) error {
	if !q.lanes.MayBePagedOut(p) {
		return nil
	}
	return q.pagerLocked().OpenLane(p)
}

// maxLockedLookups is how many groups an operation may look up in storage without releasing the queue's lock, for which
// commits wait.
const maxLockedLookups = 64

// pinLanes opens the lanes for a large operation before it locks the queue, and keeps them in memory until
// lanes.Set.Unpin. It leaves errors to admitLocked.
func (q *queue) pinLanes(pending []pendingMessage) (pinned []*lanes.Lane) {
	if len(pending) <= maxLockedLookups {
		return nil
	}
	ok := true
	for i := 0; i < len(pending) && ok; i++ {
		p := pending[i].lane
		if p.Kind != PlaceGroup {
			continue
		}
		q.mu.Lock()
		ok = q.usableLocked() == nil && q.lanes.PagedFrom() != change.MaxSeq
		if ok && q.lanes.MayBePagedOut(p) {
			ok = q.lanes.AdmitGroups(len(pinned)+1) == nil && q.openLaneLocked(p) == nil
			if ok {
				pinned = append(pinned, q.lanes.Pin(p))
			}
		}
		q.mu.Unlock()
	}
	return pinned
}

// readDeadLetterLocked is like readLocked, and also opens the message's lane in dlq, which may be nil.
func (q *queue) readDeadLetterLocked(le *lanes.Lease, dlq *queue) ([]byte, error) {
	rec, err := q.readLocked(le)
	if err != nil || dlq == nil || dlq.lanes.PagedFrom() == change.MaxSeq {
		return rec, err
	}
	var s Stored
	if message.Decode(rec, &s) != nil {
		s = Stored{} // see deadLetterLocked
	}
	if err := dlq.openLaneLocked(dlq.laneOfMovedLocked(&s, 0)); err != nil {
		return nil, err
	}
	return rec, nil
}

// maxOldestGrouped limits the queues in an oldestGrouped.
const maxOldestGrouped = 16 << 10

// oldestGrouped remembers the oldest grouped message of queues with many groups. It stays the oldest until it is deleted.
type oldestGrouped struct {
	mu    sync.Mutex
	byQID map[QID]Ref
}

func (o *oldestGrouped) get(qid QID) Ref {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.byQID[qid]
}

func (o *oldestGrouped) put(r Ref) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byQID == nil || len(o.byQID) >= maxOldestGrouped {
		o.byQID = make(map[QID]Ref)
	}
	o.byQID[r.QID] = r
}

// oldestInGroups returns the enqueue time of the message that arrived first among those in a queue's groups, or 0 if there is
// none. The queue q is nil if it is not in memory.
func (e *Engine) oldestInGroups(q *queue, qid QID, st *record.QueueState) (int64, error) {
	if known := e.oldestGrouped.get(qid); known.Seq != 0 {
		if head, err := record.FirstMessage(e.store, known); err != nil || head.Seq == known.Seq {
			return head.EnqueuedAt, err
		}
	}
	bounds, indexFrom, err := e.oldestBounds(q, qid, st)
	oldest := Ref{Seq: change.MaxSeq}
	at := int64(0)
	// Lanes are visited in the order of their bounds, so the first bound after the oldest message ends the search.
	visit := func(p Place, from Seq) bool {
		if from >= oldest.Seq || err != nil {
			return false
		}
		var head record.Head
		head, err = record.FirstMessage(e.store, Ref{QID: qid, Place: p, Seq: from})
		if head.Current() && head.Seq < oldest.Seq {
			oldest = Ref{QID: qid, Place: p, Seq: head.Seq}
			at = head.EnqueuedAt
		}
		return true
	}
	slices.SortFunc(bounds, func(a, b Ref) int { return cmp.Compare(a.Seq, b.Seq) })
	for _, b := range bounds {
		if !visit(b.Place, b.Seq) {
			break
		}
	}
	start := record.LaneKey{N: uint64(indexFrom)}
	walkErr := record.WalkLaneIndex(e.store, qid, start, uint64(oldest.Seq), func(k record.LaneKey, _ uint32) bool {
		return visit(k.Place(), Seq(k.N))
	})
	if err = cmp.Or(err, walkErr); err == nil && at != 0 {
		e.oldestGrouped.put(oldest)
	}
	return at, err
}

// oldestBounds returns positions at or before the oldest message of a queue's groups. The lane index lists the remaining groups,
// starting at indexFrom.
func (e *Engine) oldestBounds(q *queue, qid QID, st *record.QueueState) (bounds []Ref, indexFrom Seq, err error) {
	if q != nil {
		q.mu.Lock()
		if q.loaded && q.journal.QID() == qid {
			defer q.mu.Unlock()
			return q.lanes.OldestBounds(), q.lanes.PagedFrom(), nil
		}
		q.mu.Unlock()
	}
	if st.IndexFrom != 0 {
		return nil, st.IndexFrom, nil
	}
	bounds, err = laneStarts(e.store, qid, st, math.MaxInt)
	return bounds, change.MaxSeq, err
}

// laneStarts returns a position at or before the first message of up to limit of a queue's groups or priorities. If the
// groups are indexed, they are the oldest ones, plus the one whose TTL ends first.
func laneStarts(store Store, qid QID, st *record.QueueState, limit int) (starts []Ref, err error) {
	if limit == 0 {
		return nil, nil
	}
	if st.IndexFrom == 0 {
		err = store.Lanes(qid, Place{}, func(p Place, value []byte) bool {
			start := Ref{Place: p}
			if l, err := record.DecodeLane(value); err == nil && st.Received == 0 {
				start.Seq = l.Cursor
			}
			starts = append(starts, start)
			return len(starts) < limit
		})
		return starts, err
	}
	byExpiry := record.LaneKey{Order: record.ByExpiry}
	expiryErr := record.WalkLaneIndex(store, qid, byExpiry, math.MaxUint64, func(k record.LaneKey, _ uint32) bool {
		starts = append(starts, Ref{Place: k.Place(), Seq: st.IndexFrom})
		return false
	})
	byAge := record.LaneKey{N: uint64(st.IndexFrom)}
	err = record.WalkLaneIndex(store, qid, byAge, math.MaxUint64, func(k record.LaneKey, _ uint32) bool {
		starts = append(starts, Ref{Place: k.Place(), Seq: Seq(k.N)})
		return len(starts) < limit
	})
	return starts, cmp.Or(expiryErr, err)
}
