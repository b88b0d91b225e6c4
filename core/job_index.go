package core

import (
	"cmp"
	"context"
	"math"
	"sync"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/flow"
	"github.com/leasemq/broker/core/internal/paced"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/wait"
)

const (
	sweepBatch = 4096 // records that a sweep or a backfill changes in one commit

	// The pause after a sweep grows with the records that it kept, so that reading them takes little processor time.
	minSweepPause    = time.Minute
	sweepPausePerJob = time.Millisecond
	// maxSweepIdle limits how long a record remains if its message expires or is erased before it is due.
	maxSweepIdle = time.Hour
)

// jobIndex finds jobs by their IDs. A record is stored in the same commit as its message, but counts only while the message
// is pending. A background sweep deletes the other records, so the many ways in which a message can end need not know of them.
type jobIndex struct {
	engine      *Engine
	changed     chan struct{} // signaled when a sweep may have new work
	backfilling sync.Mutex    // keeps concurrent requests from each reading all delayed messages
}

func newJobIndex(e *Engine) *jobIndex { return &jobIndex{engine: e, changed: make(chan struct{}, 1)} }

func (x *jobIndex) wakeSweep() { wait.Signal(x.changed) }

// add stores the record of a message that the batch adds to q. The producer is its sender, unless d.job names one.
func (x *jobIndex) add(batch *commit.Batch, q *queue, d *pendingMessage, by *flow.Producer) {
	if x.engine.shard != HomeShard { // only that shard carries out actions on jobs
		return
	}
	j := *d.job
	j.holder = q.name
	j.ref = Ref{QID: q.journal.QID(), Place: d.lane, Seq: d.seq}
	if j.user == "" && by != nil && d.from != fromSchedule {
		j.user = by.Client.User
	}
	batch.PutSorted(j.put())
	x.wakeSweep()
}

// markImportedJobs finds the jobs among an operator's messages. An export does not say who has sent them.
func markImportedJobs(pending []pendingMessage, queueDelay time.Duration) {
	for i := range pending {
		d := &pending[i]
		if d.lane.Kind != PlaceDelayed || d.job != nil {
			continue
		}
		var s Stored
		if message.Decode(d.rec, &s) == nil && len(s.Topic) == 0 && s.SentAsJob(d.due, queueDelay) {
			d.job = &jobEntry{id: jobIDOf("", &s), unattributed: true}
		}
	}
}

// describe returns the record for a job in the named queue, without its place.
func (x *jobIndex) describe(holder string, s *Stored) *jobEntry {
	if holdsSchedules(holder) {
		schedule, _, ok := decodeSchedule(s)
		if !ok {
			return nil
		}
		user := cmp.Or(schedule.by, new(access.User))
		return &jobEntry{id: schedule.JobID(), queue: schedule.Queue, topic: schedule.Topic, user: user.Name}
	}
	j := &jobEntry{id: jobIDOf(holder, s), unattributed: true}
	if !isSchedulerQueue(holder) {
		return j
	}
	p := x.engine.scheduler.decodeDelayedPublish(s)
	if p == nil {
		return nil
	}
	j.topic = p.Topic
	j.user = p.by.principal.Name
	j.unattributed = false
	return j
}

// describeRecord is like describe for a message that is about to enter one of the scheduler's queues.
func (x *jobIndex) describeRecord(holder string, rec []byte) *jobEntry {
	var s Stored
	if message.Decode(rec, &s) != nil {
		return nil
	}
	return x.describe(holder, &s)
}

// walk visits the records whose names have the prefix, until visit fails.
func (x *jobIndex) walk(ctx context.Context, prefix string, visit func(*jobEntry) error) error {
	return x.walkFrom(ctx, prefix, "", visit)
}

// walkFrom is like walk, but skips the records whose IDs come before the given one.
func (x *jobIndex) walkFrom(ctx context.Context, prefix, id string, visit func(*jobEntry) error) (failure error) {
	err := paced.Walk(x.engine.store, prefix, prefix+id, func(name string, value []byte) bool {
		var j jobEntry
		if j, failure = decodeJobEntry(name, value); failure == nil {
			failure = cmp.Or(visit(&j), ctx.Err())
		}
		return failure == nil
	})
	return cmp.Or(err, failure)
}

// pending returns the message of a job without a shared body, or nil if the job has run or has been removed. A message in
// an ordinary queue has run as soon as it is due.
func (x *jobIndex) pending(j *jobEntry) (*Stored, error) {
	e := x.engine
	if !isSchedulerQueue(j.holder) && j.due() <= e.clock.Now() {
		return nil, nil
	}
	if qid, err := e.store.QueueID(j.holder); err != nil || qid != j.ref.QID { // a purged message is stored a while longer
		return nil, err
	}
	rec, err := e.store.Message(j.ref)
	if err != nil || rec == nil {
		return nil, err
	}
	s := &Stored{Seq: j.ref.Seq}
	return s, message.Decode(rec, s)
}

// write commits edits and waits for that, which keeps a long series of them from filling the memory.
func (x *jobIndex) write(ctx context.Context, edits []change.Edit) error {
	if len(edits) == 0 {
		return nil
	}
	done, err := x.engine.seq.Write(edits...)
	if err != nil {
		return err
	}
	return done.Await(ctx)
}

// renameSenders changes the senders of the jobs in ordinary queues, which only their records name. It calls renamed with the
// former sender of each.
func (x *jobIndex) renameSenders(ctx context.Context, newNames map[string]string, renamed func(string)) error {
	if len(newNames) == 0 {
		return nil
	}
	if err := x.engine.readBarrier(ctx); err != nil {
		return err
	}
	var puts []change.Edit
	err := x.walk(ctx, delayedRecordPrefix, func(j *jobEntry) error {
		if name, ok := newNames[j.user]; ok && !isSchedulerQueue(j.holder) {
			renamed(j.user)
			j.user = name
			puts = append(puts, j.put())
		}
		if len(puts) < sweepBatch {
			return nil
		}
		defer func() { puts = puts[:0] }()
		return x.write(ctx, puts)
	})
	if err != nil {
		return err
	}
	return x.write(ctx, puts)
}

// sweep deletes unused records until the engine stops.
func (x *jobIndex) sweep() {
	e := x.engine
	e.life.Sleep(minSweepPause, nil)
	for !e.life.Stopped() {
		kept, firstDue, err := x.sweepOnce(e.life.Hooks)
		if err != nil {
			e.life.LogError("cannot delete the records of finished jobs", err)
		}
		e.life.Sleep(minSweepPause+time.Duration(kept)*sweepPausePerJob, nil)
		idle := maxSweepIdle
		if kept > 0 {
			idle = min(idle, time.Duration(firstDue-e.clock.Now())*time.Millisecond)
		} else if err == nil {
			idle = math.MaxInt64
		}
		e.life.Sleep(idle, x.changed)
	}
}

// sweepOnce deletes the records of the jobs that are not pending. It returns how many remain, and when the first is due.
func (x *jobIndex) sweepOnce(ctx context.Context) (kept int, firstDue int64, _ error) {
	defer x.engine.store.HoldCache()()
	var drops []change.Edit
	err := x.walk(ctx, jobRecordPrefix, func(j *jobEntry) error {
		if s, err := x.pending(j); s != nil || err != nil { // a damaged message must not keep the other records
			kept++
			firstDue = clock.Earliest(firstDue, j.due())
			return nil
		}
		drops = append(drops, change.Edit{Kind: change.EditDropRecord, Key: j.appendName(nil)})
		if len(drops) < sweepBatch {
			return nil
		}
		defer func() { drops = drops[:0] }()
		return x.write(ctx, drops)
	})
	if err == nil {
		err = x.write(ctx, drops)
	}
	return kept, firstDue, err
}
