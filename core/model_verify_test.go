package core_test

import (
	"errors"
	"slices"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// verify peeks at every queue and compares its messages with the model. It allows for messages that have expired or
// have moved to a dead-letter queue.
func (r *modelRun) verify() {
	for _, q := range r.queues {
		// Call Stats only to load the queue into memory. Once loaded, the queue looks for messages to dead-letter.
		_, _ = r.n.client.Stats(r.t.Context(), q.name)
	}
	synctest.Wait()
	now := r.now()
	shown := make(map[*mMessage]bool)
	for _, q := range r.queues {
		if !q.exists {
			continue
		}
		for _, p := range r.peekAll(q) {
			m := q.bySeq(p.Seq)
			if m == nil {
				m = r.moved(q, &p.Stored, p.Seq, now)
			}
			r.sameContent(m, &p.Stored)
			r.sameState(m, &p, now)
			shown[m] = true
		}
	}
	for _, q := range r.queues {
		for _, m := range slices.Clone(q.msgs) {
			if !shown[m] {
				r.missing(m, now)
			}
		}
	}
	r.verifiedAt = now
}

func (r *modelRun) peekAll(q *mQueue) []core.Peeked {
	const limit = 20
	var all []core.Peeked
	pos := core.PeekPos{}
	for {
		got, next, err := r.n.client.Peek(r.t.Context(), q.name, pos, limit)
		if err != nil {
			r.failf("peek %s: %v", q.name, err)
		}
		all = append(all, got...)
		if next == pos || len(got) == 0 || len(got) < limit && r.steps%4 != 0 {
			// A partial page normally ends the listing. In every fourth test step, the loop goes on until a page is
			// empty.
			return all
		}
		pos = next
	}
}

// missing handles a message that is in the model but no longer in its queue. The engine must have had a reason to drop
// the message, such as expiry. Otherwise the test fails.
func (r *modelRun) missing(m *mMessage, now int64) {
	q := m.q
	switch {
	case q.cfg().Overflow == settings.OverflowDropOldest && m.mayBeReady(now):
	case r.exhausted(m, r.verifiedAt) && m.mayBeReady(now) && r.mayBeDroppedFrom(r.dlqOf(q), m, now):
	case m.expired(now):
		if d := r.dlqOf(q); d != nil && q.cfg().ExpiredToDLQ && m.seq != 0 {
			if !r.mayBeDroppedFrom(d, m, now) && m.dead.Reason != core.DeadLetterExpired {
				r.failf("message %s expired in %s but is not in dead-letter queue %s; message %+v, source config %+v, dead-letter config %+v; last verified at time %d, now %d", m.body, q.name, d.name, m, q.cfg(), d.cfg(), r.verifiedAt, now)
			}
		}
	default:
		r.failf("message %s disappeared at time %d, and the model finds no reason for that; model queue: %v", m.body, now, q)
	}
	r.finish(m, r.possibleOutcomes(m, now)...)
}

// mayBeDroppedFrom reports whether dead-letter queue d may have dropped m before the test could see m there. Between
// two calls to r.verify, a message can arrive in d and then expire or be dropped to make room.
func (r *modelRun) mayBeDroppedFrom(d *mQueue, m *mMessage, now int64) bool {
	keep := d.cfg().Retention.Milliseconds()
	return d.cfg().Overflow == settings.OverflowDropOldest || m.expires != 0 && m.expires <= now || keep > 0 && (m.sentAt+keep <= now && !d.fifo() || r.verifiedAt+keep <= now)
}

// sameState compares a peeked message's delivery state with the model.
func (r *modelRun) sameState(m *mMessage, p *core.Peeked, now int64) {
	got, want := p.State, m.state
	if !m.received {
		if got != (core.MessageState{}) || p.InFlight {
			r.failf("message %s was never received, but Peek reports delivery state %+v", m.body, got)
		}
		return
	}
	if m.unsure(now) {
		return
	}
	held := m.status == mLeased && !m.mayBeReady(now)
	if p.InFlight != !m.mayBeReady(now) {
		r.failf("peek of %s reports InFlight=%v, which contradicts the model %+v at time %d", m.body, p.InFlight, m, now)
	}
	if !held || m.owner != nil {
		got.VisibleAt, want.VisibleAt = 0, 0
	}
	if !held {
		got.Flags, want.Flags = 0, 0
	}
	if got != want {
		r.failf("peek of %s reports state %+v, want %+v", m.body, got, want)
	}
}

// checkStats compares Stats with the model.
func (r *modelRun) checkStats() {
	now := r.now()
	for _, q := range r.queues {
		st, err := r.n.client.Stats(r.t.Context(), q.name)
		if !q.exists {
			if err != core.ErrNoQueue {
				r.failf("Stats of the nonexistent queue %s returned %v, want ErrNoQueue", q.name, err)
			}
			continue
		}
		if err != nil {
			r.failf("stats of %s: %v", q.name, err)
		}
		want := core.QueueStats{OldestAt: st.OldestAt, Enqueued: st.Enqueued, Expired: st.Expired}
		least, loose := int64(0), false
		for _, m := range q.msgs {
			switch {
			case m.expired(now), m.seq == 0, q.cfg().Overflow == settings.OverflowDropOldest, r.exhausted(m, now):
				// The engine may already have removed this message, so the model cannot predict the exact counts.
				loose = true
				continue
			case m.unsure(now):
				loose = true
			case !m.mayBeReady(now) && m.received:
				want.InFlight++
				if m.status == mHidden {
					want.Backoff++
				}
			case !m.mayBeReady(now) && !m.received:
				want.Delayed++
			default:
				want.Ready++
			}
			want.Messages++
			want.Bytes += m.size
			if least == 0 || m.sentAt < least {
				least = m.sentAt
			}
		}
		for _, w := range r.waiters {
			if w.q == q {
				want.Waiters++
			}
		}
		if st.Waiters != want.Waiters || !loose && st != want {
			r.failf("stats of %s are %+v, want %+v", q.name, st, want)
		}
		if st.Messages < want.Messages || st.Messages > 0 && st.OldestAt == 0 || least != 0 && st.OldestAt > least {
			r.failf("stats of %s are %+v, want at least as many messages as in %+v and OldestAt no later than %d", q.name, st, want, least)
		}
	}
}

// recount counts the data in storage and compares the totals with the stored counters and with the model. It then calls
// core.Audit to check the engine's in-memory state.
func (r *modelRun) recount() {
	r.verify()
	time.Sleep(150 * time.Millisecond) // leases held by sessions are stored after a short delay; wait for that
	r.quiesce()
	r.verify()
	refs := make(map[core.QID]uint64)
	for _, q := range r.queues {
		qid, err := r.n.db.QueueID(q.name)
		if err != nil || (qid != 0) != q.exists {
			r.failf("queue %s has stored ID %d (error %v), want a nonzero ID only if the queue exists", q.name, qid, err)
		}
		if qid != 0 {
			r.recountQueue(q, qid, refs)
		}
		r.recountHistory(q, refs)
	}
	r.recountSegments(refs)
	r.checkTopics()
	if err := core.Audit(r.n.engine); err != nil {
		r.failf("engine audit failed: %v; model queues: %v", err, r.queues)
	}
}

// recountSegments checks each body segment's stored reference count. The refs argument holds the counts found by
// scanning the existing queues.
//
// The stored count may be higher while messages of deleted or purged queues are waiting to be removed.
func (r *modelRun) recountSegments(refs map[core.QID]uint64) {
	removed := false
	err := r.n.db.Reaps(func(core.QID) bool {
		removed = true
		return false
	})
	err = errors.Join(err, r.n.db.Segments(func(segment core.QID, v []byte) bool {
		n, err := core.DecodeSegment(v)
		if err != nil || n < refs[segment] || !removed && n > refs[segment] {
			r.failf("segment %d has reference count %d, but %d records refer to it (error %v)", segment, n, refs[segment], err)
		}
		delete(refs, segment)
		return true
	}))
	if err != nil || len(refs) > 0 {
		r.failf("stored messages refer to body segments that do not exist: %v (read error: %v)", refs, err)
	}
}

// refers reports whether the body of a stored message is shared between queues. For a shared body, it increments the
// reference count of the body's segment in refs.
func (r *modelRun) refers(q *mQueue, rec []byte, refs map[core.QID]uint64) bool {
	segment, body, ok := core.RecordRef(rec)
	if !ok {
		return false
	}
	refs[segment]++
	if v, err := r.n.db.Body(segment, body); err != nil || v == nil {
		r.failf("%s: body %d of segment %d does not exist: %v", q.name, body, segment, err)
	}
	return true
}

func (r *modelRun) recountQueue(q *mQueue, qid core.QID, refs map[core.QID]uint64) {
	db := r.n.db
	var st record.QueueState
	b, err := db.QueueState(qid)
	if err == nil && b != nil {
		st, err = core.DecodeQueueState(b)
	}
	if err != nil {
		r.failf("read the queue state of %s: %v", q.name, err)
	}
	states := make(map[core.Ref]core.MessageState)
	if err := db.States(core.Ref{QID: qid}, func(ref core.Ref, st core.MessageState) bool {
		states[ref] = st
		return true
	}); err != nil {
		r.failf("read the delivery records of %s: %v", q.name, err)
	}
	lanes := make(map[core.Place]core.Seq)
	counts := make(map[core.Place]int64)
	if err := db.Lanes(qid, core.Place{}, func(p core.Place, v []byte) bool {
		cursor, n, err := core.DecodeLaneState(v)
		if err != nil || n <= 0 {
			r.failf("lane %v of queue %s has a stored message count of %d (error %v), want a positive count", p, q.name, n, err)
		}
		lanes[p], counts[p] = cursor, n
		return true
	}); err != nil {
		r.failf("read the lanes of %s: %v", q.name, err)
	}
	want := record.QueueState{
		Cursor: st.Cursor, DueCursor: st.DueCursor, DueSeq: st.DueSeq, OldState: st.OldState, IndexFrom: st.IndexFrom,
		Ordinal: st.Ordinal, Watermark: st.Watermark, OldestAt: st.OldestAt, Received: int64(len(states)),
	}
	bodies := 0
	if err := walk(db, qid, func(ref core.Ref, rec []byte) {
		bodies++
		want.Messages++
		want.Bytes += core.CountedBytes(rec)
		if r.refers(q, rec, refs) {
			want.Shared++
			want.SharedBytes += int64(message.RecordRef(rec).Length())
		}
		_, recorded := states[ref]
		delete(states, ref)
		passed := false
		switch ref.Place.Kind {
		case core.PlaceTail:
			passed = ref.Seq < st.Cursor
			if recorded && ref.Seq < st.OldState {
				r.failf("queue %s: message %d has a delivery record, but according to QueueState.OldState no message below sequence number %d has one", q.name, ref.Seq, st.OldState)
			}
		case core.PlaceDelayed:
			passed = ref.Place.N < st.DueCursor || ref.Place.N == st.DueCursor && ref.Seq < st.DueSeq
			if !recorded {
				want.Delayed++
			}
		default:
			passed = ref.Seq < lanes[ref.Place]
			counts[ref.Place]--
		}
		if passed && !recorded {
			r.failf("queue %s: message %v lies before the read cursor but has no delivery record, so it would never be delivered; queue state: %+v", q.name, ref, st)
		}
		if q.bySeq(ref.Seq) == nil {
			r.failf("%s: message %v is in storage but not in the model", q.name, ref)
		}
	}); err != nil {
		r.failf("read the messages of %s: %v", q.name, err)
	}
	for p, n := range counts {
		if n != 0 {
			r.failf("%s: the stored message count of lane %v is off by %d", q.name, p, n)
		}
	}
	if len(states) != 0 || bodies != len(q.msgs) || st != want {
		r.failf("%s: storage has %d messages, want %d; delivery records without a message: %v; queue state is %+v, want %+v", q.name, bodies, len(q.msgs), states, st, want)
	}
}
