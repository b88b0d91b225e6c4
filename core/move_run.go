package core

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/broker/core/message"
)

// Bounds of a move task at work.
const (
	moveBatch       = 256     // messages in one Change
	moveBatchBytes  = 1 << 20 // counted bytes in one Change, but for the last message
	maxMoveTargets  = 16      // queues that one Change moves messages to
	moveTick        = 100 * time.Millisecond
	moveBlockedPoll = time.Second // between two looks whether producers are still held
	// unroutableHideTime is how long a message is hidden that stays, for the task to reach what
	// is behind it.
	unroutableHideTime = 30 * time.Second
	maxUnroutable      = 10_000 // in such a time, since each takes memory: the next one ends the task
)

// mover is a move task at work, in a goroutine of its own.
type mover struct {
	*moveTask
	engine *Engine
	// targets name the queues that a Change may move messages to: the
	// destination, or the queues that messages came from, as they were met.
	targets         []string
	missing         string // a queue that messages came from, and that is not there to take them back
	unroutable      int    // that were hidden since unroutableSince
	unroutableSince int64
	hidden          map[Seq]int64 // strays, and until when they are
	flushed         bool          // nothing was found, and what was being committed then is durable
}

// moveStep says what a step of a task came to.
type moveStep struct {
	done    *commit // of what it decided, nil if that is nothing
	taken   int
	end     bool // the task ends by state and failure
	state   MoveState
	failure MoveFailure
}

func moveEnds(s MoveState, f MoveFailure) moveStep { return moveStep{end: true, state: s, failure: f} }

// runMove works on a task until it has ended or the engine stops: then the next
// process goes on. Each step is one Change, which holds the moved messages, in
// both queues, and the count of them. A task waits for nothing but its commits,
// its rate, and producers that are held.
func (e *Engine) runMove(t *moveTask) {
	r := &mover{moveTask: t, engine: e, hidden: map[Seq]int64{}}
	for r.shouldContinue() {
		if e.producersBlocked() != nil {
			e.life.sleep(moveBlockedPoll, r.stop)
			continue
		}
		e.seq.admit(0)
		began := time.Now()
		s := r.step(r.batch())
		if s.done != nil && s.done.wait() != nil {
			return
		}
		if s.end {
			r.finish(s.state, s.failure)
			return
		}
		if t.Rate > 0 && s.taken > 0 && t.left() > 0 {
			e.life.sleep(time.Duration(s.taken)*time.Second/time.Duration(t.Rate)-time.Since(began), r.stop)
		}
	}
}

// batch is how many messages the next Change takes: at a rate, those of a tick.
func (r *mover) batch() int {
	if r.Rate == 0 {
		return moveBatch
	}
	return max(1, r.Rate*int(moveTick/time.Millisecond)/1000)
}

// shouldContinue tells whether there is more to do. A cancellation ends the task here, and
// so does its age.
func (r *mover) shouldContinue() bool {
	if r.engine.life.stopped() {
		return false
	}
	select {
	case <-r.stop:
		r.finish(MoveCancelled, MoveFailureNone)
		return false
	default:
	}
	if r.engine.clock.Now()-r.StartedAt >= MaxMoveTime.Milliseconds() {
		r.finish(MoveFailed, MoveFailureTime)
		return false
	}
	return true
}

// finish stores how the task has ended. A task that is being cancelled ends as
// cancelled, whatever it came to meanwhile.
func (r *mover) finish(s MoveState, f MoveFailure) {
	r.releaseUnroutable()
	e := r.engine
	batch, err := e.seq.begin()
	if err != nil {
		return
	}
	defer e.seq.end()
	e.moves.update(batch, r.moveTask, func(t *moveTask) bool {
		if t.State == MoveCancelling {
			s, f = MoveCancelled, MoveFailureNone
		}
		t.State, t.Failure = s, f
		return true
	})
}

// step finds out where the next message goes, and moves a batch.
func (r *mover) step(limit int) moveStep {
	e := r.engine
	q, name, s := r.peek()
	if s.end || q == nil {
		return s
	}
	if name != "" {
		switch s := r.addTarget(q, name); {
		case s.end && r.canSkip() && (s.failure == MoveFailureNoDestination || s.failure == MoveFailureKind):
			r.missing = name
		case s.end:
			return s
		}
	}
	dlq := q.expiredQueue()
	s, dead := r.move(q, dlq, min(int64(limit), r.left()))
	if len(dead) > 0 {
		if err := e.deadLetter(q, dlq, dead); err != nil {
			e.life.logError("move task", err, "queue", q.name)
		}
	}
	return s
}

// peek finds the next message, reading pages until there is one, and names the
// queue that it goes to: "" when it has expired, or stays. No queue is returned when the
// task is to look again.
func (r *mover) peek() (source *queue, to string, s moveStep) {
	e := r.engine
	err := e.withQueue(r.Source, func(q *queue) error {
		for {
			if err := q.usableLocked(); err != nil {
				return err
			}
			if q.id != r.source || q.journal.qid != r.incarnation || r.left() <= 0 {
				s = moveEnds(MoveCompleted, MoveFailureNone)
				return nil
			}
			now := e.clock.Now()
			c, f := q.dispatch.nextInOrder(now, nil, quota{}) // the same again in move
			switch f {
			case foundNone:
				return nil
			case needPage:
				if err := q.pager.readMore(&c); err != nil {
					return err
				}
				continue
			}
			source = q
			rec, err := q.recordOfLocked(&c)
			if err == nil && !q.config().expired(rec, now) {
				to, s, err = r.target(rec)
			}
			return err
		}
	})
	switch {
	case errors.Is(err, ErrNoQueue):
		s = moveEnds(MoveCompleted, MoveFailureNone) // its record has gone with the queue
	case err != nil:
		s = r.unreadable(r.Source, err)
	case source != nil || s.end:
		r.flushed = false
	case r.flushed:
		s = moveEnds(MoveCompleted, MoveFailureNone)
	default:
		// What is being committed may be about to free a group.
		e.seq.flush()
		r.flushed = true
	}
	return source, to, s
}

// target names the queue that a message goes to.
func (r *mover) target(rec []byte) (string, moveStep, error) {
	if r.Destination != "" {
		return r.Destination, moveStep{}, nil
	}
	var s Stored
	if err := message.Decode(rec, &s); err != nil {
		return "", moveStep{}, err
	}
	if s.DeadLetter.Source == "" && !r.canSkip() {
		return "", moveEnds(MoveFailed, MoveFailureNoOrigin), nil
	}
	return s.DeadLetter.Source, moveStep{}, nil
}

// unreadable ends the task by an error of storage. That the engine stops is none:
// the next process goes on.
func (r *mover) unreadable(queue string, err error) moveStep {
	if errors.Is(err, ErrStopped) {
		return moveStep{}
	}
	r.engine.life.logError("move task", err, "queue", queue)
	return moveEnds(MoveFailed, MoveFailureUnreadable)
}

// addTarget adds the queue of that name to the targets, instead of the oldest
// when there are too many.
func (r *mover) addTarget(source *queue, name string) moveStep {
	to, err := r.engine.queue(name)
	switch {
	case errors.Is(err, ErrNoQueue):
		return moveEnds(MoveFailed, MoveFailureNoDestination)
	case err != nil:
		return r.unreadable(name, err)
	case !sameOrder(source, to):
		return moveEnds(MoveFailed, MoveFailureKind)
	}
	if to.isDeleted() {
		return moveEnds(MoveFailed, MoveFailureNoDestination)
	}
	if !slices.Contains(r.targets, name) {
		if len(r.targets) == maxMoveTargets {
			r.targets = slices.Delete(r.targets, 0, 1)
		}
		r.targets = append(r.targets, name)
	}
	return moveStep{}
}

// moveTarget is a target within a Change, with what is to go there.
type moveTarget struct {
	q     *queue
	n     int64
	bytes int64
}

// hasCapacity tells whether a queue has room for another message of that size.
func (t *moveTarget) hasCapacity(source *queue, size int64) bool {
	return t.q == source || t.q.rec.Config.Overflow != OverflowReject || !t.q.wouldExceedLocked(t.n+1, t.bytes+size)
}

// movePick is a message that is taken.
type movePick struct {
	index  int32
	stored Stored
	size   int64
	to     *queue // nil: it has expired, and is dropped
}

// move takes up to most messages and moves them as one Change, under the
// locks of source and targets, by rising ids. What has expired is dropped or, with
// dlq, set aside, and returned.
func (r *mover) move(q, dlq *queue, limit int64) (moveStep, []Seq) {
	locked := []*queue{q}
	for _, name := range r.targets {
		if to, err := r.engine.queue(name); err == nil {
			locked = append(locked, to)
		}
	}
	slices.SortFunc(locked, func(a, b *queue) int { return cmp.Compare(a.id, b.id) })
	locked = slices.Compact(locked)
	for _, l := range locked {
		l.mu.Lock()
		defer l.mu.Unlock()
	}
	if q.usableLocked() != nil || q.journal.qid != r.incarnation {
		return moveStep{}, nil // look again
	}
	targets := make(map[string]*moveTarget, len(locked))
	for _, to := range locked {
		err := to.usableLocked()
		switch {
		case err == nil && sameOrder(q, to):
			targets[to.name] = &moveTarget{q: to}
		case err != nil && !errors.Is(err, ErrNoQueue) && err != errEvicted:
			return r.unreadable(to.name, err), nil
		}
	}
	picks, records, dead, failure := r.takeLocked(q, targets, dlq != nil, limit)
	if len(picks)+len(records)+len(dead) == 0 {
		if failure != MoveFailureNone {
			return moveEnds(MoveFailed, failure), nil
		}
		return moveStep{}, nil // look again: the next page, or another target
	}
	done, err := r.write(q, picks, records, len(dead))
	if err != nil {
		return moveStep{}, nil // the engine stops
	}
	q.armLocked() // for what was hidden
	return moveStep{done: done, taken: len(picks)}, dead
}

// takeLocked takes messages as a receive would find them. It stops at one whose
// queue is not among the targets, is full, or that cannot be read.
func (r *mover) takeLocked(q *queue, targets map[string]*moveTarget, keepExpired bool, limit int64) (picks []movePick, records []pick, dead []Seq, f MoveFailure) {
	now := r.engine.clock.Now()
	size := int64(0)
	for int64(len(picks)+len(records)+len(dead)) < limit && size < moveBatchBytes {
		c, found := q.dispatch.nextInOrder(now, nil, quota{})
		if found != foundOne {
			break
		}
		rec, err := q.recordOfLocked(&c)
		var s Stored
		if err == nil {
			err = message.Decode(rec, &s)
		}
		if err != nil {
			q.degradeLocked(err)
			return picks, records, dead, MoveFailureUnreadable
		}
		p := movePick{stored: s, size: message.CountedBytes(rec)}
		expired := q.config().expired(rec, now)
		if !expired {
			name := r.Destination
			if name == "" {
				name = s.DeadLetter.Source
			}
			to := targets[name]
			if to == nil && r.canSkip() && (name == "" || name == r.missing) {
				size += p.size
				if now-r.unroutableSince >= unroutableHideTime.Milliseconds() {
					r.unroutable, r.unroutableSince = 0, now // those before are ready again
					maps.DeleteFunc(r.hidden, func(_ Seq, until int64) bool { return until <= now })
				}
				record, seq := q.hideUnroutableLocked(&c, now)
				records = append(records, record)
				r.hidden[seq] = now + unroutableHideTime.Milliseconds()
				r.unroutable++
				continue
			}
			if to == nil {
				break
			}
			if !to.hasCapacity(q, p.size) {
				return picks, records, dead, MoveFailureFull
			}
			to.n, to.bytes, p.to = to.n+1, to.bytes+p.size, to.q
		}
		size += p.size
		p.index = q.takeLocked(&c)
		if expired && keepExpired && !expiredBefore(rec) {
			dead = append(dead, q.reserveDeadLetterLocked(p.index, now, &records))
		} else {
			q.leases.slab[p.index].status = leaseDeleting
			picks = append(picks, p)
		}
		q.dispatch.rotate(&c, nil, true)
	}
	return picks, records, dead, MoveFailureNone
}

// canSkip tells whether a message that has no queue to go back to stays.
func (r *mover) canSkip() bool { return r.SkipUnroutable && r.unroutable < maxUnroutable }

// hideUnroutableLocked has a message that stays be ready again later, at its old place. Until then a
// FIFO queue holds what is behind it in its group.
func (q *queue) hideUnroutableLocked(c *candidate, now int64) (pick, Seq) {
	i := q.takeLocked(c)
	le := &q.leases.slab[i]
	until := now + unroutableHideTime.Milliseconds()
	q.leases.hold(le, leaseHidden)
	q.leases.schedule(i, until)
	q.lanes.blockGroup(le)
	q.dispatch.rotate(c, nil, true)
	return pick{index: i, state: le.stateAt(until)}, le.seq
}

// releaseUnroutable has what the task has hidden be ready again, since it is about to end.
func (r *mover) releaseUnroutable() {
	if len(r.hidden) == 0 {
		return
	}
	_ = r.engine.withQueue(r.Source, func(q *queue) error { // without it they come back in their time
		if q.usableLocked() != nil || q.journal.qid != r.incarnation {
			return nil
		}
		return q.requeueLocked(slices.Sorted(maps.Keys(r.hidden)), func(le *lease) bool {
			return le.status == leaseHidden && le.deadline == r.hidden[le.seq]
		})
	})
}

// write appends what was taken to the open Change: each message leaves the source
// and enters its target, and the task counts it.
func (r *mover) write(q *queue, picks []movePick, records []pick, dead int) (*commit, error) {
	e := r.engine
	batch, err := e.seq.begin()
	if err != nil {
		return nil, err
	}
	defer e.seq.end()
	now := e.clock.Now()
	moved := 0
	for i := range picks {
		p := &picks[i]
		le := &q.leases.slab[p.index]
		q.journal.putDrop(batch, le)
		q.leases.releaseCursor(le)
		q.journal.touchLane(batch, le.lane)
		q.lanes.blockGroup(le) // until the deletion is durable
		if p.to == nil {
			continue
		}
		moved++
		s := &p.stored
		s.ID, s.EnqueuedAt = NewMessageID(), now
		s.DeadLetter, s.PriorReceives = DeadLetter{}, 0
		p.to.putMovedLocked(batch, s, p.size, p.to.rec.Config.Delay)
	}
	for i := range records {
		le := &q.leases.slab[records[i].index]
		q.journal.putState(batch, le, records[i].state)
		q.journal.touchLane(batch, le.lane)
	}
	q.journal.snapshot(batch)
	q.dispatch.skipBlocked()
	e.moves.update(batch, r.moveTask, func(t *moveTask) bool {
		t.Moved += int64(moved)
		t.Expired += int64(len(picks) - moved + dead)
		return true
	})
	return batch.done, nil
}
