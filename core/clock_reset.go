package core

import (
	"cmp"
	"errors"
	"log/slog"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/paced"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/internal/retained"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/wait"
)

// rewindRecord names the record that asks the next engine to set the time back. It holds the distance in milliseconds, encoded
// like a sequence number.
const rewindRecord = "clock-rewind"

// ErrClocksDisagree means that no majority of the nodes has the same wall-clock time.
var ErrClocksDisagree = errors.New("most nodes must be running and agree on the time; see 'broker cluster status'")

// ResetClock sets the broker's time to the wall clock, if they differ. The time of a running engine never goes backward, so
// the change takes effect when the next engine opens; see MustReopen.
func (e *Engine) ResetClock() error {
	s := e.ClockStatus()
	s.Offset += s.Advanced
	switch err := cmp.Or(e.life.CheckServing(), e.producersBlocked()); { // rewriting messages needs space
	case err != nil:
		return err
	case !s.Agreed:
		return ErrClocksDisagree
	case s.Offset == 0:
		return nil
	}
	edit := e.clock.State().Edit() // every start steps forward, but must know that this time has not passed
	if s.Offset > 0 {
		edit = record.PutSeq(rewindRecord, Seq(s.Offset.Milliseconds()))
	}
	done, err := e.seq.Write(edit)
	if err != nil {
		return err
	}
	defer wait.Signal(e.reopen)
	return done.Wait()
}

// MustReopen returns a channel that is signaled when the engine's owner must close it, so that a new engine can take over.
func (e *Engine) MustReopen() <-chan struct{} { return e.reopen }

// loadClock returns the stored state of the clock. It first completes a pending ResetClock, and updates o.Boot.
func loadClock(o *Options, log *slog.Logger) (clock.State, error) {
	state, stateErr := clock.ReadState(o.Store)
	distance, err := record.ReadSeq(o.Store, rewindRecord)
	if state.Restored {
		o.Boot.Clean = false // MarkRestored has closed the store cleanly, but a backup is like a store after a crash
	}
	if err = cmp.Or(stateErr, err); err != nil || distance == 0 {
		return state, err
	}
	r := rewind{
		store:     o.Store,
		committer: o.Committer,
		log:       log,
		clock:     state,
		from:      o.Boot.LastTime,
		to:        o.Boot.LastTime - int64(distance),
	}
	log.Warn("setting the broker time back", "from", time.UnixMilli(r.from).UTC(), "to", time.UnixMilli(r.to).UTC())
	if err := r.run(); err != nil {
		return state, err
	}
	state = state.Rewound(r.to)
	o.Boot.LastTime = r.to
	return state, commitNow(o.Committer, &change.Change{Time: r.to, Edits: append(r.edits,
		state.Edit(),
		// When the time returned to these IDs, they would discard new messages as duplicates.
		change.Edit{Kind: change.EditDropDedup, Minute: uint32(r.from/minuteMS) + 1},
		change.Edit{Kind: change.EditDropRecord, Key: []byte(rewindRecord)},
	)})
}

// A rewind corrects the stored times that are later than the correct time. Past events move to that time, and deadlines keep
// their distance from the present. The broker's time changes only with the last commit, so an interrupted rewind starts again.
// That second pass ends the visibility timeouts which the first has corrected.
type rewind struct {
	store     Store
	committer Committer
	log       *slog.Logger
	clock     clock.State
	from, to  int64 // the broker's time, and the correct time

	edits []change.Edit // not committed yet
	bytes int
	err   error
}

// run corrects the queues, the retained messages and the broadcasts. The last edits remain in r.edits.
func (r *rewind) run() error {
	if err := walkQueueRecords(r.store, r.queue); err != nil {
		return err
	}
	if err := r.skipDamage(r.retained()); err != nil {
		return err
	}
	if err := r.skipDamage(r.broadcasts()); err != nil {
		return err
	}
	return r.err
}

// add commits the edits atomically, and reports whether the rewind can continue.
func (r *rewind) add(edits ...change.Edit) bool {
	const editOverhead = 256
	for _, e := range edits {
		r.edits = append(r.edits, e)
		r.bytes += len(e.Value) + editOverhead
	}
	if r.err == nil && r.bytes >= commit.TargetBatchBytes {
		r.err = commitNow(r.committer, &change.Change{Time: r.from, Edits: r.edits})
		r.edits = nil
		r.bytes = 0
	}
	return r.err == nil
}

// deadline returns the corrected form of a deadline that is later than r.to.
func (r *rewind) deadline(at int64) int64 { return r.to + max(at-r.from, 0) }

func (r *rewind) queue(qid QID, q *record.Queue, st record.QueueState) error {
	if st.OldestAt > r.to || st.DueCursor >= uint64(r.to) {
		// A new delayed message that is due before the cursor would never be read.
		st.OldestAt = min(st.OldestAt, r.to)
		st.DueCursor = min(st.DueCursor, uint64(r.to))
		st.DueSeq = 0
		r.add(change.Edit{Kind: change.EditPutQueueState, Ref: Ref{QID: qid}, Value: st.Append(nil)})
	}
	if st.Messages == 0 {
		return r.err
	}
	if err := r.skipDamage(r.store.States(Ref{QID: qid}, r.deliveryRecord)); err != nil {
		return err
	}
	correct := func(ref Ref, rec []byte) bool { return r.message(q.Name, ref, rec) }
	if err := r.skipDamage(record.WalkMessages(r.store, qid, correct)); err != nil {
		return err
	}
	lane := func(p Place, value []byte) bool { return r.lane(Ref{QID: qid, Place: p}, value) }
	if err := r.skipDamage(r.store.Lanes(qid, Place{}, lane)); err != nil {
		return err
	}
	return r.err
}

// lane corrects the times that the lane index has copied from a group's oldest message.
func (r *rewind) lane(ref Ref, value []byte) bool {
	st, _ := record.DecodeLane(value) // a damaged lane is reported when it is used
	old := st.Head
	if old.EnqueuedAt <= r.to {
		return true
	}
	st.Head.EnqueuedAt = r.to
	st.Head.ExpiresAt = r.expiry(old.EnqueuedAt, old.ExpiresAt)
	edits := []change.Edit{{Kind: change.EditPutLane, Ref: ref, Value: st.Append(nil)}}
	record.MoveHead(ref, old, st.Head, 0, func(e change.Edit) { edits = append(edits, e) })
	return r.add(edits...)
}

// expiry returns the corrected end of a message's TTL, or 0 if it has none.
func (r *rewind) expiry(enqueuedAt, expiresAt int64) int64 {
	if expiresAt == 0 {
		return 0
	}
	return r.deadline(r.clock.AfterSteps(enqueuedAt, expiresAt))
}

// skipDamage logs and drops an error for unreadable data, which would otherwise fail every later start. Times that are not
// corrected only make messages late.
func (r *rewind) skipDamage(err error) error {
	if errors.Is(err, ErrCorrupt) {
		r.log.Error("failed to correct stored times", "error", err)
		return nil
	}
	return err
}

func (r *rewind) deliveryRecord(ref Ref, st MessageState) bool {
	if st.VisibleAt <= r.to && st.FirstReceived <= r.to {
		return true
	}
	st.VisibleAt = min(st.VisibleAt, r.deadline(st.VisibleAt))
	st.FirstReceived = min(st.FirstReceived, r.to)
	return r.add(change.Edit{Kind: change.EditPutState, Ref: ref, State: st})
}

func (r *rewind) message(queue string, ref Ref, rec []byte) bool {
	if rec = r.correct(rec); rec == nil {
		return true
	}
	next := ref
	var edits []change.Edit
	if ref.Place.Kind == PlaceDelayed {
		_, received, err := r.store.State(ref)
		if err == nil && !received { // a receipt names the due time
			next.Place.N = uint64(r.dueAfterRewind(rec, int64(ref.Place.N)))
			edits, err = rescheduleJob(r.store, queue, rec, next)
		}
		if err := r.skipDamage(err); r.err == nil {
			r.err = err
		}
	}
	// A message must not be overwritten, because its deletion removes only one version.
	return r.add(append(edits,
		change.Edit{Kind: change.EditDropMessage, Ref: ref},
		change.Edit{Kind: change.EditPutMessage, Ref: next, Value: rec},
	)...)
}

func (r *rewind) retained() error {
	var bad error
	err := paced.Walk(r.store, retained.Prefix, "", func(name string, rec []byte) bool {
		if bad = message.CheckRecord(rec); bad != nil {
			return false
		}
		rec = r.correct(rec)
		return rec == nil || r.add(change.Edit{Kind: change.EditPutRecord, Key: []byte(name), Value: rec})
	})
	return cmp.Or(err, bad)
}

func (r *rewind) broadcasts() error {
	all, err := record.ReadBroadcasts(r.store)
	for _, b := range all {
		b.Message = r.correct(b.Message)
		if b.Message != nil {
			r.add(b.Put(b.Encode()))
		}
	}
	return err
}

// correct returns a new message record with corrected times, or nil if rec needs no change or is damaged.
func (r *rewind) correct(rec []byte) []byte {
	var s Stored
	if message.EnqueuedAt(rec) <= r.to || message.Decode(rec, &s) != nil {
		return nil
	}
	s.ExpiresAt = r.expiry(s.EnqueuedAt, s.ExpiresAt)
	s.EnqueuedAt = r.to
	s.DeadLetter.FirstAt = min(s.DeadLetter.FirstAt, r.to)
	return message.Reencode(&s, int(message.CountedBytes(rec)))
}
