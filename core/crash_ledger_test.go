package core_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// ledger holds the data that the crash test expects storage to contain. It builds that data by applying the edits of
// each Change to plain maps.
type ledger struct {
	queues   map[core.QID]*ledgerQueue // includes deleted and purged queues whose data has not been removed yet
	names    map[string]core.QID
	reaps    map[core.QID]bool
	dedup    map[dedupRow][]byte
	records  map[string][]byte
	where    map[core.MessageID]core.Ref // location of each message, except those published to topics
	segments map[core.QID]*ledgerSegment
	reaped   []core.Ref // shared bodies that have been deleted; the QID field holds the segment ID
	time     int64
}

// ledgerQueue holds the data stored under one QID. A queue gets a new QID when it is purged or recreated.
type ledgerQueue struct {
	record []byte // the encoded queue record; nil once the queue is purged or deleted
	name   string
	id     core.QID
	cfg    settings.QueueConfig
	state  []byte
	lanes  map[core.Place][]byte
	bodies map[core.Ref]*ledgerMessage
	states map[core.Ref]ledgerDelivery
}

// ledgerMessage is a stored message.
type ledgerMessage struct {
	record  []byte
	id      core.MessageID
	at      int64
	expires int64
	counted int64
	copy    bool // published to a topic or in a side queue, so the same ID may appear in several queues

	shares  bool   // the body is stored in a body segment
	whole   []byte // the message record with its shared body filled in
	segment core.QID
	body    core.Seq
}

// ledgerDelivery is a delivery record and the number of times it was written. That number matters because Pebble's
// SingleDelete may be used only on a record that was written exactly once.
type ledgerDelivery struct {
	core.MessageState
	sets int
	term uint32 // term in which the record was first written
}

type dedupRow struct {
	minute uint32
	qid    core.QID
	hash   [16]byte
}

func newLedger() *ledger {
	return &ledger{
		queues: map[core.QID]*ledgerQueue{}, names: map[string]core.QID{}, reaps: map[core.QID]bool{},
		dedup: map[dedupRow][]byte{}, records: map[string][]byte{}, where: map[core.MessageID]core.Ref{}, segments: map[core.QID]*ledgerSegment{},
	}
}

func (l *ledger) clone() *ledger {
	c := &ledger{
		queues: make(map[core.QID]*ledgerQueue, len(l.queues)), names: maps.Clone(l.names), reaps: maps.Clone(l.reaps),
		dedup: maps.Clone(l.dedup), records: maps.Clone(l.records), where: maps.Clone(l.where), time: l.time,
		segments: cloneSegments(l.segments), reaped: slices.Clone(l.reaped),
	}
	for qid, s := range l.queues {
		d := *s
		d.lanes, d.bodies, d.states = maps.Clone(s.lanes), maps.Clone(s.bodies), maps.Clone(s.states)
		c.queues[qid] = &d
	}
	return c
}

func (l *ledger) queue(q core.QID) *ledgerQueue {
	s := l.queues[q]
	if s == nil {
		s = &ledgerQueue{lanes: map[core.Place][]byte{}, bodies: map[core.Ref]*ledgerMessage{}, states: map[core.Ref]ledgerDelivery{}}
		l.queues[q] = s
	}
	return s
}

// apply updates the ledger with the edits of a Change. It returns an error if an edit breaks the rules of the storage
// interface. The term argument identifies the run of the engine that made the Change.
func (l *ledger) apply(c *change.Change, term uint32) error {
	if c.Time < l.time {
		return fmt.Errorf("the timestamps of consecutive Changes decreased from %d to %d", l.time, c.Time)
	}
	l.time = c.Time
	for i := range c.Edits {
		e := &c.Edits[i]
		if err := l.edit(e, term); err != nil {
			return fmt.Errorf("edit %d of kind %d on %v: %w", i, e.Kind, e.Ref, err)
		}
	}
	return nil
}

func (l *ledger) edit(e *change.Edit, term uint32) error {
	var s *ledgerQueue
	if e.Kind != change.EditPutBody && e.Kind != change.EditDropBody && e.Kind != change.EditPutSegment && e.Kind != change.EditReapSegments {
		s = l.queue(e.QID)
	}
	switch e.Kind {
	case change.EditPutMessage:
		return l.putMessage(s, e)
	case change.EditDropMessage:
		m := s.bodies[e.Ref]
		if m == nil {
			return errors.New("the edit deletes a message that is not stored")
		}
		delete(s.bodies, e.Ref)
		if l.where[m.id] == e.Ref {
			delete(l.where, m.id)
		}
		return l.updateRefs(m, false)
	case change.EditPutBody, change.EditDropBody, change.EditPutSegment, change.EditReapSegments:
		return l.bodyEdit(e)
	case change.EditPutState:
		return s.putState(e, term)
	case change.EditDropState:
		m, ok := s.states[e.Ref]
		if !ok && s.record != nil {
			return errors.New("edit deletes a delivery record that does not exist")
		}
		if e.Single && (m.sets != 1 || m.term != term) {
			return fmt.Errorf("Pebble's SingleDelete is safe only for a record written exactly once since the last restart; this one was written %d times, first in term %d", m.sets, m.term)
		}
		delete(s.states, e.Ref)
	case change.EditPutQueueState:
		s.state = bytes.Clone(e.Value)
	case change.EditPutLane:
		s.lanes[e.Place] = bytes.Clone(e.Value)
	case change.EditDropLane:
		delete(s.lanes, e.Place)
	case change.EditPutLaneEntry, change.EditDropLaneEntry: // core.Audit checks the lane index
	case change.EditRaiseFormat: // the ledger does not model the format version
	default:
		return l.catalogEdit(s, e)
	}
	return nil
}

func (l *ledger) putMessage(s *ledgerQueue, e *change.Edit) error {
	if s.bodies[e.Ref] != nil {
		return errors.New("edit writes a message that already exists")
	}
	whole, err := l.whole(e.Value)
	if err != nil {
		return err
	}
	stored, err := core.DecodeRecord(bytes.Clone(whole))
	if err != nil {
		return err
	}
	isCopy := len(stored.Topic) > 0 || isSideQueue(s.name)
	if at, ok := l.where[stored.ID]; ok && !isCopy {
		return fmt.Errorf("message %v is stored twice; the first copy is at %v", stored.ID, at)
	}
	m := &ledgerMessage{record: bytes.Clone(e.Value), whole: bytes.Clone(whole), id: stored.ID, at: stored.EnqueuedAt, expires: stored.ExpiresAt, counted: int64(len(stored.Body)), copy: isCopy}
	for _, a := range sentAttributes(&stored) {
		m.counted += int64(len(a.Name) + len(a.Type) + len(a.Value))
	}
	s.bodies[e.Ref] = m
	if !m.copy {
		l.where[stored.ID] = e.Ref
	}
	m.segment, m.body, m.shares = core.RecordRef(e.Value)
	return l.updateRefs(m, true)
}

func (s *ledgerQueue) putState(e *change.Edit, term uint32) error {
	old, ok := s.states[e.Ref]
	if !ok {
		old.term = term
	}
	if e.State.Receives < old.Receives {
		return fmt.Errorf("receive count decreased from %d to %d", old.Receives, e.State.Receives)
	}
	if e.State.Receives > old.Receives+1 && ok {
		return fmt.Errorf("receive count jumped from %d to %d", old.Receives, e.State.Receives)
	}
	s.states[e.Ref] = ledgerDelivery{MessageState: e.State, sets: old.sets + 1, term: old.term}
	return nil
}

func (l *ledger) catalogEdit(s *ledgerQueue, e *change.Edit) (err error) {
	switch e.Kind {
	case change.EditPutQueue:
		s.record = bytes.Clone(e.Value)
		s.name, s.id, s.cfg, err = core.DecodeStoredQueue(s.record)
	case change.EditDropQueue:
		s.record, s.state = nil, nil
		for _, m := range s.bodies {
			if !m.copy {
				delete(l.where, m.id)
			}
		}
	case change.EditPutName:
		l.names[string(e.Key)] = e.QID
	case change.EditDropName:
		delete(l.names, string(e.Key))
	case change.EditPutDedup:
		l.dedup[dedupRow{e.Minute, e.QID, [16]byte(e.Key)}] = bytes.Clone(e.Value)
	case change.EditDropDedup:
		maps.DeleteFunc(l.dedup, func(r dedupRow, _ []byte) bool { return r.minute < e.Minute })
	case change.EditPutReap:
		l.reaps[e.QID] = true
	case change.EditDropReap:
		delete(l.reaps, e.QID)
	case change.EditReapQueue:
		if s.record != nil {
			return errors.New("edit removes the data of a queue that still exists")
		}
		for r, m := range s.bodies {
			if m.shares {
				return fmt.Errorf("edit removes a queue's data while its message %v still refers to body segment %d", r, m.segment)
			}
		}
		clear(s.lanes)
		clear(s.bodies)
		clear(s.states)
	case change.EditPutRecord:
		l.records[string(e.Key)] = bytes.Clone(e.Value)
	case change.EditDropRecord:
		delete(l.records, string(e.Key))
	default:
		return errors.New("unknown kind")
	}
	return err
}

// check verifies the invariants of every queue that c touches. The invariants must hold after every Change, because the
// node can crash between any two Changes.
func (l *ledger) check(c *change.Change) error {
	touched := map[core.QID]bool{}
	for i := range c.Edits {
		if l.queues[c.Edits[i].QID] != nil {
			touched[c.Edits[i].QID] = true
		}
	}
	if err := l.checkSegments(); err != nil {
		return err
	}
	for qid := range touched {
		if err := l.checkQueue(qid); err != nil {
			return fmt.Errorf("queue %d (%s): %w", qid, l.queue(qid).name, err)
		}
	}
	return nil
}

func (l *ledger) checkQueue(qid core.QID) error {
	s := l.queue(qid)
	if s.record == nil {
		if n := len(s.bodies) + len(s.states) + len(s.lanes); n > 0 && !l.reaps[qid] {
			return fmt.Errorf("a purged or deleted queue left data that is not scheduled for cleanup: %d messages, delivery records %v, lanes %v", len(s.bodies), s.states, s.lanes)
		}
		return nil
	}
	if l.names[s.name] != qid {
		return fmt.Errorf("the queue's name is stored with a different queue ID, %d", l.names[s.name])
	}
	for r := range s.states {
		if s.bodies[r] == nil {
			return fmt.Errorf("message %v has a delivery record but is not stored", r)
		}
	}
	if s.state == nil {
		if len(s.bodies) > 0 {
			return fmt.Errorf("the queue has %d messages but no stored queue state", len(s.bodies))
		}
		return nil
	}
	st, err := core.DecodeQueueState(s.state)
	if err != nil {
		return err
	}
	if err := s.checkCounts(&st); err != nil {
		return err
	}
	if err := s.checkCursors(&st); err != nil {
		return err
	}
	return s.checkLanes()
}

// checkCounts counts the queue's messages and compares the totals with the counters stored in st.
func (s *ledgerQueue) checkCounts(st *record.QueueState) error {
	var want record.QueueState
	oldest := int64(0)
	for r, m := range s.bodies {
		want.Messages++
		want.Bytes += m.counted
		if m.shares {
			want.Shared++
		}
		_, received := s.states[r]
		if received {
			want.Received++
		}
		if r.Place.Kind == core.PlaceDelayed && !received {
			want.Delayed++
		}
		if oldest == 0 || m.at < oldest {
			oldest = m.at
		}
	}
	if st.Messages != want.Messages || st.Bytes != want.Bytes || st.Received != want.Received || st.Delayed != want.Delayed || st.Shared != want.Shared {
		return fmt.Errorf("queue state has messages=%d bytes=%d received=%d delayed=%d shared=%d, but a recount gives %d, %d, %d, %d, %d",
			st.Messages, st.Bytes, st.Received, st.Delayed, st.Shared, want.Messages, want.Bytes, want.Received, want.Delayed, want.Shared)
	}
	if oldest != 0 && (st.OldestAt == 0 || st.OldestAt > oldest) || oldest == 0 && st.OldestAt != 0 {
		return fmt.Errorf("OldestAt is %d, but the oldest message was enqueued at %d", st.OldestAt, oldest)
	}
	return nil
}

// checkCursors checks that every message before its lane's cursor has a delivery record. The cursor marks where the
// undelivered messages start, so an earlier message without a record would never be delivered.
func (s *ledgerQueue) checkCursors(st *record.QueueState) error {
	for r := range s.bodies {
		if _, ok := s.states[r]; ok {
			if r.Place.Kind == core.PlaceTail && r.Seq < st.OldState {
				return fmt.Errorf("message %v has a delivery record, but QueueState.OldState says that no message before sequence number %d has one", r, st.OldState)
			}
			continue
		}
		cursor := st.Cursor
		switch r.Place.Kind {
		case core.PlaceDelayed:
			if r.Place.N < st.DueCursor || r.Place.N == st.DueCursor && r.Seq < st.DueSeq {
				return fmt.Errorf("the cursor for delayed messages (due time %d, seq %d) skipped message %v, which has no delivery record", st.DueCursor, st.DueSeq, r)
			}
			continue
		case core.PlacePriority, core.PlaceGroup:
			b := s.lanes[r.Place]
			if b == nil {
				return fmt.Errorf("message %v is stored, but its lane has no lane record", r)
			}
			var err error
			if cursor, _, err = core.DecodeLaneState(b); err != nil {
				return err
			}
		}
		if r.Seq < cursor {
			return fmt.Errorf("the lane's cursor (sequence number %d) skipped message %v, which has no delivery record", cursor, r)
		}
	}
	return nil
}

// checkLanes checks that every non-empty lane has a record and that each record's count is correct.
func (s *ledgerQueue) checkLanes() error {
	counts := map[core.Place]int64{}
	for r := range s.bodies {
		if r.Place.Kind == core.PlacePriority || r.Place.Kind == core.PlaceGroup {
			counts[r.Place]++
		}
	}
	for p, b := range s.lanes {
		_, n, err := core.DecodeLaneState(b)
		if err != nil {
			return err
		}
		if n != counts[p] {
			return fmt.Errorf("lane %v has a stored count of %d, but holds %d messages", p, n, counts[p])
		}
	}
	for p := range counts {
		if s.lanes[p] == nil {
			return fmt.Errorf("lane %v holds messages, but storage has no lane record for it", p)
		}
	}
	return nil
}

// leaving reports whether the next receive would drop or dead-letter the message instead of delivering it. That happens
// if the message has expired or has failed too many times.
func (s *ledgerQueue) leaving(r core.Ref, now int64) bool {
	m, p := s.bodies[r], &s.cfg.Redelivery
	keep := s.cfg.Retention.Milliseconds()
	return m.expires != 0 && m.expires <= now || keep > 0 && m.at+keep <= now ||
		p.DeadLetterQueue != "" && p.MaxReceives > 0 && int(s.states[r].Failures) >= p.MaxReceives
}

// delivered returns the FIFO messages that c marks as delivered with a visibility timeout. It omits deliveries to
// sessions. Call it before applying c.
func (l *ledger) delivered(c *change.Change) map[core.Ref]bool {
	delivered := map[core.Ref]bool{}
	for i := range c.Edits {
		e := &c.Edits[i]
		if e.Kind != change.EditPutState || l.queue(e.QID).cfg.Kind != settings.KindFIFO {
			continue
		}
		if e.State.Flags&change.StateSession == 0 && e.State.Receives > l.queue(e.QID).states[e.Ref].Receives {
			delivered[e.Ref] = true
		}
	}
	return delivered
}

// checkFIFOOrder checks that no FIFO message was delivered ahead of an earlier message of its group.
//
// It infers the delivery order from the stored delivery records. It skips deliveries to sessions: the engine writes
// those records after a delay, so they do not show the order.
func (l *ledger) checkFIFOOrder(delivered map[core.Ref]bool, b *history) error {
	for r := range delivered {
		if b.wasInSession(r) {
			continue
		}
		s := l.queue(r.QID)
		for other := range s.bodies {
			if other.Place == r.Place && other.Seq < r.Seq && !delivered[other] && !s.leaving(other, l.time) {
				return fmt.Errorf("FIFO message %v (state %+v) was delivered before the earlier message %v (state %+v) of its group", r, s.states[r], other, s.states[other])
			}
		}
	}
	return nil
}
