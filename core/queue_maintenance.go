package core

import (
	"cmp"
	"errors"
	"math"
	"time"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/crash"
)

// maintenanceRetry is the pause after background work has failed.
const maintenanceRetry = time.Second

// maintenance is the background work of one queue. It trims the queue, moves dead letters and expires messages, one batch
// of each in turn, and ends when nothing is left to do.
type maintenance struct {
	q    *queue
	wake chan struct{} // signaled when trim is set
	done chan struct{} // closed when the maintenance ends

	// The requested work is guarded by q.mu.
	trim, expire bool
	deadLetters  []*deadLetterJob // oldest first

	scan *expiryScan // the scan in progress, or nil; used only by its goroutine
}

// maintenanceLocked returns the queue's maintenance, starting it if necessary. The caller requests work before it unlocks the queue.
func (q *queue) maintenanceLocked() *maintenance {
	if q.maintenance == nil {
		q.maintenance = &maintenance{q: q, wake: make(chan struct{}, 1), done: make(chan struct{})}
		q.goLocked("maintain a queue", q.maintenance.run)
	}
	return q.maintenance
}

// deadLetterLaterLocked hands a job to the queue's maintenance.
func (q *queue) deadLetterLaterLocked(job *deadLetterJob) {
	job.done = make(chan struct{})
	t := q.maintenanceLocked()
	t.deadLetters = append(t.deadLetters, job)
}

// lastDeadLetterJobLocked returns the newest unfinished job of the queue's maintenance, or nil.
func (q *queue) lastDeadLetterJobLocked() *deadLetterJob {
	if q.maintenance == nil || len(q.maintenance.deadLetters) == 0 {
		return nil
	}
	return q.maintenance.deadLetters[len(q.maintenance.deadLetters)-1]
}

func (t *maintenance) run() {
	defer close(t.done)
	for {
		job, ok := t.next()
		if !ok {
			return
		}
		if t.q.lacksHistory() { // the change of settings that has started the maintenance may also have turned the history on
			t.q.engine.histories.create(t.q)
		}
		t.trimStep()
		if job != nil {
			t.deadLetterStep(job)
		}
		// In a FIFO queue, an expired message must not reach the dead-letter queue before earlier, rejected ones.
		behind := job != nil && t.q.config().Kind == settings.KindFIFO
		if t.scan != nil && !behind && !t.expireStep() {
			t.scan = nil
		}
	}
}

// next returns the oldest job, if any, and starts a requested scan. It returns false, which ends the maintenance, if there is no
// work or the engine has stopped.
func (t *maintenance) next() (job *deadLetterJob, ok bool) {
	q := t.q
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.expire && t.scan == nil {
		t.expire = false
		t.scan = new(expiryScan)
	}
	if len(t.deadLetters) > 0 {
		job = t.deadLetters[0]
	}
	if q.engine.life.Stopped() {
		return nil, false // q.maintenance stays set, so that no other starts
	}
	if job == nil && t.scan == nil && !t.trim {
		q.maintenance = nil
		return nil, false
	}
	return job, true
}

// trimStep drops one batch of messages if a trim has been requested. If the queue is still over its limits after that
// commit, queue.OnDurable requests the next.
func (t *maintenance) trimStep() {
	q := t.q
	q.mu.Lock()
	requested := t.trim
	t.trim = false
	dropped := requested && q.trimBatchLocked()
	q.mu.Unlock()
	if dropped {
		q.engine.seq.Flush()
	}
}

// deadLetterStep moves the next batch of the oldest job.
func (t *maintenance) deadLetterStep(job *deadLetterJob) {
	q := t.q
	life := t.q.engine.life
	err := t.moveNextDeadLetters(job)
	if err != nil {
		if !errors.Is(err, ErrNotPrimary) {
			life.LogError("failed to move dead letters", err, "queue", q.name)
			q.noteMoveFailure(err)
		}
		life.Sleep(maintenanceRetry, nil)
	} else if len(job.seqs) == 0 {
		q.mu.Lock()
		defer q.mu.Unlock()
		t.deadLetters[0] = nil
		t.deadLetters = t.deadLetters[1:]
		close(job.done)
	}
}

func (t *maintenance) moveNextDeadLetters(job *deadLetterJob) error {
	q := t.q
	largest := 0
	q.mu.Lock()
	if q.leases.DeadUndescribed > 0 {
		largest = maxBytesWithoutTurn + 1 // after a restart, finding the sizes loads messages that may be large
	}
	q.mu.Unlock()
	var b deadLetterBatch
	err := t.paced(largest, func() error {
		b = q.nextDeadLetters(job)
		return nil
	})
	if err != nil {
		return err
	}
	return t.paced(b.largest, func() error {
		_, err := q.moveDeadLetters(job, b)
		return err
	})
}

// expireStep drops or dead-letters the next batch of expired messages, and reports whether the scan continues.
//
// A batch ends before a large dead letter, and the next step waits for the store. No message is set aside during that wait,
// so receives and the queue's limits work as usual.
func (t *maintenance) expireStep() bool {
	q := t.q
	scan := t.scan
	err := t.paced(scan.stoppedAt, func() error {
		target := deadLetterTarget{q}
		keep := target.takesExpired()
		blocked := keep && q.deadLetterRetryAt.Load() != 0 && !target.usable()
		if blocked || q.engine.life.CheckServing() != nil {
			scan.finished = true // the next sweep tries again
			return nil
		}
		if !keep {
			q.engine.expiry.batches <- struct{}{}
			defer func() { <-q.engine.expiry.batches }()
		}
		seqs, err := q.expireBatch(scan, keep)
		if keep {
			// The messages that were set aside must move even after an error.
			moveErr := q.finishDeadLetters(&deadLetterJob{seqs: seqs}, math.MaxInt)
			return cmp.Or(err, moveErr)
		}
		if len(seqs) > 0 {
			if q.config().ExpiredToDLQ {
				target.noteMissing()
			}
			q.engine.seq.Flush()
		}
		return err
	})
	if err != nil {
		q.engine.life.LogError("failed to expire messages", err, "queue", q.name)
	}
	return err == nil && !scan.finished
}

// paced calls write, which stores messages of up to the given size. Above maxBytesWithoutTurn, paced first calls
// awaitRewrite, and keeps the turn until the messages are durable. The wait can take seconds, so trimming continues
// meanwhile.
func (t *maintenance) paced(largest int, write func() error) error {
	if largest <= maxBytesWithoutTurn {
		return write()
	}
	e := t.q.engine
	turn := make(chan func(), 1)
	go func() { turn <- e.pacer.awaitRewrite(t.q.lanes.Usage.Payer.User, largest) }()
	for {
		select {
		case <-t.wake:
			t.trimStep()
		case end := <-turn:
			if end == nil {
				return ErrStopped
			}
			defer end()
			defer e.seq.Flush()
			defer crash.Guard()
			return write()
		}
	}
}
