package commit

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/crash"
)

const (
	// minCollectSegments is the amount of possible garbage that justifies a collection, in full segments.
	minCollectSegments = 4
	// maxMarks limits the bodies that one collection marks. Further segments wait for the next.
	maxMarks = 256 << 10
	// A collection works for collectSlice, and then pauses for collectPause.
	collectSlice, collectPause = 10 * time.Millisecond, 40 * time.Millisecond
)

// segmentMarks records which bodies of a segment a collection has found to be in use.
type segmentMarks struct {
	bodies     map[change.Seq]struct{}
	bytes      int   // their total size
	references int64 // that were found or added
	added      bool  // a reference was added, and may be counted twice
	erase      bool  // see BodyStore.Erase
}

// A bodyCollection deletes the unused bodies from segments that a few messages keep alive (ADR 5). It marks the bodies
// that stored messages refer to, and deletes the others. A reference that is added meanwhile, as by a move, also marks
// its body.
type bodyCollection struct {
	*Reaper
	segments []*bodySegment // oldest first
	resumed  time.Time      // end of the latest pause
	damaged  bool           // a queue or a message could not be read
}

// CollectBodies runs a bodyCollection if there may be enough garbage.
func (rp *Reaper) CollectBodies() {
	rp.collecting.Lock()
	defer rp.collecting.Unlock()
	c := bodyCollection{Reaper: rp, segments: rp.bodies.beginMarking(), resumed: time.Now()}
	defer crash.Guard()
	err := c.run()
	if err != nil {
		rp.life.LogError("failed to remove unused shared bodies", err)
	}
	rp.bodies.endMarking(c.segments, err != nil)
}

// FreeBodies deletes all unused bodies now, and waits until that is durable.
func (rp *Reaper) FreeBodies() {
	batch, err := rp.seq.Begin()
	if err != nil {
		return // the engine has stopped
	}
	defer crash.Guard()
	rp.bodies.EraseUnused(batch)
	rp.seq.End()
	rp.seq.Flush()
	rp.CollectBodies()
	for some := true; some; {
		some, _ = rp.reapSegments()
	}
	rp.seq.Flush()
}

func (c *bodyCollection) run() error {
	if len(c.segments) == 0 {
		return nil
	}
	c.seq.Flush() // every earlier reference is now in the store
	if err := record.WalkQueues(c.store, c.markQueue); err != nil {
		return err
	}
	for _, seg := range c.segments {
		if err := c.sweep(seg); errors.Is(err, change.ErrCorrupt) {
			c.life.LogError("failed to read shared bodies", err, "segment", uint64(seg.id))
		} else if err != nil {
			return err
		}
		if err := c.pace(); err != nil {
			return err
		}
	}
	return nil
}

// pace limits the collection's share of a processor. It returns ErrStopped once the engine has stopped.
func (c *bodyCollection) pace() error {
	if time.Since(c.resumed) >= collectSlice {
		c.life.Sleep(collectPause, nil)
		c.resumed = time.Now()
	}
	if c.life.Stopped() {
		return change.ErrStopped
	}
	return nil
}

func (c *bodyCollection) markQueue(qid change.QID) error {
	st, err := record.ReadQueueState(c.store, qid)
	// A message gets its sequence number just before its body does, so no earlier one can refer to these segments.
	walk := ReapTask{
		qid:    qid,
		shared: st.Shared > 0,
		from:   change.Seq(c.segments[0].id) - 1,
		next:   change.Ref{Seq: min(st.OldState, st.Cursor)},
	}
	var found []message.BodyRef
	for {
		stopped := c.pace() // also after an error, because the collection continues past a damaged queue
		err = cmp.Or(err, stopped)
		if err != nil || !walk.shared {
			break
		}
		found = found[:0]
		err = walk.walkPage(c.store, func(_ change.Ref, rec []byte) {
			if message.CheckRecord(rec) != nil {
				c.damaged = true
			} else if ref := message.RecordRef(rec); ref != nil {
				found = append(found, *ref)
			}
		})
		c.seq.mu.Lock()
		for i := range found {
			c.bodies.mark(&found[i])
		}
		c.seq.mu.Unlock()
	}
	if errors.Is(err, change.ErrCorrupt) {
		c.damaged = true
		return nil
	}
	return err
}

// sweep deletes the bodies of a segment that are not marked.
func (c *bodyCollection) sweep(seg *bodySegment) error {
	c.seq.mu.Lock()
	wanted := c.fullyMarked(seg)
	c.seq.mu.Unlock()
	if !wanted {
		return nil
	}
	var stored []change.Seq
	err := c.store.SegmentBodies(seg.id, func(s change.Seq) bool {
		stored = append(stored, s)
		return true
	})
	if err != nil {
		return err
	}
	c.seq.Admit(0)
	batch, err := c.seq.Begin()
	if err != nil {
		return err
	}
	defer c.seq.End()
	if !c.fullyMarked(seg) {
		return nil
	}
	for _, s := range stored {
		if _, used := seg.marks.bodies[s]; !used {
			batch.Put(change.Edit{Kind: change.EditDropBody, Ref: change.Ref{QID: seg.id, Seq: s}})
		}
	}
	c.bodies.resize(seg, seg.marks.bytes)
	seg.collected = true
	seg.mayHaveUnused = seg.released
	seg.marks = nil
	return nil
}

// fullyMarked reports whether the marks account for every reference to the segment. If some data was unreadable, only an exact
// count proves that.
func (c *bodyCollection) fullyMarked(seg *bodySegment) bool {
	m := seg.marks
	return m != nil && seg.live > 0 && m.references >= seg.live && !(c.damaged && (m.added || seg.released))
}

// beginMarking chooses the segments for a collection. They lost a reference before the previous call, so consumers that keep up
// cause no collection.
func (t *BodyStore) beginMarking() (chosen []*bodySegment) {
	t.seq.mu.Lock()
	defer t.seq.mu.Unlock()
	bytes := 0
	for _, seg := range t.order {
		if seg.erase == eraseBlocked && seg.released {
			seg.erase = eraseDue
		}
		wanted := seg.collectable || seg.erase == eraseDue
		if wanted && seg.live > 0 && seg != t.open {
			chosen = append(chosen, seg)
			bytes = bytes + seg.bytes
		}
		seg.collectable = seg.collectable || seg.released
	}
	if bytes < minCollectSegments*t.maxBytes {
		chosen = slices.DeleteFunc(chosen, func(seg *bodySegment) bool { return seg.erase != eraseDue })
	}
	t.marked = 0
	for _, seg := range chosen {
		seg.released = false
		seg.collectable = false
		seg.marks = &segmentMarks{bodies: make(map[change.Seq]struct{}), erase: seg.erase != eraseNone}
		seg.erase = eraseNone
	}
	return chosen
}

// endMarking frees the marks that a collection has left, and stores what remains to be erased.
func (t *BodyStore) endMarking(chosen []*bodySegment, interrupted bool) {
	batch, err := t.seq.Begin()
	if err != nil {
		return // the engine has stopped
	}
	defer t.seq.End()
	for _, seg := range chosen {
		m := seg.marks
		seg.marks = nil
		switch {
		case m == nil || !m.erase: // nothing is left to erase
		case interrupted || m.added: // the next collection may succeed
			seg.erase = eraseDue
		case seg.erase == eraseNone:
			seg.erase = eraseBlocked
		}
	}
	t.advanceEraseFrom(batch)
}

// mark records a reference to a body, if its segment is being collected. A segment leaves the collection once three
// quarters of it are known to be in use, unless it is being erased.
func (t *BodyStore) mark(ref *message.BodyRef) {
	seg := t.byID[ref.Segment()]
	if seg == nil || seg.marks == nil {
		return
	}
	m := seg.marks
	m.references++
	if _, known := m.bodies[ref.Seq()]; known {
		return
	}
	m.bodies[ref.Seq()] = struct{}{}
	m.bytes += ref.Length()
	t.marked++
	dense := m.bytes >= seg.bytes/4*3 && !m.erase
	if dense || t.marked > maxMarks {
		t.marked -= len(m.bodies)
		seg.marks = nil
		seg.collectable = !dense
		if m.erase {
			seg.erase = eraseDue
		}
	}
}
