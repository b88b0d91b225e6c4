package core

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/flow"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/paced"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// jobRecordPrefix starts the name of a job's record. The layout is in storage/FORMAT.md.
	jobRecordPrefix = clientRecordPrefix + "$jobs/"
	// Schedules have a range of their own, so that listing them does not read the records of delayed messages. It includes
	// those of operators, although these are not jobs.
	delayedRecordPrefix  = jobRecordPrefix + "d"
	scheduleRecordPrefix = jobRecordPrefix + "s"

	sweepBatch = 4096 // records that a sweep or a backfill changes in one commit

	// The pause after a sweep grows with the records that it kept, so that reading them takes little processor time.
	minSweepPause    = time.Minute
	sweepPausePerJob = time.Millisecond
	// maxSweepIdle limits how long a record remains if its message expires or is erased before it is due.
	maxSweepIdle = time.Hour
)

// jobEntry is the record that leads from a job's ID to its stored message.
type jobEntry struct {
	id     string
	holder string // the queue that stores the message
	ref    Ref
	// queue or topic is the destination if holder is one of the scheduler's queues.
	queue, topic string
	user         string // the sender
	unattributed bool   // the sender is unknown
}

// delayedPrefix and schedulePrefix return the start of the names of the records with the given job ID.
func delayedPrefix(id string) string  { return delayedRecordPrefix + id + "\x00" }
func schedulePrefix(id string) string { return scheduleRecordPrefix + id + "\x00" }

func (j *jobEntry) due() int64 { return int64(j.ref.Place.N) }

func (j *jobEntry) target() Target {
	if isScheduleQueue(j.holder) {
		return Target{Queue: j.queue, Topic: j.topic}
	}
	return Target{Queue: j.holder}
}

func (j *jobEntry) appendName(b []byte) []byte {
	if isRepeatQueue(j.holder) {
		b = append(b, scheduleRecordPrefix...)
	} else {
		b = append(b, delayedRecordPrefix...)
	}
	b = append(b, j.id...)
	var seq [8]byte
	binary.BigEndian.PutUint64(seq[:], uint64(j.ref.Seq))
	return hex.AppendEncode(append(b, 0), seq[:])
}

func (j *jobEntry) put() change.Edit {
	const fixedBytes = 56
	texts := len(j.id) + len(j.holder) + len(j.queue) + len(j.topic) + len(j.user)
	b := j.appendName(make([]byte, 0, fixedBytes+texts))
	n := len(b)
	b = append(b, clientRecordVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(j.ref.QID))
	b = binary.AppendUvarint(b, j.ref.Place.N)
	b = change.AppendBool(b, j.unattributed)
	for _, text := range [...]string{j.holder, j.queue, j.topic, j.user} {
		b = change.AppendString(b, text)
	}
	return change.Edit{Kind: change.EditPutRecord, Key: b[:n:n], Value: b[n:]}
}

// dropIn makes a transaction delete the record.
func (j *jobEntry) dropIn(tx *Tx) error {
	return tx.DropRecord(string(j.appendName(nil)[len(clientRecordPrefix):]))
}

func decodeJobEntry(name string, value []byte) (j jobEntry, _ error) {
	id, digits, _ := strings.Cut(name[min(len(name), len(delayedRecordPrefix)):], "\x00")
	seq, err := strconv.ParseUint(digits, 16, 64)
	r := change.Reader{Rest: value}
	version := r.Byte()
	j.id = id
	j.ref = Ref{QID: QID(r.Uint64()), Place: Place{Kind: PlaceDelayed, N: r.Uvarint()}, Seq: Seq(seq)}
	j.unattributed = r.Byte() == 1
	for _, text := range [...]*string{&j.holder, &j.queue, &j.topic, &j.user} {
		*text = string(r.Bytes())
	}
	if err != nil || r.Failed || version != clientRecordVersion {
		return j, fmt.Errorf("decode the record of a job: %w", ErrCorrupt)
	}
	return j, nil
}

// readJobEntry returns the record of a message in the named queue whose job has the given ID, or nil.
func readJobEntry(store change.RecordReader, holder, id string, seq Seq) (*jobEntry, error) {
	name := string((&jobEntry{id: id, holder: holder, ref: Ref{Seq: seq}}).appendName(nil))
	value, err := store.Record(name)
	if err != nil || value == nil {
		return nil, err
	}
	j, err := decodeJobEntry(name, value)
	return &j, err
}

// jobIDOf returns the job ID that a message in the named queue has if it is a job.
func jobIDOf(holder string, s *Stored) string {
	if isRepeatQueue(holder) {
		schedule, _, _ := decodeSchedule(s)
		return schedule.JobID()
	}
	return message.JobID(s.ID, slices.Collect(s.AttributeViews))
}

// jobIndex finds jobs by their IDs. A record is stored in the same commit as its message, but counts only while the message
// is pending. A background sweep deletes the other records, so the many ways in which a message can end need not know of them.
type jobIndex struct {
	engine  *Engine
	changed chan struct{} // signaled when a sweep may have new work
	// aliases is nil until indexSchedules has finished. Version 0.2.0 gave schedules other names than their senders'
	// JMSMessageIDs, so it maps those IDs to the names.
	aliases     atomic.Pointer[map[string]string]
	backfilling sync.Mutex // keeps concurrent requests from each reading all delayed messages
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
	if isRepeatQueue(holder) {
		schedule, _, ok := decodeSchedule(s)
		if !ok {
			return nil
		}
		user := cmp.Or(schedule.by, new(access.User))
		return &jobEntry{id: schedule.JobID(), queue: schedule.Queue, topic: schedule.Topic, user: user.Name}
	}
	j := &jobEntry{id: jobIDOf(holder, s), unattributed: true}
	if !isScheduleQueue(holder) {
		return j
	}
	p := x.engine.schedule.decode(s)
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
	if !isScheduleQueue(j.holder) && j.due() <= e.clock.Now() {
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
		if name, ok := newNames[j.user]; ok && !isScheduleQueue(j.holder) {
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

// loadCompleteness finds out whether backfill can skip the delayed messages. Call it before the first commit, with the
// value of record.SeqLimit. An error only causes a needless backfill.
func (x *jobIndex) loadCompleteness(limit Seq) {
	e := x.engine
	if e.shard != HomeShard {
		return
	}
	if limit == 0 {
		isNew := true
		err := e.store.Names("", "", func(string, QID) bool {
			isNew = false
			return false
		})
		e.seq.JobsIndexed.Store(isNew && err == nil)
		return
	}
	indexedBelow, _ := record.ReadSeq(e.store, record.JobsIndexedBelow)
	e.seq.JobsIndexed.Store(indexedBelow == limit)
}

// backfill adds the records for jobs that an earlier release has stored or run. It reads the delayed messages only once after
// such a release has been the primary, or after a salvage.
func (x *jobIndex) backfill(ctx context.Context) error {
	e := x.engine
	if err := x.indexSchedules(ctx); err != nil {
		return err
	}
	x.backfilling.Lock()
	defer x.backfilling.Unlock()
	if e.seq.JobsIndexed.Load() {
		return nil
	}
	defer e.store.HoldCache()()
	err := x.backfillQueues(ctx, "", map[string]string{})
	if err == nil {
		e.seq.JobsIndexed.Store(true)
		x.wakeSweep()
	}
	return err
}

// indexSchedules is like backfill, but only for schedules. Each engine reads them once.
func (x *jobIndex) indexSchedules(ctx context.Context) error {
	e := x.engine
	if e.shard != HomeShard {
		return errScheduleShard
	}
	if x.aliases.Load() != nil {
		return e.life.CheckServing()
	}
	aliases := map[string]string{}
	if err := x.backfillQueues(ctx, repeatQueue, aliases); err != nil {
		return err
	}
	x.aliases.Store(&aliases)
	return nil
}

// backfillQueues adds the missing records for the queues whose names have the prefix.
func (x *jobIndex) backfillQueues(ctx context.Context, prefix string, aliases map[string]string) (failure error) {
	err := x.engine.store.Names(prefix, "", func(name string, qid QID) bool {
		failure = x.backfillQueue(ctx, name, qid, aliases)
		return failure == nil
	})
	return cmp.Or(err, failure)
}

func (x *jobIndex) backfillQueue(ctx context.Context, holder string, qid QID, aliases map[string]string) error {
	e := x.engine
	from := uint64(e.clock.Now())
	if isScheduleQueue(holder) {
		from = 0
	}
	queueDelay := sync.OnceValue(func() time.Duration {
		q, _ := e.Catalog().Describe(holder) // the records of a deleted queue do not count
		return q.Config.Delay
	})
	var puts []change.Edit
	var failure error
	err := e.store.Delayed(qid, from, 0, lanes.MaxDueTime, func(due uint64, seq Seq, rec []byte) bool {
		var s Stored
		if message.Decode(rec, &s) != nil {
			return true // a damaged message cannot be delivered either
		}
		isCopy := len(s.Topic) > 0 && !isScheduleQueue(holder) // its job ended when the topic got the message
		if !isRepeatQueue(holder) && (isCopy || !s.SentAsJob(int64(due), queueDelay())) {
			return true
		}
		j := x.describe(holder, &s)
		if j == nil {
			return true
		}
		if _, isJMS := s.Envelope(); isJMS {
			if sent := message.JobID(s.ID, slices.Collect(s.AttributeViews)); sent != j.id {
				aliases[sent] = j.id
			}
		}
		j.holder = holder
		j.ref = Ref{QID: qid, Place: Place{Kind: PlaceDelayed, N: due}, Seq: seq}
		var known *jobEntry
		if known, failure = readJobEntry(e.store, holder, j.id, seq); failure == nil && (known == nil || known.ref != j.ref) {
			puts = append(puts, j.put())
		}
		if len(puts) == sweepBatch {
			failure = x.write(ctx, puts)
			puts = puts[:0]
		}
		return failure == nil
	})
	if err := cmp.Or(err, failure, ctx.Err()); err != nil {
		return err
	}
	return x.write(ctx, puts)
}

// rescheduleJob returns the edit, if any, that keeps a message's record valid when the message moves to another due time.
func rescheduleJob(store change.RecordReader, holder string, rec []byte, to Ref) ([]change.Edit, error) {
	var s Stored
	if err := message.Decode(rec, &s); err != nil {
		return nil, err
	}
	j, err := readJobEntry(store, holder, jobIDOf(holder, &s), to.Seq)
	if err != nil || j == nil {
		return nil, err
	}
	j.ref = to
	return []change.Edit{j.put()}, nil
}
