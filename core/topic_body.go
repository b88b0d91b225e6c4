package core

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// When a large message goes to many durable queues, its body is stored only once, and each queue's copy refers to it. A
// body is shared in this way if it has at least minShareBytes bytes and the message has at least minShareCopies copies.
// From largeShareBytes on, two copies are enough. The shared body is read only for delivery. Selectors, expiry and
// moves do not need it.
//
// Shared bodies are grouped into segments:
//   - A segment takes new bodies until it reaches maxSegmentBytes or the broker shuts down. It is then closed.
//   - A segment counts the copies that refer to it. Every Change keeps that count exact.
//   - The reaper removes a closed segment when its count reaches zero. Until then, a bodyCollection can delete the unused bodies.
const (
	minShareBytes   = 512
	minShareCopies  = 4
	largeShareBytes = 1 << 20
	maxSegmentBytes = 4 << 20
	// The copies for Subscriptions are detached from their body only from this size on, because each delivery then reads it from the store.
	minDetachBytes = 2 << 10
)

// readBody loads the shared body of s if needed. It returns false if the body was deleted concurrently.
func (e *Engine) readBody(s *Stored) (found bool, err error) {
	ref := s.BodyRef()
	if ref == nil || s.Body != nil {
		return true, nil
	}
	value, err := e.store.Body(ref.Segment(), ref.Seq())
	if err != nil || value == nil {
		return false, err
	}
	err = s.LoadBody(value)
	return err == nil, err
}

// sharedBody is the body of a message that is being published to several queues.
type sharedBody struct {
	length int
	// detached is the stored form of a body that is in none of the copies' records, and is therefore always shared.
	detached []byte
	copies   int // number of copies accepted by durable queues
	// recs caches the results of record, by the address of its argument. There can be several, because FIFO queues add a
	// group or deduplication ID.
	recs   map[*byte][]byte
	ref    message.BodyRef
	placed bool // the body has been written and ref is valid
}

// newDetachedBody returns a body for pendingMessage.encodeDetached that consists of the given parts.
func newDetachedBody(parts ...[]byte) *sharedBody {
	value := message.BodyValue(parts...)
	return &sharedBody{length: len(value) - 1, detached: value}
}

// encodeDetached sets d.rec and d.counted for a message like m whose body is the detached one with an insertion.
func (d *pendingMessage) encodeDetached(m Message, body *sharedBody, in message.Insertion, clk *clock.Clock) {
	m.Body = nil
	d.counted = int64(m.CountedBytes())
	d.encode(&m, clk)
	d.rec, d.share, d.shared = message.DetachedRecord(d.rec, body.length, in), body, true
	d.counted = message.CountedBytes(d.rec)
}

// shareBodies makes the copies of a message share one stored body, if enough queues have accepted a copy.
func shareBodies(parts []queueOps) {
	each := func(visit func(d *pendingMessage)) {
		for i := range parts {
			if parts[i].q.memory != nil {
				continue
			}
			for j := range parts[i].pending {
				d := &parts[i].pending[j]
				if d.share != nil && !d.shared && d.skip == skipNone && d.original == nil && d.sameAs == nil {
					visit(d)
				}
			}
		}
	}
	each(func(d *pendingMessage) { d.share.copies++ })
	each(func(d *pendingMessage) {
		if d.share.sharedBy(d.share.copies) {
			d.rec = d.share.record(d.rec)
			d.shared = true
		}
	})
}

// sharedBy reports whether the body is stored only once if the message has the given number of copies.
func (s *sharedBody) sharedBy(copies int) bool {
	return s.detached != nil || copies >= minShareCopies || copies > 1 && s.length >= largeShareBytes
}

// record converts the encoded message rec to a form that refers to the shared body; see message.SharedRecord.
func (s *sharedBody) record(rec []byte) []byte {
	if s.recs == nil {
		s.recs = make(map[*byte][]byte)
	}
	if s.recs[&rec[0]] == nil {
		s.recs[&rec[0]] = message.SharedRecord(rec, s.length)
	}
	return s.recs[&rec[0]]
}

// place prepares one queue's copy of a message whose body is shared with other queues. It replaces the body in the
// encoded message rec with a reference to the shared body, and returns the shortened record.
//
// The first call also stores the shared body.
func (s *sharedBody) place(batch *commitBatch, t *bodyStore, rec []byte) []byte {
	stored, value := rec, s.detached
	if value == nil {
		at := len(rec) - s.length - 1
		stored, value = rec[:at], rec[at:]
	}
	if !s.placed {
		s.placed = true
		s.ref.Set(t.add(batch, value))
	}
	message.RecordRef(rec).Set(s.ref.Segment(), s.ref.Seq())
	return stored
}

// bodyStore tracks body segments and their reference counts. It is guarded by the sequencer lock.
type bodyStore struct {
	log *slog.Logger
	seq *sequencer

	bytes atomic.Int64 // sum of bodySegment.bytes; may be read without the lock

	byID  map[QID]*bodySegment
	order []*bodySegment // sorted by ID
	// open is the segment to which new bodies are added. It is created when first needed.
	open     *bodySegment
	dead     int // number of segments that are marked dead and await removal
	maxBytes int // size at which a segment closes
	marked   int // bodies that the current bodyCollection has marked
}

// bodySegment is a set of shared bodies that are deleted together. Its ID is the sequence number of its first body.
type bodySegment struct {
	id    QID
	live  int64 // reference count
	bytes int   // size of the bodies; an estimate if they were added before the engine started
	dead  bool  // the segment can be removed: it is closed, and the removal of its last reference is durable

	released    bool          // a reference has been removed since the last bodyCollection
	collectable bool          // the next bodyCollection includes the segment
	collected   bool          // a body without references may have been deleted
	marks       *segmentMarks // nil unless the segment is being collected

	deltaBatch uint64
	deltaIndex int
}

// segmentDelta is a segment's reference count at the end of a batch.
type segmentDelta struct {
	e    *bodySegment
	live int64
}

// add appends a body to the open segment and returns its location.
func (t *bodyStore) add(batch *commitBatch, value []byte) (QID, Seq) {
	s := t.seq.takeSeq()
	if e := t.open; e != nil && (e.bytes >= t.maxBytes || e.bytes+len(value) > maxSegmentBytes+largeShareBytes) {
		t.open = nil
		// The segment is full and takes no more bodies. If all its messages are already deleted, it can be removed now.
		// However, markDead checks only the segments that a batch lists. Add 0 to the reference count to get this
		// segment listed.
		batch.touchSegment(e, 0)
	}
	if t.open == nil {
		t.open = &bodySegment{id: QID(s)}
		t.byID[t.open.id] = t.open
		t.order = append(t.order, t.open)
	}
	t.resize(t.open, t.open.bytes+len(value))
	batch.put(change.Edit{Kind: change.EditPutBody, Ref: Ref{QID: t.open.id, Seq: s}, Value: value})
	return t.open.id, s
}

func (t *bodyStore) resize(seg *bodySegment, bytes int) {
	t.bytes.Add(int64(bytes - seg.bytes))
	seg.bytes = bytes
}

// holds reports whether a body that was stored earlier can still take new references.
func (t *bodyStore) holds(ref *message.BodyRef) bool {
	seg := t.byID[ref.Segment()]
	return seg != nil && seg.live > 0 && !seg.collected
}

// refer adds a reference to a body.
func (t *bodyStore) refer(batch *commitBatch, ref *message.BodyRef) {
	t.addRefs(batch, ref.Segment(), 1)
	t.mark(ref)
}

// addRefs adds n to a segment's reference count. If the segment is missing or the count would become negative, the data
// is corrupt. addRefs then logs an error and changes nothing.
func (t *bodyStore) addRefs(batch *commitBatch, id QID, n int64) {
	seg := t.byID[id]
	if seg == nil || seg.live+n < 0 {
		t.log.Error("inconsistent reference count for shared bodies", "segment", uint64(id), "references", n)
		return
	}
	seg.released = seg.released || n < 0
	if n > 0 && seg.marks != nil {
		seg.marks.added = true
	}
	batch.touchSegment(seg, n)
}

// touchSegment adds n to a segment's reference count and records the result in the batch.
func (batch *commitBatch) touchSegment(e *bodySegment, n int64) {
	e.live += n
	if e.deltaBatch != batch.n {
		e.deltaBatch, e.deltaIndex = batch.n, len(batch.segments)
		batch.segments = append(batch.segments, segmentDelta{e: e})
	}
	batch.segments[e.deltaIndex].live = e.live
}

// putSegments appends the edits that store the updated reference counts.
func (batch *commitBatch) putSegments() {
	arena := make([]byte, 0, (1+binary.MaxVarintLen64)*len(batch.segments))
	for i := range batch.segments {
		from := len(arena)
		arena = record.AppendSegment(arena, batch.segments[i].live)
		batch.change.Edits = append(batch.change.Edits, change.Edit{
			Kind: change.EditPutSegment, Ref: Ref{QID: batch.segments[i].e.id}, Value: arena[from:len(arena):len(arena)],
		})
	}
}

// markDead runs when a batch becomes durable. It marks a segment for removal if all of these are true:
//   - The batch left the segment with no references.
//   - The segment takes no new bodies.
//   - No later batch changes the segment.
//
// It reports whether any segment awaits removal.
func (t *bodyStore) markDead(batch *commitBatch) bool {
	for i := range batch.segments {
		if e := batch.segments[i].e; e.live == 0 && e != t.open && e.deltaBatch == batch.n && !e.dead {
			e.dead = true
			t.dead++
		}
	}
	return t.dead > 0
}

// load reads the stored segments and their reference counts. New bodies are never added to these segments.
func (t *bodyStore) load(store change.Bodies) error {
	var bad error
	err := store.Segments(func(id QID, value []byte) bool {
		var live int64
		if live, bad = record.DecodeSegment(value); bad != nil {
			bad = fmt.Errorf("body segment %d: %w", id, bad)
			return false
		}
		seg := &bodySegment{id: id, live: live, dead: live == 0, collectable: true}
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
		t.resize(e, 0)
		t.dead--
	}
	clear(t.order[len(left):])
	t.order = left
	return runs
}
