package commit

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/wait"
)

// When a large message goes to many durable queues, its body is stored only once, and each queue's copy refers to it. A
// body is shared in this way if it has at least MinSharedBodyBytes bytes and the message has at least
// MinSharedBodyCopies copies. From largeSharedBodyBytes on, two copies are enough. The shared body is read only for
// delivery. Selectors, expiry and moves do not need it.
//
// Shared bodies are grouped into segments:
//   - A segment takes new bodies until it reaches maxSegmentBytes, a body is erased or the broker shuts down. It is then closed.
//   - A segment counts the copies that refer to it. Every Change keeps that count exact.
//   - The reaper removes a closed segment when its count reaches zero. Until then, a bodyCollection can delete the unused bodies.
const (
	MinSharedBodyBytes   = 512
	MinSharedBodyCopies  = 4
	largeSharedBodyBytes = 1 << 20
	maxSegmentBytes      = 4 << 20
)

// SharedBody is the body of a message that is being published to several queues.
type SharedBody struct {
	length int
	// detached is the stored form of a body that is in none of the copies' records, and is therefore always shared.
	detached []byte
	copies   int // number of copies accepted by durable queues
	// recs caches the results of Record, by the address of its argument. There can be several, because FIFO queues add a
	// group or deduplication ID.
	recs   map[*byte][]byte
	ref    message.BodyRef
	placed bool // the body has been written and ref is valid
}

// NewSharedBody returns a body of the given length that is at the end of each copy's record.
func NewSharedBody(length int) SharedBody { return SharedBody{length: length} }

// NewDetachedBody returns a body for message.DetachedRecord that consists of the given parts.
func NewDetachedBody(parts ...[]byte) *SharedBody {
	value := message.BodyValue(parts...)
	return &SharedBody{length: len(value) - 1, detached: value}
}

// Len returns the size of the body in bytes.
func (s *SharedBody) Len() int { return s.length }

// Detached returns the stored form of a result of NewDetachedBody, and otherwise nil.
func (s *SharedBody) Detached() []byte { return s.detached }

// AddCopy counts a copy that a stored queue has accepted.
func (s *SharedBody) AddCopy() { s.copies++ }

// Shared calls SharedBy for the copies that AddCopy has counted.
func (s *SharedBody) Shared() bool { return s.SharedBy(s.copies) }

// SharedBy reports whether the body is stored only once if the message has the given number of copies.
func (s *SharedBody) SharedBy(copies int) bool {
	largeCopies := copies > 1 && s.length >= largeSharedBodyBytes
	return s.detached != nil || copies >= MinSharedBodyCopies || largeCopies
}

// Record converts the encoded message rec to a form that refers to the shared body; see message.SharedRecord.
func (s *SharedBody) Record(rec []byte) []byte {
	if s.recs == nil {
		s.recs = make(map[*byte][]byte)
	}
	if s.recs[&rec[0]] == nil {
		s.recs[&rec[0]] = message.SharedRecord(rec, s.length)
	}
	return s.recs[&rec[0]]
}

// Place prepares one queue's copy of a message whose body is shared with other queues. It replaces the body in the
// encoded message rec with a reference to the shared body, and returns the shortened record.
//
// The first call also stores the shared body.
func (s *SharedBody) Place(batch *Batch, t *BodyStore, rec []byte) []byte {
	stored := rec
	value := s.detached
	if value == nil {
		at := len(rec) - s.length - 1
		stored = rec[:at]
		value = rec[at:]
	}
	if !s.placed {
		s.placed = true
		s.ref.Set(t.add(batch, value))
	}
	message.RecordRef(rec).Set(s.ref.Segment(), s.ref.Seq())
	return stored
}

// BodyStore tracks body segments and their reference counts. It is guarded by the sequencer lock.
type BodyStore struct {
	seq    *Sequencer
	wakeup chan struct{} // wakes the Reaper

	bytes atomic.Int64 // sum of bodySegment.bytes; may be read without the lock

	byID  map[change.QID]*bodySegment
	order []*bodySegment // sorted by ID
	// open is the segment to which new bodies are added. It is created when first needed.
	open     *bodySegment
	dead     int // number of segments that are marked dead and await removal
	maxBytes int // size at which a segment closes
	marked   int // bodies that the current bodyCollection has marked

	eraseFrom change.QID // the value of record.EraseFrom, or 0
}

// NewBodyStore returns the store for the bodies that seq commits. Call it once, before Sequencer.Run. A segment closes
// at segmentBytes, or at the default size if that is 0.
func NewBodyStore(seq *Sequencer, segmentBytes int) *BodyStore {
	seq.bodies = &BodyStore{
		seq:      seq,
		wakeup:   make(chan struct{}, 1),
		byID:     make(map[change.QID]*bodySegment),
		maxBytes: cmp.Or(segmentBytes, maxSegmentBytes),
	}
	return seq.bodies
}

// bodySegment is a set of shared bodies that are deleted together. Its ID is the sequence number of its first body.
type bodySegment struct {
	id    change.QID
	live  int64 // reference count
	bytes int   // size of the bodies; an estimate if they were added before the engine started
	dead  bool  // the segment can be removed: it is closed, and the removal of its last reference is durable

	kept          int           // references that the current operation removes without leaving a body unused
	released      bool          // a reference has been removed since the last bodyCollection
	mayHaveUnused bool          // a reference may have been removed since the segment was last swept
	collectable   bool          // the next bodyCollection includes the segment
	erase         eraseState    // see BodyStore.Erase
	collected     bool          // a body without references may have been deleted
	marks         *segmentMarks // nil unless the segment is being collected

	deltaBatch uint64
	deltaIndex int
}

// segmentDelta is a segment's reference count at the end of a batch.
type segmentDelta struct {
	e    *bodySegment
	live int64
}

// add appends a body to the open segment and returns its location.
func (t *BodyStore) add(batch *Batch, value []byte) (change.QID, change.Seq) {
	s := batch.TakeSeq()
	if e := t.open; e != nil && (e.bytes >= t.maxBytes || e.bytes+len(value) > maxSegmentBytes+largeSharedBodyBytes) {
		t.closeSegment(batch)
	}
	if t.open == nil {
		t.open = &bodySegment{id: change.QID(s)}
		t.byID[t.open.id] = t.open
		t.order = append(t.order, t.open)
	}
	t.resize(t.open, t.open.bytes+len(value))
	batch.Put(change.Edit{Kind: change.EditPutBody, Ref: change.Ref{QID: t.open.id, Seq: s}, Value: value})
	return t.open.id, s
}

// closeSegment closes the open segment.
func (t *BodyStore) closeSegment(batch *Batch) {
	// If all its messages are already deleted, the segment can be removed now. However, markDead checks only the segments
	// that a batch lists. Add 0 to the reference count to get this segment listed.
	batch.touchSegment(t.open, 0)
	t.open = nil
}

// Bytes returns the size of all shared bodies, which is partly an estimate. It needs no lock.
func (t *BodyStore) Bytes() int64 { return t.bytes.Load() }

func (t *BodyStore) resize(seg *bodySegment, bytes int) {
	t.bytes.Add(int64(bytes - seg.bytes))
	seg.bytes = bytes
}

// Holds reports whether a body that was stored earlier can still take new references. The caller has begun a batch.
func (t *BodyStore) Holds(ref *message.BodyRef) bool {
	seg := t.byID[ref.Segment()]
	return seg != nil && seg.live > 0 && !seg.collected
}

// refer adds a reference to a body.
func (t *BodyStore) refer(batch *Batch, ref *message.BodyRef) {
	t.addRefs(batch, ref.Segment(), 1)
	t.mark(ref)
}

// keep announces that a reference to a body that is still in use will be removed. That is no reason for a bodyCollection.
func (t *BodyStore) keep(ref *message.BodyRef) {
	if seg := t.byID[ref.Segment()]; seg != nil {
		seg.kept++
	}
}

// addRefs adds n to a segment's reference count. If the segment is missing or the count would become negative, the data
// is corrupt. addRefs then logs an error and changes nothing.
func (t *BodyStore) addRefs(batch *Batch, id change.QID, n int64) {
	seg := t.byID[id]
	if seg == nil || seg.live+n < 0 {
		t.seq.life.Log.Error("inconsistent reference count for shared bodies", "segment", uint64(id), "references", n)
		return
	}
	if n < 0 && seg.kept > 0 {
		seg.kept--
	} else if n < 0 {
		seg.released = true
		seg.mayHaveUnused = true
	}
	if n > 0 && seg.marks != nil {
		seg.marks.added = true
	}
	batch.touchSegment(seg, n)
}

// touchSegment adds n to a segment's reference count and records the result in the batch.
func (batch *Batch) touchSegment(e *bodySegment, n int64) {
	e.live += n
	if e.deltaBatch != batch.n {
		e.deltaBatch = batch.n
		e.deltaIndex = len(batch.segments)
		batch.segments = append(batch.segments, segmentDelta{e: e})
	}
	batch.segments[e.deltaIndex].live = e.live
}

// putSegments appends the edits that store the updated reference counts.
func (batch *Batch) putSegments() {
	arena := make([]byte, 0, (1+binary.MaxVarintLen64)*len(batch.segments))
	for i := range batch.segments {
		from := len(arena)
		arena = record.AppendSegment(arena, batch.segments[i].live)
		batch.change.Edits = append(batch.change.Edits, change.Edit{
			Kind:  change.EditPutSegment,
			Ref:   change.Ref{QID: batch.segments[i].e.id},
			Value: arena[from:len(arena):len(arena)],
		})
	}
}

// markDead runs when a batch becomes durable. It marks a segment for removal if all of these are true:
//   - The batch left the segment with no references.
//   - The segment takes no new bodies.
//   - No later batch changes the segment.
//
// It wakes the Reaper if any segment awaits removal.
func (t *BodyStore) markDead(batch *Batch) {
	for i := range batch.segments {
		if e := batch.segments[i].e; e.live == 0 && e != t.open && e.deltaBatch == batch.n && !e.dead {
			e.dead = true
			t.dead++
		}
	}
	if t.dead > 0 {
		wait.Signal(t.wakeup)
	}
}

// Load reads the stored segments and their reference counts. New bodies are never added to these segments.
func (t *BodyStore) Load(store change.Store) error {
	from, err := readEraseFrom(store)
	if err != nil {
		return err
	}
	t.eraseFrom = from
	var bad error
	err = store.Segments(func(id change.QID, value []byte) bool {
		var live int64
		if live, bad = record.DecodeSegment(value); bad != nil {
			bad = fmt.Errorf("body segment %d: %w", id, bad)
			return false
		}
		seg := &bodySegment{id: id, live: live, dead: live == 0, mayHaveUnused: true, collectable: true}
		if t.eraseFrom != 0 && id >= t.eraseFrom {
			seg.erase = eraseDue
		}
		t.resize(seg, maxSegmentBytes)
		t.byID[id] = seg
		t.order = append(t.order, seg)
		if seg.dead {
			t.dead++
		}
		return true
	})
	return cmp.Or(err, bad)
}

// takeDead returns segments that are marked for removal, and stops tracking them. The caller deletes them from storage.
// Adjacent segments are merged into ranges of IDs, and at most limit ranges are returned.
func (t *BodyStore) takeDead(limit int) (runs []change.Ref) {
	left := t.order[:0]
	inRun := false
	for _, e := range t.order {
		switch {
		case !e.dead:
			inRun = false
		case inRun:
			runs[len(runs)-1].Seq = change.Seq(e.id)
		case len(runs) < limit:
			inRun = true
			runs = append(runs, change.Ref{QID: e.id, Seq: change.Seq(e.id)})
		}
		if !inRun {
			left = append(left, e)
			continue
		}
		delete(t.byID, e.id)
		t.resize(e, 0)
		t.dead--
	}
	clear(t.order[len(left):])
	t.order = left
	return runs
}
