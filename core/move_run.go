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
	moveBatch      = 256     // messages in one Change
	moveBatchBytes = 1 << 20 // counted bytes in one Change, but for the last message
	maxMoveTargets = 16      // queues that one Change moves messages to
	moveTick       = 100 * time.Millisecond
	moveHeldWait   = time.Second // between two looks whether producers are still held
	// moveStrayHide is how long a message is hidden that stays, for the task to reach what
	// is behind it.
	moveStrayHide = 30 * time.Second
	maxMoveStrays = 10_000 // in such a time, since each takes memory: the next one ends the task
)

// moveRun is a move task at work, in a goroutine of its own.
type moveRun struct {
	*moveTask
	engine *Engine
	// targets name the queues that a Change may move messages to: the
	// destination, or the queues that messages came from, as they were met.
	targets  []string
	gone     string // a queue that messages came from, and that is not there to take them back
	strays   int    // that were hidden since straysAt
	straysAt int64
	hidden   map[Seq]int64 // strays, and until when they are
	settled  bool          // nothing was found, and what was being committed then is durable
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
	r := &moveRun{moveTask: t, engine: e, hidden: map[Seq]int64{}}
	for r.goesOn() {
		if e.held() != nil {
			e.life.sleep(moveHeldWait, r.stop)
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
func (r *moveRun) batch() int {
	if r.Rate == 0 {
		return moveBatch
	}
	return max(1, r.Rate*int(moveTick/time.Millisecond)/1000)
}

// goesOn tells whether there is more to do. A cancellation ends the task here, and
// so does its age.
func (r *moveRun) goesOn() bool {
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
func (r *moveRun) finish(s MoveState, f MoveFailure) {
	r.showStrays()
	e := r.engine
	g, err := e.seq.begin()
	if err != nil {
		return
	}
	defer e.seq.end()
	e.moves.change(g, r.moveTask, func(t *moveTask) bool {
		if t.State == MoveCancelling {
			s, f = MoveCancelled, MoveFailureNone
		}
		t.State, t.Failure = s, f
		return true
	})
}

// step finds out where the next message goes, and moves a batch.
func (r *moveRun) step(most int) moveStep {
	e := r.engine
	q, name, s := r.look()
	if s.end || q == nil {
		return s
	}
	if name != "" {
		switch s := r.addTarget(q, name); {
		case s.end && r.leaves() && (s.failure == MoveFailureNoDestination || s.failure == MoveFailureKind):
			r.gone = name
		case s.end:
			return s
		}
	}
	dlq := q.expiredQueue()
	s, dead := r.moveLocked(q, dlq, min(int64(most), r.left()))
	if len(dead) > 0 {
		if err := e.moveDead(q, dlq, dead); err != nil {
			e.life.complain("move task", err, "queue", q.name)
		}
	}
	return s
}

// look finds the next message, reading pages until there is one, and names the
// queue that it goes to: "" when it has expired, or stays. No queue is returned when the
// task is to look again.
func (r *moveRun) look() (source *queue, to string, s moveStep) {
	e := r.engine
	err := e.with(r.Source, func(q *queue) error {
		for {
			if err := q.usableLocked(); err != nil {
				return err
			}
			if q.id != r.source || q.journal.qid != r.incarnation || r.left() <= 0 {
				s = moveEnds(MoveCompleted, MoveFailureNone)
				return nil
			}
			now := e.clock.Now()
			c, f := q.dispatch.nextInOrder(now, nil, quota{}) // the same again in moveLocked
			switch f {
			case foundNone:
				return nil
			case foundPage:
				if err := q.pager.readMore(&c); err != nil {
					return err
				}
				continue
			}
			source = q
			rec, err := q.recordOf(&c)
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
		r.settled = false
	case r.settled:
		s = moveEnds(MoveCompleted, MoveFailureNone)
	default:
		// What is being committed may be about to free a group.
		e.seq.settle()
		r.settled = true
	}
	return source, to, s
}

// target names the queue that a message goes to.
func (r *moveRun) target(rec []byte) (string, moveStep, error) {
	if r.Destination != "" {
		return r.Destination, moveStep{}, nil
	}
	var s Stored
	if err := message.Decode(rec, &s); err != nil {
		return "", moveStep{}, err
	}
	if s.DeadLetter.Source == "" && !r.leaves() {
		return "", moveEnds(MoveFailed, MoveFailureNoOrigin), nil
	}
	return s.DeadLetter.Source, moveStep{}, nil
}

// unreadable ends the task by an error of storage. That the engine stops is none:
// the next process goes on.
func (r *moveRun) unreadable(queue string, err error) moveStep {
	if errors.Is(err, ErrStopped) {
		return moveStep{}
	}
	r.engine.life.complain("move task", err, "queue", queue)
	return moveEnds(MoveFailed, MoveFailureUnreadable)
}

// addTarget adds the queue of that name to the targets, instead of the oldest
// when there are too many.
func (r *moveRun) addTarget(source *queue, name string) moveStep {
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

// takes tells whether a queue has room for another message of that size.
func (t *moveTarget) takes(source *queue, size int64) bool {
	return t.q == source || t.q.rec.Config.Overflow != OverflowReject || !t.q.over(t.n+1, t.bytes+size)
}

// movePick is a message that is taken.
type movePick struct {
	index  int32
	stored Stored
	size   int64
	to     *queue // nil: it has expired, and is dropped
}

// moveLocked takes up to most messages and moves them as one Change, under the
// locks of source and targets, by rising ids. What has expired is dropped or, with
// dlq, set aside, and returned.
func (r *moveRun) moveLocked(q, dlq *queue, most int64) (moveStep, []Seq) {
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
	picks, marks, dead, failure := r.takeLocked(q, targets, dlq != nil, most)
	if len(picks)+len(marks)+len(dead) == 0 {
		if failure != MoveFailureNone {
			return moveEnds(MoveFailed, failure), nil
		}
		return moveStep{}, nil // look again: the next page, or another target
	}
	done, err := r.write(q, picks, marks, len(dead))
	if err != nil {
		return moveStep{}, nil // the engine stops
	}
	q.armLocked() // for what was hidden
	return moveStep{done: done, taken: len(picks)}, dead
}

// takeLocked takes messages as a receive would find them. It stops at one whose
// queue is not among the targets, is full, or that cannot be read.
func (r *moveRun) takeLocked(q *queue, targets map[string]*moveTarget, keepExpired bool, most int64) (picks []movePick, marks []pick, dead []Seq, f MoveFailure) {
	now := r.engine.clock.Now()
	size := int64(0)
	for int64(len(picks)+len(marks)+len(dead)) < most && size < moveBatchBytes {
		c, found := q.dispatch.nextInOrder(now, nil, quota{})
		if found != foundOne {
			break
		}
		rec, err := q.recordOf(&c)
		var s Stored
		if err == nil {
			err = message.Decode(rec, &s)
		}
		if err != nil {
			q.degrade(err)
			return picks, marks, dead, MoveFailureUnreadable
		}
		p := movePick{stored: s, size: message.CountedBytes(rec)}
		expired := q.config().expired(rec, now)
		if !expired {
			name := r.Destination
			if name == "" {
				name = s.DeadLetter.Source
			}
			to := targets[name]
			if to == nil && r.leaves() && (name == "" || name == r.gone) {
				size += p.size
				if now-r.straysAt >= moveStrayHide.Milliseconds() {
					r.strays, r.straysAt = 0, now // those before are ready again
					maps.DeleteFunc(r.hidden, func(_ Seq, until int64) bool { return until <= now })
				}
				mark, seq := q.hideStray(&c, now)
				marks = append(marks, mark)
				r.hidden[seq] = now + moveStrayHide.Milliseconds()
				r.strays++
				continue
			}
			if to == nil {
				break
			}
			if !to.takes(q, p.size) {
				return picks, marks, dead, MoveFailureFull
			}
			to.n, to.bytes, p.to = to.n+1, to.bytes+p.size, to.q
		}
		size += p.size
		p.index = q.entryOf(&c)
		if expired && keepExpired && !expiredBefore(rec) {
			dead = append(dead, q.setAside(p.index, now, &marks))
		} else {
			q.leases.slab[p.index].status = leaseDeleting
			picks = append(picks, p)
		}
		q.dispatch.rotate(&c, nil, true)
	}
	return picks, marks, dead, MoveFailureNone
}

// leaves tells whether a message that has no queue to go back to stays.
func (r *moveRun) leaves() bool { return r.SkipUnroutable && r.strays < maxMoveStrays }

// hideStray has a message that stays be ready again later, at its old place. Until then a
// FIFO queue holds what is behind it in its group.
func (q *queue) hideStray(c *candidate, now int64) (pick, Seq) {
	i := q.entryOf(c)
	le := &q.leases.slab[i]
	until := now + moveStrayHide.Milliseconds()
	q.leases.hold(le, leaseHidden)
	q.leases.schedule(i, until)
	q.lanes.blockGroup(le)
	q.dispatch.rotate(c, nil, true)
	return pick{index: i, state: le.stateAt(until)}, le.seq
}

// showStrays has what the task has hidden be ready again, since it is about to end.
func (r *moveRun) showStrays() {
	if len(r.hidden) == 0 {
		return
	}
	_ = r.engine.with(r.Source, func(q *queue) error { // without it they come back in their time
		if q.usableLocked() != nil || q.journal.qid != r.incarnation {
			return nil
		}
		return q.handBack(slices.Sorted(maps.Keys(r.hidden)), func(le *lease) bool {
			return le.status == leaseHidden && le.deadline == r.hidden[le.seq]
		})
	})
}

// write appends what was taken to the open Change: each message leaves the source
// and enters its target, and the task counts it.
func (r *moveRun) write(q *queue, picks []movePick, marks []pick, dead int) (*commit, error) {
	e := r.engine
	g, err := e.seq.begin()
	if err != nil {
		return nil, err
	}
	defer e.seq.end()
	now := e.clock.Now()
	moved := 0
	for i := range picks {
		p := &picks[i]
		le := &q.leases.slab[p.index]
		q.journal.putDrop(g, le)
		q.leases.releaseCursor(le)
		q.journal.touchLane(g, le.lane)
		q.lanes.blockGroup(le) // until the deletion is durable
		if p.to == nil {
			continue
		}
		moved++
		s := &p.stored
		s.ID, s.EnqueuedAt = NewMessageID(), now
		s.DeadLetter, s.PriorReceives = DeadLetter{}, 0
		p.to.takeIn(g, s, p.size, p.to.rec.Config.Delay)
	}
	for i := range marks {
		le := &q.leases.slab[marks[i].index]
		q.journal.putState(g, le, marks[i].state)
		q.journal.touchLane(g, le.lane)
	}
	q.journal.snapshot(g)
	q.dispatch.skipBlocked()
	e.moves.change(g, r.moveTask, func(t *moveTask) bool {
		t.Moved += int64(moved)
		t.Expired += int64(len(picks) - moved + dead)
		return true
	})
	return g.done, nil
}
