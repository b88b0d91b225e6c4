package core

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/crash"
)

// Limits of a running move task.
const (
	moveBatch       = 256 // messages per step; maxBatchBytes limits their size
	maxMoveTargets  = 16  // destination queues per step
	moveTick        = 100 * time.Millisecond
	moveBlockedPoll = time.Second // polling interval while producers are blocked
)

// mover executes one move task in its own goroutine.
type mover struct {
	*moveTask
	engine   *Engine
	matcher  *inspect.Matcher
	advanced int64 // the clock's Advanced when the task started
	// The size of the previous scan's result predicts the next. Keeping the buffers would tie up memory in waiting tasks.
	lastScan, lastScanBytes int
	largest                 int  // size of the largest message that the previous step moved
	tookAny                 bool // in the current pass over the source

	order  replayOrder
	period *[2]Seq // see search.period
}

// moveStep is the result of one step of a task.
type moveStep struct {
	done    *commit.Result // nil if the step wrote nothing
	taken   int
	dead    []Seq // expired messages that the caller must dead-letter
	end     bool  // the task ends with the failure below, if any
	failure MoveFailure
}

// run runs a move task until the task ends or the engine stops. An unfinished task resumes after a restart. The task
// first waits for the pending commit, which may be nil, because a scan sees only durable messages.
//
// Each step scans a part of the source queue without its lock. It then atomically updates the source queue, the
// destination queues, and the task's counters and position.
func (m *taskTable) run(t *moveTask, pending *commit.Result) {
	e := m.engine
	r := &mover{moveTask: t, engine: e, advanced: e.clock.Advanced()}
	if pending != nil && pending.Wait() != nil {
		return
	}
	filter := t.Filter
	if filter.IsZero() {
		filter.States = inspect.States() // planLocked must see a held message, because its FIFO group stays with it
	}
	var err error
	if r.matcher, err = filter.Compile(t.StartedAt); err != nil {
		r.finish(MoveFailed, r.afterError(t.Source, err).failure)
		return
	}
	for r.shouldContinue() {
		if !t.Delete && e.producersBlocked() != nil { // a deletion frees space
			e.life.Sleep(moveBlockedPoll, r.stop)
			continue
		}
		endTurn := e.pacer.awaitRewrite(cmp.Or(r.By, new(access.User)).Name, r.largest)
		if endTurn == nil {
			return
		}
		r.largest = 0
		e.seq.Admit(0)
		began := time.Now()
		s := r.step(int(min(int64(r.batch()), t.left())))
		failed := s.done != nil && s.done.Wait() != nil
		endTurn()
		switch {
		case failed:
			return
		case s.failure != MoveFailureNone:
			r.finish(MoveFailed, s.failure)
			return
		case s.end || t.left() <= 0:
			r.finish(MoveCompleted, MoveFailureNone)
			return
		case t.Rate > 0 && s.taken > 0:
			e.life.Sleep(time.Duration(s.taken)*time.Second/time.Duration(t.Rate)-time.Since(began), r.stop)
		}
	}
}

// batch returns how many messages to move per step. If the task has a rate limit, the result is the number of messages
// that the limit allows in one moveTick, but at least 1.
func (r *mover) batch() int {
	if r.Rate == 0 {
		return moveBatch
	}
	return max(1, r.Rate*int(moveTick/time.Millisecond)/1000)
}

// shouldContinue reports whether the task should move more messages. It also stores the final state of a task that was
// canceled or has timed out.
func (r *mover) shouldContinue() bool {
	if r.engine.life.Stopped() {
		return false
	}
	canceled := isClosed(r.stop)
	if !canceled && r.By != nil {
		_, err := r.engine.actAs(*r.By).authorizeMove(&r.MoveOptions)
		canceled = err != nil
	}
	if canceled {
		r.finish(MoveCancelled, MoveFailureNone)
		return false
	}
	skipped := r.engine.clock.Advanced() - r.advanced // an advance gives the task no time to work
	if r.engine.clock.Now()-r.StartedAt-skipped >= MaxMoveTime.Milliseconds() {
		r.finish(MoveFailed, MoveFailureTime)
		return false
	}
	return true
}

// finish stores the task's final state and failure reason. If cancellation was requested, the task ends as canceled.
func (r *mover) finish(s MoveState, f MoveFailure) {
	e := r.engine
	batch, err := e.seq.Begin()
	if err != nil {
		return
	}
	defer crash.Guard()
	var final MoveTask
	e.tasks.update(batch, r.moveTask, func(t *moveTask) bool {
		if t.State == MoveCancelling {
			s = MoveCancelled
			f = MoveFailureNone
		}
		if s == MoveCompleted && r.replays() { // also if the history has been purged
			t.Expired = max(t.ToMove-t.Moved-t.Skipped, 0)
		}
		t.State = s
		t.Failure = f
		final = t.MoveTask
		return true
	})
	e.seq.End()
	e.tasks.auditMatches(&r.MoveTask)
	if final.Delete {
		e.life.Log.Info("message deletion finished", "queue", final.Source, "count", final.Moved)
	}
}

// step scans the source for up to limit more messages, and moves them.
func (r *mover) step(limit int) moveStep {
	if limit <= 0 {
		return moveStep{end: true}
	}
	if r.replays() {
		return r.replayStep(limit)
	}
	q, err := r.beginScan()
	if err != nil {
		return r.afterError(r.Source, err)
	}
	defer q.unref()
	scan := r.newScan(r.next, limit)
	scan.period = r.period
	err = scan.runBatch(scan.read)
	if err == nil {
		r.period = scan.period
	}
	r.lastScan = len(scan.batch)
	r.lastScanBytes = min(len(scan.headers), maxBatchBytes)
	keepExpired := deadLetterTarget{q}.takesExpired()
	s := r.withTargets(q, scan.batch, func(targets map[string]*moveTarget, targetErr error) moveStep {
		deleted := q.dispatch.Selectors.EndScan()
		if err := r.checkSourceLocked(q, cmp.Or(err, targetErr)); err != nil {
			return r.afterError(r.Source, err)
		}
		for i := range scan.batch {
			if _, err := q.pagerLocked().LoadLane(scan.batch[i].Place); err != nil {
				return r.afterError(r.Source, err)
			}
		}
		p := r.planLocked(q, scan, deleted, targets)
		return r.commitLocked(q, &p, keepExpired)
	})
	if len(s.dead) > 0 {
		if err := q.deadLetter(s.dead); err != nil {
			r.engine.life.LogError("move task failed to dead-letter expired messages", err, "queue", q.name)
		}
	}
	return s
}

// beginScan returns the queue that the task reads. The caller must call EndScan and unref.
func (r *mover) beginScan() (q *queue, err error) {
	err = r.engine.withQueue(r.scanned(), func(scanned *queue) error {
		if scanned.journal.QID() != r.incarnation {
			return ErrNoQueue
		}
		q = scanned
		q.ref()
		q.dispatch.Selectors.BeginScan()
		return nil
	})
	return q, err
}

// newScan returns a search for one batch of up to limit messages.
func (r *mover) newScan(from PeekPos, limit int) *search {
	from.Shard = uint16(r.engine.shard)
	return &search{
		SearchOptions: SearchOptions{History: r.History},
		engine:        r.engine,
		name:          r.scanned(),
		matcher:       r.matcher,
		page:          SearchPage{Next: from},
		task:          r.moveTask,
		batchSize:     limit,
		batch:         make([]candidate, 0, r.lastScan),
		headers:       make([]byte, 0, r.lastScanBytes+r.lastScanBytes/8),
	}
}

// checkSourceLocked returns err, or an error if q has been purged or deleted since beginScan.
func (r *mover) checkSourceLocked(q *queue, err error) error {
	if err == nil {
		err = q.usableLocked()
	}
	if err == nil && q.journal.QID() != r.incarnation {
		return ErrNoQueue
	}
	return err
}

// afterError decides what happens to the task after an error. Normally the task fails. It completes if its source was
// purged or deleted. If the engine is stopping, the task stays active and resumes after a restart.
func (r *mover) afterError(queue string, err error) moveStep {
	switch {
	case errors.Is(err, ErrNoQueue):
		return moveStep{end: true}
	case errors.Is(err, ErrStopped):
		return moveStep{} // the caller tries again
	}
	r.engine.life.LogError("move task failed to read queue", err, "queue", queue)
	return moveStep{end: true, failure: MoveFailureUnreadable}
}

// destination returns the name of the queue that a message goes to, or "" if there is none.
func (r *mover) destination(c *candidate) string {
	if r.Delete {
		return ""
	}
	return cmp.Or(r.Destination, c.DeadLetter.Source)
}

// withTargets calls f with q and the first maxMoveTargets destinations of the messages locked. In the map that f gets,
// a destination that does not exist is nil.
func (r *mover) withTargets(q *queue, msgs []candidate, f func(map[string]*moveTarget, error) moveStep) moveStep {
	targets := map[string]*moveTarget{"": nil} // "" stands for no destination
	locked := []*queue{q}
	var failure error
	for i := range msgs {
		name := r.destination(&msgs[i])
		if _, known := targets[name]; known || msgs[i].gone || len(targets) > maxMoveTargets {
			continue
		}
		to, err := r.engine.acquire(name)
		defer to.unref()
		targets[name] = nil
		if err == nil {
			targets[name] = &moveTarget{to, to.admissionFrom(q, fromMove)}
			locked = append(locked, to)
		} else if !errors.Is(err, ErrNoQueue) {
			failure = err
		}
	}
	slices.SortFunc(locked, func(a, b *queue) int {
		return cmp.Or(cmp.Compare(a.historyOf, b.historyOf), cmp.Compare(a.id, b.id)) // a history comes last
	})
	for _, l := range slices.Compact(locked) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if err := l.usableLocked(); err == ErrNoQueue {
			targets[l.name] = nil
		} else if err != nil {
			failure = err
		}
	}
	return f(targets, failure)
}

// moveTarget counts the messages headed for one queue in the current step.
type moveTarget struct {
	q        *queue
	admitted admission
}

// admit returns why the destination refuses message c of the source queue, or MoveFailureNone. A nil t means that the
// destination does not exist.
func (t *moveTarget) admit(source *queue, c *candidate) MoveFailure {
	if t == nil {
		return MoveFailureNoDestination
	}
	if !source.engine.sizes.commit.canRewrite(c.rec) {
		return MoveFailureTooLarge
	}
	if t.q == source {
		return MoveFailureNone
	}
	d := pendingMessage{
		counted: message.CountedBytes(c.rec),
		size:    sizeOfStored(&c.Stored),
		lane:    t.q.laneOfMovedLocked(&c.Stored, t.q.rec.Config.Delay),
	}
	switch err := t.q.admitLocked(&t.admitted, &d); {
	case err == nil:
		return MoveFailureNone
	case errors.Is(err, ErrTooLarge):
		return MoveFailureTooLarge
	}
	return MoveFailureFull
}

// movePick is a message to take from the source queue.
type movePick struct {
	*candidate
	to *queue // nil if the message is deleted or has expired
}

// movePlan describes a step before anything has changed.
type movePlan struct {
	picks    []movePick
	progress MoveProgress
	next     PeekPos
	end      bool
	failure  MoveFailure
}

// planLocked decides which of the scanned messages to take. It stops before the first one that cannot go to its
// destination in this step.
func (r *mover) planLocked(q *queue, scan *search, deleted map[Seq]struct{}, targets map[string]*moveTarget) movePlan {
	plan := movePlan{
		next:     scan.page.Next,
		end:      !scan.page.More,
		progress: MoveProgress{Examined: int64(scan.page.Examined)},
	}
	plan.picks = make([]movePick, 0, len(scan.batch))
	now := r.engine.clock.Now()
	filtered := !r.Filter.IsZero()
	var blocked *candidate // the rest of this message's FIFO group stays in the queue
	for i := range scan.batch {
		c := &scan.batch[i]
		if q.hasLeftLocked(c, deleted) {
			continue
		}
		_, le := q.leases.Find(c.Seq)
		groupBlocked := blocked != nil && blocked.Place == c.Place
		c.Expired = q.lanes.Expiry().Expired(lanes.TimesOf(c.rec, c.Place), now)
		if inspect.ArrivedAfter(&c.Stored, r.StartedAt, now) {
			continue // it arrived before this shard began its share
		}
		if len(r.Filter.States) > 0 {
			stillMatches := q.annotateLocked(&c.Peeked) && r.matcher.State(c.Status.State)
			if !stillMatches {
				continue // its state has changed since the scan
			}
		}
		if !filtered && (groupBlocked || !q.waitingLocked(c, le, now)) {
			if q.lanes.FIFO() {
				blocked = c
			}
			continue
		}

		name := r.destination(c)
		to, known := targets[name]
		if r.Delete || c.Expired {
			plan.picks = append(plan.picks, movePick{candidate: c})
			continue
		}
		failure := to.admit(q, c)
		if failure == MoveFailureNone {
			plan.picks = append(plan.picks, movePick{candidate: c, to: to.q})
			r.largest = max(r.largest, len(c.rec))
			continue
		}
		if known && to == nil && r.SkipUnroutable {
			plan.progress.Skipped++
			continue
		}

		// The step ends before this message. That is a failure only if the next step could do no better.
		if known && len(plan.picks) == 0 {
			plan.failure = failure
			if name == "" {
				plan.failure = MoveFailureNoOrigin
			}
		}
		plan.next = PeekPos{Place: c.Place, Seq: c.Seq}
		plan.end = false
		plan.progress.Examined = int64(c.examined - 1)
		break
	}
	if blocked != nil && blocked.Place == plan.next.Place {
		plan.next.Seq = r.last + 1 // skip the rest of the blocked group
	}

	// A message that was in flight when the scan passed it may be ready again. A task without a filter therefore makes
	// another pass, unless it would count skipped messages twice.
	r.tookAny = r.tookAny || len(plan.picks) > 0
	if plan.end && r.tookAny && !filtered && r.Skipped+plan.progress.Skipped == 0 {
		plan.next = PeekPos{}
		plan.end = false
		r.tookAny = false
	}
	return plan
}

// waitingLocked reports whether a message is neither held nor delayed. Its lease le may be nil.
func (q *queue) waitingLocked(c *candidate, le *lanes.Lease, now int64) bool {
	switch l := q.lanes.Get(c.Place); {
	case le != nil:
		return le.Status == lanes.LeaseReturned
	case l == nil:
		return int64(c.Place.N) <= now
	default:
		return !q.lanes.FIFO() || c.Seq < l.Pos || c.EnqueuedAt+q.rec.Config.Delay.Milliseconds() <= now
	}
}

// commitLocked carries out a plan, and stores the task's progress in the same batch.
//
// Expired messages are not moved. They are dropped, or returned for dead-lettering if keepExpired is set.
func (r *mover) commitLocked(q *queue, p *movePlan, keepExpired bool) moveStep {
	e := r.engine
	s := moveStep{taken: len(p.picks), end: p.end, failure: p.failure}
	advance := func(t *moveTask) bool {
		if !t.Filter.IsZero() {
			p.progress.ToMove = int64(len(p.picks)) + p.progress.Skipped
		}
		t.Add(p.progress)
		t.next = p.next
		return len(p.picks) > 0 // otherwise the next write stores the progress
	}
	r.stageExpiredLocked(q, p.picks, keepExpired)
	history := q.lockHistoryLocked()
	defer history.unlock()
	batch, err := e.seq.Begin()
	if err != nil {
		return moveStep{} // the engine is stopping
	}
	defer crash.Guard()
	history.write(batch)
	if n := len(p.picks); n > 0 && r.History {
		gap := message.Gap{From: p.picks[0].EnqueuedAt, Until: p.picks[n-1].EnqueuedAt + 1, Reason: message.GapErased}
		q.putGapLocked(batch, gap, int64(n))
	}
	var last *lanes.Lane
	for i := range p.picks {
		c := &p.picks[i]
		index := q.dispatch.Seize(c.Place, c.Seq, c.rec, c.State)
		q.lanes.MarkDeleting(index)
		le := &q.leases.Slab[index]
		last = le.Lane
		if c.to != nil || r.Delete {
			p.progress.Moved++
		} else {
			p.progress.Expired++
		}
		if c.to == nil && !r.Delete && keepExpired && !deadLetteredAsExpired(le) {
			q.lanes.SetAside(index)
			s.dead = append(s.dead, c.Seq)
			if !le.Recorded { // see reserveDeadLetterLocked
				q.journal.PutState(batch, le, le.StateAt(e.clock.Now()))
			}
		} else {
			r.removeLocked(batch, q, le, c)
		}
		q.journal.TouchLane(batch, last)
	}
	if len(p.picks) > 0 {
		q.journal.Snapshot(batch)
		s.done = batch.Result()
	}
	e.tasks.update(batch, r.moveTask, advance)
	e.seq.End()
	if last != nil {
		q.prefetchLocked(last) // the lane's stored cursor advances only past messages that were cached
	}
	q.dispatch.SkipBlocked()
	if len(p.picks) > 0 && q.lanes.Available() {
		q.wakeAllLocked() // the removed messages may have filled the in-flight limit, or a consumer's lookahead
	}
	return s
}

// stageExpiredLocked stages the history's entries for the expired messages that commitLocked drops.
func (r *mover) stageExpiredLocked(q *queue, picks []movePick, keepExpired bool) {
	if r.Delete || !q.keepsHistoryLocked() {
		return
	}
	for _, c := range picks {
		deadLettered := keepExpired && c.DeadLetter.Reason != DeadLetterExpired
		if c.to == nil && !deadLettered {
			q.stageEntryLocked(&lanes.Lease{Seq: c.Seq, Receives: c.State.Receives}, c.rec, message.Expired, nil)
		}
	}
}

// removeLocked deletes a message from q, and enqueues it at its destination if it has one.
func (r *mover) removeLocked(batch *commit.Batch, q *queue, le *lanes.Lease, c *movePick) {
	e := r.engine
	if r.Delete {
		e.bodies.Erase(batch, le.Segment)
	}
	if r.Delete || c.to != nil {
		q.waiveEntryLocked(le.Seq)
	}
	q.journal.PutDrop(batch, le)
	switch {
	case c.to != nil:
		e.recordEvent(batch, &queueEvent{kind: eventMoved, queue: q.name, rec: c.rec, seq: le.Seq, to: c.to.name})
		c.to.putAsNewLocked(batch, q, &c.Stored, int64(le.Size))
	case r.Delete:
		q.recordDiscard(batch, le.Seq, c.rec, discard.Deleted, nil)
	default:
		q.meter.Expired.Add(1)
		q.recordDiscard(batch, le.Seq, c.rec, q.lanes.Expiry().Reason(le.Times), nil)
	}
}
