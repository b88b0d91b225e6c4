package core

import (
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// journal turns the decisions of one queue into edits and keeps the stored counters and cursors consistent
// with them. Methods that take a batch require the sequencer lock. Every operation ends with snapshot.
type journal struct {
	listener commitListener
	lanes    *laneSet
	ages     *ages
	bodies   *bodyTable

	qid      QID            // current incarnation
	state    QueueState     // includes uncommitted operations; snapshot copies the cursors from the lanes
	deferred []deferredMark // oldest first
	settled  int            // deletions since state.OldState was last recomputed

	lastGroup      uint64 // newest batch that touched the queue
	configGroup    uint64 // newest batch that created, configured, purged or deleted it
	watermarkGroup uint64 // newest batch that raised the watermark
	slotGroup      uint64 // batch that slotIndex refers to
	slotIndex      int
}

// stored reports whether the queue is written to storage.
func (j *journal) stored() bool { return j.lanes.cfg.Kind != KindMemory }

// markDeferMS is how long a lease lives in memory alone. Most messages are settled
// before: then no state record is ever written.
const markDeferMS = 100

// watermarkStep is how far ahead of a delivery the watermark is raised.
const watermarkStep = 4096

// deferredMark is a lease whose state record is still to be written.
type deferredMark struct {
	seq   Seq
	nonce uint32 // of the lease
	at    int64  // when it was leased, milliseconds
}

// delta returns the slot of q, with the state that q has now. q.mu and the
// sequencer are held.
func (j *journal) delta(g *group) *slot {
	if j.slotGroup != g.n {
		j.slotGroup, j.slotIndex = g.n, len(g.slots)
		if len(g.slots) < cap(g.slots) {
			g.slots = g.slots[:len(g.slots)+1]
		} else {
			g.slots = append(g.slots, slot{})
		}
		sl := &g.slots[j.slotIndex]
		*sl = slot{listener: j.listener, qid: j.qid, drops: sl.drops[:0], lanes: sl.lanes[:0], dedup: sl.dedup[:0]}
	}
	return &g.slots[j.slotIndex]
}

// touchLane records the lane's state of now, which the seal stores.
func (j *journal) touchLane(g *group, l *lane) {
	if l == nil || l.place.Kind == PlaceTail {
		return
	}
	if l.slotGroup != g.n {
		l.slotGroup, l.slotIndex = g.n, len(g.lanes)
		g.lanes = append(g.lanes, laneSlot{qid: j.qid, l: l})
	}
	g.lanes[l.slotIndex].state = laneState{Cursor: l.stored(), Count: l.count}
}

// edit appends an edit to g, unless q is never stored.
func (j *journal) edit(g *group, e change.Edit) {
	if j.stored() {
		g.put(e)
	}
}

// putMessage stores a new message and counts its reference to a shared body, if it has one.
func (j *journal) putMessage(g *group, d *draft) {
	value := d.rec
	if ref := message.RecordRef(d.rec); ref != nil {
		if d.shared {
			value = d.share.place(g, j.bodies, d.rec)
		}
		j.state.Shared++
		j.bodies.refer(g, ref.Segment(), 1)
	}
	j.edit(g, change.Edit{Kind: change.EditPutMessage, Ref: Ref{QID: j.qid, Place: d.lane, Seq: d.seq}, Value: value})
	j.state.Messages++
	j.state.Bytes += d.counted
	j.state.Ordinal++
}

// putState writes the state record of le.
func (j *journal) putState(g *group, le *lease, st MessageState) {
	if !le.marked {
		le.marked = true
		j.state.Received++
		j.lanes.leases.releaseCursor(le)
	}
	le.sets = min(le.sets+1, setsMany)
	le.group = g.n
	j.edit(g, change.Edit{Kind: change.EditPutState, Ref: le.ref(j.qid), State: st})
}

// putDrop deletes le's message and its state record.
func (j *journal) putDrop(g *group, le *lease) {
	ref := le.ref(j.qid)
	j.edit(g, change.Edit{Kind: change.EditDropMessage, Ref: ref})
	if le.marked {
		j.edit(g, change.Edit{Kind: change.EditDropState, Ref: ref, Single: le.sets < setsMany})
		j.state.Received--
	}
	if le.epoch != 0 {
		j.bodies.refer(g, le.epoch, -1)
		j.state.Shared--
	}
	le.group = g.n
	j.state.Messages--
	j.state.Bytes -= int64(le.size)
	if le.lane != nil && le.lane != j.lanes.tail {
		le.lane.count--
	}
	j.ages.drop(le.seq)
	sl := j.delta(g)
	sl.drops = append(sl.drops, le.seq)
	j.settled++
}

// snapshot stores the queue's state of now with the group.
func (j *journal) snapshot(g *group) {
	sl := j.delta(g)
	j.state.DueCursor, j.state.DueSeq, j.state.Delayed = j.lanes.due.cursor.due, j.lanes.due.cursor.seq, j.lanes.due.count
	j.state.Cursor = j.lanes.tail.stored()
	j.advanceOldState()
	if j.state.Messages == 0 {
		j.state.OldestAt = 0
	}
	sl.state = j.state
	if sl.stateEdit == 0 && j.stored() {
		// Its key lies behind those of the queue's messages; see package storage.
		g.change.Edits = append(g.change.Edits, change.Edit{Kind: change.EditPutQueueState, Ref: Ref{QID: j.qid}})
		sl.stateEdit = len(g.change.Edits)
	}
	j.lastGroup = g.n
}

// advanceOldState moves the hint where the state records begin, at a cost that
// is constant per deletion.
func (j *journal) advanceOldState() {
	if j.lanes.tail.spill != 0 {
		return
	}
	if j.lanes.leases.len() == 0 {
		j.state.OldState = j.state.Cursor
		return
	}
	if j.settled < 1024+4*j.lanes.leases.len() {
		return
	}
	j.settled = 0
	oldest := j.state.Cursor
	for s := range j.lanes.leases.bySeq.each() {
		oldest = min(oldest, s)
	}
	j.state.OldState = oldest
}

// canDefer tells whether the first state record of a timed lease may wait: most
// consumers delete the message before, and neither record nor deletion is written.
// A later one is never left out, since storage alone may have to know the count.
func (j *journal) canDefer(le *lease) bool {
	return j.lanes.cfg.Marks == MarksAsync && j.stored() && le.lane != nil && !le.marked
}

// deferRecord leaves the state record of a lease for later. Until it is written the
// stored cursor does not pass the message.
func (j *journal) deferRecord(le *lease, now int64) {
	j.deferred = append(j.deferred, deferredMark{seq: le.seq, nonce: le.nonce, at: now})
	if le.marked {
		return
	}
	// Those that a selector takes do not come in order, and one that was given back
	// unmarked is there already.
	if i, ok := slices.BinarySearch(le.lane.unmarked, le.seq); !ok {
		le.lane.unmarked = slices.Insert(le.lane.unmarked, i, le.seq)
	}
}

// flushDeferred writes the state records of leases that have lived long enough.
func (j *journal) flushDeferred(seq *sequencer, now int64) {
	n := 0
	var late []*lease
	for _, m := range j.deferred {
		if m.at+markDeferMS > now {
			break
		}
		n++
		_, le := j.lanes.leases.find(m.seq)
		if le != nil && le.nonce == m.nonce && le.status != leaseDeleting && (le.owner != nil || !le.marked) {
			late = append(late, le)
		}
	}
	if len(late) > 0 {
		g, err := seq.begin()
		if err != nil {
			return
		}
		for _, le := range late {
			j.putState(g, le, le.state())
			j.touchLane(g, le.lane)
		}
		j.snapshot(g)
		seq.end()
	}
	j.deferred = slices.Delete(j.deferred, 0, n)
}

// raiseWatermark keeps the stored watermark above what is given away unmarked, so
// that an unclean open knows which messages may have been delivered. It tells
// whether a delivery to a session has to wait for group g: the watermark is raised
// by it, or was by another that is not durable yet.
func (j *journal) raiseWatermark(g *group, picks []pick, session bool, durable uint64) bool {
	if !j.stored() {
		return false
	}
	for i := range picks {
		p := &picks[i]
		if p.ref.Seq >= j.state.Watermark && (session || p.deferred) {
			j.state.Watermark, j.watermarkGroup = p.ref.Seq+watermarkStep, g.n
		}
	}
	return session && j.watermarkGroup > durable
}

// endIncarnation drops the present incarnation of q within g. Lanes that g has
// touched are stored still: the reaper finds their messages by them.
func (j *journal) endIncarnation(g *group) {
	j.delta(g).dropped = true
	g.put(change.Edit{Kind: change.EditDropQueue, Ref: Ref{QID: j.qid}})
	g.put(change.Edit{Kind: change.EditPutReap, Ref: Ref{QID: j.qid}})
	j.slotGroup, j.lastGroup, j.configGroup = 0, g.n, g.n
}

// reapTask returns what is to be removed of q's incarnation, which ends with a commit.
func (j *journal) reapTask(after *commit) reap {
	return reap{qid: j.qid, few: j.state.Messages <= reapFew, shared: j.state.Shared > 0, after: after}
}
