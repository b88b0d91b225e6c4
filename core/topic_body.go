package core

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"log/slog"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// A body of minShareBytes or more that a publish puts into minShareCopies stored
// queues or more is stored once. The records of its copies refer to it: all else
// of a message is in its record, which is all that selectors, expiry, moves and
// counts look at. The body is read when somebody is given the message.
//
// Bodies lie in epochs, by the order of their publishes, and an epoch has a count of
// the records that refer to its bodies, exact in each Change. An epoch takes bodies
// until it has maxSegmentBytes or the process ends; when the count of one that takes
// no more is 0, the reaper removes it whole. A move carries the reference over.
const (
	minShareBytes   = 512
	minShareCopies  = 4
	maxSegmentBytes = 4 << 20

	segmentVersion = 1 // of what is stored of an epoch: version, count (uvarint)
)

// readBody reads the body of a message whose record was read without it. There may
// be none when the message has gone meanwhile: then s has none, and found is false.
func (e *Engine) readBody(s *Stored) (found bool, err error) {
	ref := s.BodyRef()
	if ref == nil || s.Body != nil {
		return true, nil
	}
	value, err := e.store.Body(ref.Segment(), ref.Seq())
	if err != nil || value == nil {
		return false, err
	}
	s.Body, err = ref.Body(value)
	return err == nil, err
}

// sharedBody is the body of a message on its way into several queues.
type sharedBody struct {
	base   []byte // the record of most copies, with the body in it
	length int
	copies int    // that come into stored queues
	rec    []byte // base with a reference, and the stored body behind it
	ref    message.BodyRef
	placed bool // ref names the body
}

// shareBodies decides which bodies are stored once, after it was decided which
// copies come into their queues.
func shareBodies(parts []queueOps) {
	each := func(visit func(d *pendingMessage)) {
		for i := range parts {
			if parts[i].q.memory != nil {
				continue
			}
			for j := range parts[i].pending {
				d := &parts[i].pending[j]
				if d.share != nil && d.skip == skipNone && d.original == nil && d.sameAs == nil {
					visit(d)
				}
			}
		}
	}
	each(func(d *pendingMessage) { d.share.copies++ })
	each(func(d *pendingMessage) {
		if d.share.copies >= minShareCopies {
			d.rec = d.share.record(d.rec)
			d.shared = true
		}
	})
}

// record returns a copy's record with room for the reference.
func (s *sharedBody) record(rec []byte) []byte {
	if &rec[0] != &s.base[0] {
		return message.SharedRecord(rec, s.length) // of a FIFO queue: it has a name of its own
	}
	if s.rec == nil {
		s.rec = message.SharedRecord(rec, s.length)
	}
	return s.rec
}

// place puts the body into the open epoch, once, and completes the record of a
// copy. It returns what is stored of that: all but the body. The sequencer is held.
func (s *sharedBody) place(batch *commitBatch, t *bodyStore, rec []byte) []byte {
	stored := rec[:len(rec)-s.length-1]
	if !s.placed {
		s.placed = true
		s.ref.Set(t.add(batch, rec[len(stored):]))
	}
	message.RecordRef(rec).Set(s.ref.Segment(), s.ref.Seq())
	return stored
}

// bodyStore knows the epochs. It is guarded by the sequencer.
type bodyStore struct {
	log *slog.Logger
	seq *sequencer

	byID     map[QID]*bodySegment
	order    []*bodySegment // by id
	open     *bodySegment   // takes bodies; nil: the next body begins one
	dead     int            // how many of order are
	maxBytes int            // bytes of bodies that close an epoch
}

// bodySegment is a run of shared bodies. Its id is the sequence of the first.
type bodySegment struct {
	id    QID
	live  int64 // records that refer to it
	bytes int   // of the bodies that this process put
	dead  bool  // nothing refers to it, durably, nor ever will

	deltaBatch uint64
	deltaIndex int
}

// segmentDelta is what a group leaves of an epoch.
type segmentDelta struct {
	e    *bodySegment
	live int64
}

// add puts a body into the open epoch.
func (t *bodyStore) add(batch *commitBatch, value []byte) (QID, Seq) {
	s := t.seq.takeSeq()
	if e := t.open; e != nil && e.bytes >= t.maxBytes {
		t.open = nil
		batch.touchSegment(e, 0) // the end of this group tells whether it is dead
	}
	if t.open == nil {
		t.open = &bodySegment{id: QID(s)}
		t.byID[t.open.id] = t.open
		t.order = append(t.order, t.open)
	}
	t.open.bytes += len(value)
	batch.put(change.Edit{Kind: change.EditPutBody, Ref: Ref{QID: t.open.id, Seq: s}, Value: value})
	return t.open.id, s
}

// addRefs counts n more, or fewer, records that refer to an epoch. One that is not
// there is damage of storage: its bodies are not, either.
func (t *bodyStore) addRefs(batch *commitBatch, id QID, n int64) {
	seg := t.byID[id]
	if seg == nil || seg.live+n < 0 {
		t.log.Error("reference to a body is not counted", "epoch", uint64(id), "references", n)
		return
	}
	batch.touchSegment(seg, n)
}

// touchSegment changes the count of an epoch, which the seal stores.
func (batch *commitBatch) touchSegment(e *bodySegment, n int64) {
	e.live += n
	if e.deltaBatch != batch.n {
		e.deltaBatch, e.deltaIndex = batch.n, len(batch.segments)
		batch.segments = append(batch.segments, segmentDelta{e: e})
	}
	batch.segments[e.deltaIndex].live = e.live
}

// putSegments appends the counts of the group to its Change.
func (batch *commitBatch) putSegments() {
	arena := make([]byte, 0, (1+binary.MaxVarintLen64)*len(batch.segments))
	for i := range batch.segments {
		from := len(arena)
		arena = binary.AppendUvarint(append(arena, segmentVersion), uint64(batch.segments[i].live))
		batch.change.Edits = append(batch.change.Edits, change.Edit{
			Kind: change.EditPutSegment, Ref: Ref{QID: batch.segments[i].e.id}, Value: arena[from:len(arena):len(arena)],
		})
	}
}

// markDead finds the epochs to which nothing refers now that batch is durable, and tells
// whether there are any. One that a later group touches is left to that.
func (t *bodyStore) markDead(batch *commitBatch) bool {
	for i := range batch.segments {
		if e := batch.segments[i].e; e.live == 0 && e != t.open && e.deltaBatch == batch.n && !e.dead {
			e.dead = true
			t.dead++
		}
	}
	return t.dead > 0
}

// loadEpochs reads the counts. What an earlier process began takes no more bodies.
func (t *bodyStore) load(store change.Bodies) error {
	var bad error
	err := store.Segments(func(id QID, value []byte) bool {
		var live int64
		if live, bad = decodeSegment(value); bad != nil {
			bad = fmt.Errorf("epoch %d: %w", id, bad)
			return false
		}
		seg := &bodySegment{id: id, live: live, dead: live == 0}
		t.byID[id] = seg
		t.order = append(t.order, seg)
		if seg.dead {
			t.dead++
		}
		return true
	})
	return cmp.Or(err, bad)
}

func decodeSegment(b []byte) (live int64, err error) {
	r := change.Reader{Rest: b}
	version := r.Byte()
	live = int64(r.Uvarint())
	if r.Failed || version != segmentVersion || len(r.Rest) != 0 || live < 0 {
		return 0, fmt.Errorf("count of shared bodies: %w", ErrCorrupt)
	}
	return live, nil
}

// takeDead takes the dead epochs out of the table, as up to most runs of epochs
// between which no other lies: storage removes a run at the cost of one.
func (t *bodyStore) takeDead(limit int) (runs []Ref) {
	left := t.order[:0]
	inRun := false
	for _, e := range t.order {
		switch {
		case !e.dead:
			inRun = false
		case inRun:
			runs[len(runs)-1].Seq = Seq(e.id)
		case len(runs) < limit:
			inRun = true
			runs = append(runs, Ref{QID: e.id, Seq: Seq(e.id)})
		}
		if !inRun {
			left = append(left, e)
			continue
		}
		delete(t.byID, e.id)
		t.dead--
	}
	clear(t.order[len(left):])
	t.order = left
	return runs
}
