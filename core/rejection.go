package core

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
)

// One small request can reject any number of large messages, and moving them in its commit would need the memory for all of
// them. A settlement therefore moves only the small messages for which the commit has room. For the others, it stores a
// record.Rejection, and the queue's background task moves them. The settlement is still atomic and durable, because
// the record keeps the messages from being delivered, even after a restart.

// loadDeadLettersLocked loads the messages of the decisions that can move to a dead-letter queue at once. It returns the
// space that it has reserved for them, which the caller must pass to commit.Sequencer.ReleaseAdmission.
func (q *queue) loadDeadLettersLocked(decisions []decision) (reserved int) {
	for i := range decisions {
		d := &decisions[i]
		if d.to == nil {
			continue
		}
		le := &q.leases.Slab[d.index]
		// A memory queue ends with its session, which has been charged for the messages.
		if q.memory == nil {
			size := max(int(le.Size)+len(d.cause), commit.LargeOperationBytes) // the least that TryAdmit takes
			if size > maxBytesWithoutTurn || q.lastDeadLetterJobLocked() != nil || !q.engine.seq.TryAdmit(size) {
				break // later messages must not overtake this one
			}
			reserved += size
		}
		d.rec, _ = q.readDeadLetterLocked(le, d.to) // the background task handles an unreadable message
	}
	return reserved
}

// rejectLaterLocked sets the messages of the decisions aside. It stores one record.Rejection for each run of messages with the
// same reason and cause.
func (q *queue) rejectLaterLocked(batch *commit.Batch, decisions []decision) {
	for len(decisions) > 0 {
		r := record.Rejection{Queue: q.name, Reason: decisions[0].dead, Cause: decisions[0].cause}
		if q.rec.Config.Redelivery.DeadLetterQueue == "" {
			r.Fallback = decisions[0].to.name
		}
		for len(decisions) > 0 && decisions[0].dead == r.Reason && decisions[0].cause == r.Cause {
			i := decisions[0].index
			decisions = decisions[1:]
			le := &q.leases.Slab[i]
			if le.Session != nil {
				le.CountFailure() // matters only if the message must be kept after all
			}
			q.lanes.SetAside(i)
			le.InvalidateReceipts()
			q.journal.PutState(batch, le, le.StateAt(q.engine.clock.Now()))
			q.journal.TouchLane(batch, le.Lane)
			r.Seqs = append(r.Seqs, le.Seq)
		}
		name := record.RejectionName(q.journal.QID(), batch.TakeSeq())
		batch.Put(change.Edit{Kind: change.EditPutRecord, Key: []byte(name), Value: r.Append(nil)})
		q.deadLetterLaterLocked(&deadLetterJob{seqs: r.Seqs, record: name, storedIn: batch.Number()})
	}
}

// readRejection returns the record of a job, or the zero value if it has none. Waiting jobs do not keep their causes in
// memory, because no client is charged for them.
func (e *Engine) readRejection(job *deadLetterJob) (record.Rejection, error) {
	if job.record == "" {
		return record.Rejection{}, nil
	}
	if err := e.seq.ResultOf(job.storedIn).Await(context.Background()); err != nil {
		return record.Rejection{}, err
	}
	b, err := e.store.Record(job.record)
	r, decodeErr := record.DecodeRejection(b)
	if err = cmp.Or(err, decodeErr); errors.Is(err, ErrCorrupt) {
		// Trying again would hold up the queue's later dead letters, and any purge, forever.
		e.life.LogError("failed to read the cause of pending dead letters", err, "record", job.record)
		return record.Rejection{Reason: DeadLetterRejected}, nil
	}
	return r, err
}

// readRejectionsLocked returns the jobs for the queue's stored rejections, and the set of their messages. It skips a damaged
// record, whose messages are then delivered again.
func (q *queue) readRejectionsLocked() (jobs []*deadLetterJob, rejected map[Seq]bool, err error) {
	rejected = make(map[Seq]bool)
	err = q.engine.store.Records(record.RejectionPrefix(q.journal.QID()), "", func(name string, value []byte) bool {
		if r, err := record.DecodeRejection(value); err == nil {
			jobs = append(jobs, &deadLetterJob{seqs: r.Seqs, record: name})
			for _, s := range r.Seqs {
				rejected[s] = true
			}
		}
		return true
	})
	return jobs, rejected, err
}

// resumeRejections finds the queues that have stored rejections, and loads them in the background. Loading starts their tasks.
func (e *Engine) resumeRejections() error {
	byQueue := make(map[string][]string)
	err := e.store.Records(record.RejectionRecords, "", func(name string, value []byte) bool {
		if r, err := record.DecodeRejection(value); err != nil {
			e.life.LogError("failed to read pending dead letters", err, "record", name)
		} else {
			byQueue[r.Queue] = append(byQueue[r.Queue], name)
		}
		return true
	})
	e.life.Background("resume dead letters", func() {
		// A load can fail for a while, for example until the node has its lease.
		for ; len(byQueue) > 0 && !e.life.Stopped(); e.life.Sleep(maintenanceRetry, nil) {
			maps.DeleteFunc(byQueue, func(queue string, records []string) bool {
				return e.resumeRejectionsOf(queue, records) == nil
			})
		}
	})
	return err
}

// resumeRejectionsOf loads a queue, and deletes those of the given records whose messages are gone.
func (e *Engine) resumeRejectionsOf(name string, records []string) error {
	var obsolete []change.Edit
	inUse := "" // prefix of the records that the queue's task will delete
	err := e.withQueue(name, func(q *queue) error {
		if q.lastDeadLetterJobLocked() != nil {
			inUse = record.RejectionPrefix(q.journal.QID())
		}
		return nil
	})
	if err != nil && err != ErrNoQueue {
		return err
	}
	for _, r := range records {
		if inUse == "" || !strings.HasPrefix(r, inUse) {
			obsolete = append(obsolete, change.Edit{Kind: change.EditDropRecord, Key: []byte(r)})
		}
	}
	_, err = e.seq.Write(obsolete...)
	return err
}

// removeMessages calls remove, which purges or deletes the named queue, with the queue locked. It first waits until the
// rejected messages have left the queue, because their consumers expect them in the dead-letter queue. It returns ErrInUse
// as soon as the condition is false.
func (e *Engine) removeMessages(name string, condition func(*queue) bool, remove func(*queue) error) error {
	for {
		var last *deadLetterJob
		var waiting *queue
		e.queueUsage.changing.RLock()
		err := e.withQueueToEmpty(name, condition, func(q *queue) error {
			if last = q.lastDeadLetterJobLocked(); last == nil {
				return remove(q)
			}
			q.removals++ // stops delivery, so that no further message is rejected
			waiting = q
			return nil
		})
		e.queueUsage.changing.RUnlock()
		if last == nil {
			return err
		}
		defer waiting.endRemoval() // delivery must stay stopped during the next attempt
		select {
		case <-last.done:
		case <-e.life.Failed:
			return e.life.Err()
		case <-e.life.Draining:
			return ErrDraining
		}
	}
}

// endRemoval resumes the deliveries that removeMessages has stopped.
func (q *queue) endRemoval() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.removals--
	q.wakeAllLocked()
}
