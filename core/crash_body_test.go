package core_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/storage"
)

// This file adds shared bodies to the ledger, the crash model's reference copy of storage. A shared body is stored once
// for several queues, in a reference-counted group of bodies called a segment.
//
// Two rules must hold after every Change:
//   - A segment's count equals the number of message records that refer to it, including those of deleted queues.
//   - Every referenced body exists.
//
// To validate the model, bugs were deliberately added to:
//   - reference counting (deletes, dead-lettering, leases loaded from storage, deleted queues, restarts)
//   - body reads and writes
//   - segment removal (too early, too many segments, or never)
//   - segment reuse after a restart
//   - the thresholds for sharing a body
//
// Each of these bugs but one was caught within 20 random seeds. The exception needed 51 seeds. That bug left a segment
// in storage forever if the segment was already unreferenced when it stopped accepting new bodies.
//
// body_test.go covers the cases that the model does not reach:
//   - removing a segment that a later commit batch touches
//   - a lease rebuilt from a receipt
//   - copies rejected by a full queue

// ledgerSegment models a body segment.
type ledgerSegment struct {
	stored bool // the reference count has been written
	count  uint64
	refs   uint64 // number of records that reference the segment
	bodies map[core.Seq][]byte
}

// A published body is stored once and shared if it has at least minSharedBytes and goes to at least minSharedCopies
// queues. See FORMAT.md.
const (
	minSharedBytes  = 512
	minSharedCopies = 4
)

func (l *ledger) segment(segment core.QID) *ledgerSegment {
	b := l.segments[segment]
	if b == nil {
		b = &ledgerSegment{bodies: map[core.Seq][]byte{}}
		l.segments[segment] = b
	}
	return b
}

func cloneSegments(of map[core.QID]*ledgerSegment) map[core.QID]*ledgerSegment {
	out := make(map[core.QID]*ledgerSegment, len(of))
	for segment, b := range of {
		c := *b
		c.bodies = maps.Clone(b.bodies)
		out[segment] = &c
	}
	return out
}

// bodyEdit applies an edit to a shared body or body segment.
func (l *ledger) bodyEdit(e *change.Edit) (err error) {
	switch e.Kind {
	case change.EditPutBody:
		b := l.segment(e.QID)
		if b.bodies[e.Seq] != nil {
			return errors.New("edit writes a shared body that already exists")
		}
		if last := slices.Max(append(slices.Collect(maps.Keys(l.segments)), 0)); last > e.QID {
			return fmt.Errorf("edit writes a body to an old segment, although the newer segment %d already exists", last)
		}
		b.bodies[e.Seq] = bytes.Clone(e.Value)
	case change.EditDropBody:
		for _, q := range l.queues {
			for ref, m := range q.bodies {
				if m.shares && m.body == e.Seq {
					return fmt.Errorf("edit deletes a shared body, but message %v still refers to it", ref)
				}
			}
		}
		delete(l.segment(e.QID).bodies, e.Seq)
	case change.EditPutSegment:
		b := l.segment(e.QID)
		b.stored = true
		b.count, err = core.DecodeSegment(e.Value)
	case change.EditReapSegments:
		if e.QID > core.QID(e.Seq) {
			return errors.New("edit deletes an empty range of body segments")
		}
		for segment, b := range l.segments {
			if segment < e.QID || segment > core.QID(e.Seq) {
				continue
			}
			if b.refs > 0 {
				return fmt.Errorf("edit deletes body segment %d, but %d messages still refer to it", segment, b.refs)
			}
			for s := range b.bodies {
				l.reaped = append(l.reaped, core.Ref{QID: segment, Seq: s})
			}
			delete(l.segments, segment)
		}
	}
	return err
}

// updateRefs adjusts the reference count of m's body segment after m was added or removed. It does nothing if m's body
// is not shared.
func (l *ledger) updateRefs(m *ledgerMessage, added bool) error {
	if !m.shares {
		return nil
	}
	b := l.segments[m.segment]
	switch {
	case b == nil || b.bodies[m.body] == nil:
		return fmt.Errorf("message refers to body %d of segment %d, but that body does not exist", m.body, m.segment)
	case added:
		b.refs++
	default:
		b.refs--
	}
	return nil
}

// checkSegments checks each body segment's stored reference count against the number of messages that refer to the
// segment.
func (l *ledger) checkSegments() error {
	for segment, b := range l.segments {
		if !b.stored || b.count != b.refs {
			return fmt.Errorf("segment %d has reference count %d (stored=%t), but %d records refer to it", segment, b.count, b.stored, b.refs)
		}
	}
	return nil
}

// whole returns a message record that includes its body. If the body is shared, whole appends it to the record.
func (l *ledger) whole(record []byte) ([]byte, error) {
	segment, s, ok := core.RecordRef(record)
	if !ok {
		return record, nil
	}
	b := l.segments[segment]
	if b == nil || b.bodies[s] == nil {
		return nil, fmt.Errorf("body %d of segment %d does not exist", s, segment)
	}
	return slices.Concat(record, b.bodies[s]), nil
}

// withBodies returns a copy of c in which each reference to a shared body is filled in, so that every message record
// contains its body. Call it before applying c to the ledger.
func (l *ledger) withBodies(c *change.Change) (*change.Change, error) {
	var after *ledger
	shown := &change.Change{Time: c.Time, Edits: slices.Clone(c.Edits)}
	for i := range shown.Edits {
		e := &shown.Edits[i]
		switch e.Kind {
		case change.EditPutBody:
			if after == nil {
				after = &ledger{segments: cloneSegments(l.segments)}
			}
			after.segment(e.QID).bodies[e.Seq] = e.Value
		case change.EditPutMessage:
			from := l
			if after != nil {
				from = after
			}
			var err error
			if e.Value, err = from.whole(e.Value); err != nil {
				return nil, fmt.Errorf("edit %d on %v: %w", i, e.Ref, err)
			}
		}
	}
	return shown, nil
}

// checkShared checks that c shares a message body between queues if and only if the body is large enough
// (minSharedBytes) and goes to enough queues (minSharedCopies).
func (b *history) checkShared(c *change.Change) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	type shares struct {
		queues, shared int
		bodies         map[core.Seq]bool
		bytes          int
	}
	of := map[core.MessageID]*shares{}
	puts := map[core.Seq]int{}
	for i := range c.Edits {
		e := &c.Edits[i]
		switch e.Kind {
		case change.EditPutBody:
			puts[e.Seq] = 0
		case change.EditPutMessage:
			s, err := core.DecodeRecord(bytes.Clone(e.Value))
			if err != nil {
				return err
			}
			p := b.publishes[s.ID]
			if p == nil || s.DeadLetter.Reason != core.DeadLetterNone {
				continue
			}
			sh := of[s.ID]
			if sh == nil {
				sh = &shares{bodies: map[core.Seq]bool{}, bytes: len(p.msg.Body)}
				of[s.ID] = sh
			}
			sh.queues++
			if _, at, ok := core.RecordRef(e.Value); ok {
				sh.shared++
				sh.bodies[at] = true
				puts[at]++
			}
		}
	}
	for id, sh := range of {
		want := 0
		if sh.bytes >= minSharedBytes && sh.queues >= minSharedCopies {
			want = sh.queues
			b.shared++
		}
		if sh.shared != want || len(sh.bodies) > 1 {
			return fmt.Errorf("message %v (%d bytes) has %d copies, of which %d refer to %d shared bodies; want %d copies to share one body",
				id, sh.bytes, sh.queues, sh.shared, len(sh.bodies), want)
		}
	}
	for at, n := range puts {
		if n < minSharedCopies {
			return fmt.Errorf("body %d was stored as a shared body for only %d copies, fewer than minSharedCopies", at, n)
		}
	}
	return nil
}

// readSegments reads the body segments in db: their reference counts and their bodies. Storage has no way to list
// bodies, so readSegments looks up only the bodies that appear in the "known" ledger.
func readSegments(db *storage.DB, known *ledger) (map[core.QID]*ledgerSegment, error) {
	found := map[core.QID]*ledgerSegment{}
	var bad error
	err := db.Segments(func(segment core.QID, v []byte) bool {
		b := &ledgerSegment{stored: true, bodies: map[core.Seq][]byte{}}
		b.count, bad = core.DecodeSegment(v)
		found[segment] = b
		return bad == nil
	})
	for segment, b := range known.segments {
		for s := range b.bodies {
			v, e := db.Body(segment, s)
			err = errors.Join(err, e)
			if v != nil && found[segment] != nil {
				found[segment].bodies[s] = v
			}
		}
	}
	for _, r := range known.reaped[max(0, len(known.reaped)-20):] {
		v, e := db.Body(r.QID, r.Seq)
		err = errors.Join(err, e)
		if v != nil {
			err = errors.Join(err, fmt.Errorf("deleted body %v reappeared", r))
		}
	}
	return found, errors.Join(err, bad)
}

// sameSegments reports whether the stored segments match the ledger's.
func sameSegments(found, want map[core.QID]*ledgerSegment) bool {
	return maps.EqualFunc(found, want, func(a, b *ledgerSegment) bool {
		return a.stored == b.stored && a.count == b.count && maps.EqualFunc(a.bodies, b.bodies, bytes.Equal)
	})
}

// checkReaped checks that the engine has removed all unused body segments. Only the current segment, which still
// accepts new bodies, may remain. Call checkReaped only when all queues are empty.
func (w *crashDriver) checkReaped() {
	w.tap.withLedgers(func(_, l *ledger) {
		if len(l.segments) > 1 {
			w.failf("%d body segments remain although all queues are empty", len(l.segments))
		}
		for segment, b := range l.segments {
			if core.Seq(segment) < w.tap.firstSeq {
				w.failf("body segment %d from before the last restart was never removed: %d references, %d bodies", segment, b.refs, len(b.bodies))
			}
		}
	})
}
