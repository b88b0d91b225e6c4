package core

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// MoveOptions configures a move task. See MoveTask for the fields.
type MoveOptions struct {
	Source      string
	Destination string
	Rate        int // messages per second, up to MaxMoveRate; 0 means no limit
	// SkipUnroutable applies only if Destination is empty, so that each message returns to the queue it was
	// dead-lettered from. A message that cannot return there normally fails the task. With SkipUnroutable, the task
	// skips that message.
	SkipUnroutable bool
}

// MoveState is the state of a move task. The values are persisted.
type MoveState uint8

// Move task states. If a task is canceled or fails, the messages that it already moved stay at their destination.
const (
	MoveRunning    MoveState = 0
	MoveCompleted  MoveState = 1 // all messages that were ready when the task began have left the source
	MoveCancelling MoveState = 2 // the task stops after the current step
	MoveCancelled  MoveState = 3
	MoveFailed     MoveState = 4 // see MoveTask.Failure
)

// Active reports whether the task is unfinished.
func (s MoveState) Active() bool { return s == MoveRunning || s == MoveCancelling }

// MoveFailure is the reason a move task failed. The values are persisted.
type MoveFailure uint8

// Move task failure reasons.
const (
	MoveFailureNone          MoveFailure = 0
	MoveFailureNoDestination MoveFailure = 1 // the destination or a message's original queue does not exist
	MoveFailureNoOrigin      MoveFailure = 2 // the task has no destination, and a message has no queue to return to
	MoveFailureFull          MoveFailure = 3 // the destination is full
	MoveFailureUnreadable    MoveFailure = 4 // storage could not read a message
	MoveFailureTime          MoveFailure = 5 // the task exceeded MaxMoveTime
)

// MoveTask describes a task that moves messages from one queue to others.
type MoveTask struct {
	ID          Seq    // increases with each task
	Source      string // queue name
	Destination string // queue name; if empty, each message returns to the queue it was dead-lettered from
	Rate        int    // messages per second; 0 means no limit
	State       MoveState
	Failure     MoveFailure
	StartedAt   int64 // Unix milliseconds
	// ToMove is the number of messages that were ready when the task began. The task moves at most that many.
	ToMove         int64
	Moved          int64
	Expired        int64 // expired messages that were dropped or dead-lettered instead of moved
	SkipUnroutable bool  // see MoveOptions.SkipUnroutable
	// By is the user who started the task, or nil if the ACL does not restrict the task. The task is canceled when that
	// user loses the permissions to start it.
	By *access.User
}

// left returns how many more messages the task may take from the source queue before it reaches ToMove.
func (t *MoveTask) left() int64 { return t.ToMove - t.Moved - t.Expired }

// Move task limits.
const (
	MaxMoveRate    = 500            // messages per second
	MoveTasksKept  = 10             // tasks remembered per source queue
	MaxMoveTasks   = 100            // active tasks per node; a user may start three quarters of those that others leave
	MaxMoveTime    = 36 * time.Hour // maximum duration of a task, across restarts
	moveTaskPrefix = "move/"
)

// moveTask is the stored form of a task. Its mutable fields are guarded by moveTable.mu.
type moveTask struct {
	MoveTask
	source QID // Queue.ID of the source
	// incarnation is the QID that the source queue had when the task began. A purge changes the queue's QID, which ends
	// the task.
	incarnation QID
	// forgotten is set once the task has been deleted from storage. It keeps a later update from storing the task
	// again.
	forgotten bool
	stop      chan struct{} // closed on cancellation
}

// key returns the task's record name, which sorts by source and then by age.
func (t *moveTask) key() []byte {
	return fmt.Appendf(nil, "%s%016x/%016x", moveTaskPrefix, uint64(t.source), uint64(t.ID))
}

// stopLocked signals the task's goroutine to stop. It is idempotent.
func (t *moveTask) stopLocked() {
	if !isClosed(t.stop) {
		close(t.stop)
	}
}

const moveTaskVersion = 1

// append encodes the version, state, failure and SkipUnroutable as bytes, the numbers as uvarints, the queue
// names, and the user if there is one.
func (t *moveTask) append(b []byte) []byte {
	b = change.AppendBool(append(b, moveTaskVersion, byte(t.State), byte(t.Failure)), t.SkipUnroutable)
	for _, v := range [...]uint64{
		uint64(t.ID), uint64(t.source), uint64(t.incarnation), uint64(t.Rate), uint64(t.StartedAt),
		uint64(t.ToMove), uint64(t.Moved), uint64(t.Expired),
	} {
		b = binary.AppendUvarint(b, v)
	}
	if b = change.AppendString(change.AppendString(b, t.Source), t.Destination); t.By != nil {
		b = t.By.Append(b)
	}
	return b
}

func decodeMoveTask(b []byte) (*moveTask, error) {
	r := change.Reader{Rest: b}
	if v := r.Byte(); v != moveTaskVersion {
		return nil, fmt.Errorf("unknown move task version %d: %w", v, ErrCorrupt)
	}
	t := &moveTask{stop: make(chan struct{})}
	t.State, t.Failure, t.SkipUnroutable = MoveState(r.Byte()), MoveFailure(r.Byte()), r.Byte() == 1
	t.ID, t.source, t.incarnation = Seq(r.Uvarint()), QID(r.Uvarint()), QID(r.Uvarint())
	t.Rate, t.StartedAt = int(r.Uvarint32()), int64(r.Uvarint())
	t.ToMove, t.Moved, t.Expired = int64(r.Uvarint()), int64(r.Uvarint()), int64(r.Uvarint())
	t.Source, t.Destination = string(r.Bytes()), string(r.Bytes())
	if len(r.Rest) > 0 {
		t.By = new(access.ReadUser(&r))
	}
	if r.Failed || len(r.Rest) != 0 || t.State > MoveFailed || t.Failure > MoveFailureTime || t.Rate > MaxMoveRate {
		return nil, fmt.Errorf("decode move task: %w", ErrCorrupt)
	}
	return t, nil
}

// moveTable holds the active and recently finished move tasks. Its mutex must be taken after all other engine locks.
type moveTable struct {
	mu       sync.Mutex
	bySource map[QID][]*moveTask // by Queue.ID, oldest first
	active   map[*moveTask]struct{}
}

// addLocked appends t to the tasks of its source.
func (m *moveTable) addLocked(t *moveTask) {
	if m.bySource == nil {
		m.bySource, m.active = make(map[QID][]*moveTask), make(map[*moveTask]struct{})
	}
	m.bySource[t.source] = append(m.bySource[t.source], t)
	if t.State.Active() {
		m.active[t] = struct{}{}
	}
}

// beginLocked checks that a new task may start. It fails if the source queue already has an active task, or if the node
// or the user, which may be nil, has too many active tasks.
func (m *moveTable) beginLocked(source QID, by *access.User) error {
	for _, t := range m.bySource[source] {
		if t.State.Active() {
			return ErrMoveActive
		}
	}
	own := 0
	for t := range m.active {
		if by != nil && t.By != nil && t.By.Name == by.Name {
			own++
		}
	}
	if free := MaxMoveTasks - len(m.active); free <= 0 || own >= 3*free {
		return ErrTooManyMoves
	}
	return nil
}

// find returns the task with the given source and ID, or nil.
func (m *moveTable) find(source QID, id Seq) *moveTask {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.bySource[source] {
		if t.ID == id {
			return t
		}
	}
	return nil
}

// trimLocked deletes all but the newest MoveTasksKept tasks of a source queue.
func (m *moveTable) trimLocked(batch *commitBatch, source QID) {
	tasks := m.bySource[source]
	for len(tasks) > MoveTasksKept {
		batch.put(change.Edit{Kind: change.EditDropRecord, Key: tasks[0].key()})
		tasks[0].forgotten = true
		tasks = slices.Delete(tasks, 0, 1)
	}
	m.bySource[source] = tasks
}

// forget stops and deletes all tasks of a source queue that is being deleted.
func (m *moveTable) forget(batch *commitBatch, source QID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.bySource[source] {
		batch.put(change.Edit{Kind: change.EditDropRecord, Key: t.key()})
		t.forgotten = true
		if t.State.Active() {
			delete(m.active, t)
			t.stopLocked()
		}
	}
	delete(m.bySource, source)
}

// list returns up to limit tasks of a source queue, newest first.
func (m *moveTable) list(source QID, limit int) []MoveTask {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []MoveTask
	for _, t := range m.bySource[source] {
		out = append(out, t.MoveTask)
	}
	slices.SortFunc(out, func(a, b MoveTask) int { return cmp.Compare(b.ID, a.ID) })
	return out[:min(max(limit, 0), len(out))]
}

// update calls edit(t) and stores the modified task. It stores nothing and returns false if the task was deleted or if
// edit(t) returns false.
func (m *moveTable) update(batch *commitBatch, t *moveTask, edit func(t *moveTask) bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if t.forgotten {
		return false
	}
	was := t.State.Active()
	if !edit(t) {
		return false
	}
	if was && !t.State.Active() {
		delete(m.active, t)
	}
	batch.put(change.Edit{Kind: change.EditPutRecord, Key: t.key(), Value: t.append(nil)})
	return true
}

// loadMoves reads the stored tasks and resumes the unfinished ones.
func (e *Engine) loadMoves() error {
	var bad error
	err := e.store.Records(moveTaskPrefix, "", func(_ string, value []byte) bool {
		var t *moveTask
		if t, bad = decodeMoveTask(value); bad == nil {
			e.moves.addLocked(t) // no lock is needed during startup
		}
		return bad == nil
	})
	if err = cmp.Or(err, bad); err != nil {
		return err
	}
	for _, tasks := range e.moves.bySource {
		for _, t := range tasks {
			if t.State == MoveCancelling {
				t.stopLocked()
			}
			if t.State.Active() {
				e.life.Background(func() { e.runMove(t) })
			}
		}
	}
	return nil
}

// startMove starts a task that has passed Client.checkMove, and waits until it is durable.
func (e *Engine) startMove(ctx context.Context, c *Client, o MoveOptions) (MoveTask, error) {
	var started MoveTask
	var done *commit
	err := e.withQueue(o.Source, func(q *queue) (err error) {
		started, done, err = q.startMoveLocked(e.newMove(c, o))
		return err
	})
	if err != nil {
		return MoveTask{}, err
	}
	c.auditChange("move.start", o.Source)
	return started, wait(ctx, done)
}

// newMove describes a task that c starts now. It has no ID yet.
func (e *Engine) newMove(c *Client, o MoveOptions) MoveTask {
	return MoveTask{
		Source: o.Source, Destination: o.Destination, Rate: o.Rate, StartedAt: e.clock.Now(),
		SkipUnroutable: o.SkipUnroutable && o.Destination == "", By: c.user(),
	}
}

// checkMoveTarget checks that the destination exists and differs from the source.
func (e *Engine) checkMoveTarget(source, name string) error {
	if _, err := e.queue(source); err != nil {
		return err
	}
	to, err := e.queue(name)
	switch {
	case errors.Is(err, ErrNoQueue):
		return ErrMoveTarget
	case err != nil:
		return err
	case name == source:
		return fmt.Errorf("%w: move source and destination must differ", ErrInvalidArgument)
	case to.memory != nil:
		return fmt.Errorf("%w: the move destination cannot be a memory queue", ErrInvalidArgument)
	case to.isDeleted():
		return ErrMoveTarget
	}
	return nil
}

// startMoveLocked stores and starts a new task, and assigns it an ID unless it has one. It returns a copy, because the
// task's goroutine modifies the original.
func (q *queue) startMoveLocked(task MoveTask) (MoveTask, *commit, error) {
	e := q.engine
	if q.memory != nil {
		return MoveTask{}, nil, fmt.Errorf("%w: the move source cannot be a memory queue", ErrInvalidArgument)
	}
	delayed, err := q.countDelayedLocked()
	if err != nil {
		return MoveTask{}, nil, err
	}
	task.ToMove, task.Moved, task.Expired = max(q.journal.state.Messages-q.leases.Held()-delayed, 0), 0, 0
	t, done, err := q.storeMoveLocked(&task)
	if err != nil {
		return MoveTask{}, nil, err
	}
	e.life.Background(func() { e.runMove(t) })
	return task, done, nil
}

// storeMoveLocked registers and stores a new task.
func (q *queue) storeMoveLocked(task *MoveTask) (*moveTask, *commit, error) {
	e := q.engine
	batch, err := e.seq.begin()
	if err != nil {
		return nil, nil, err
	}
	defer e.seq.end()
	e.moves.mu.Lock()
	defer e.moves.mu.Unlock()
	if err := e.moves.beginLocked(q.id, task.By); err != nil {
		return nil, nil, err
	}
	if task.ID == 0 {
		task.ID = e.seq.takeSeq()
	}
	t := &moveTask{MoveTask: *task, source: q.id, incarnation: q.journal.qid, stop: make(chan struct{})}
	if t.State == MoveCancelling {
		t.stopLocked()
	}
	e.moves.addLocked(t)
	batch.put(change.Edit{Kind: change.EditPutRecord, Key: t.key(), Value: t.append(nil)})
	e.moves.trimLocked(batch, q.id)
	return t, batch.done, nil
}

// cancelMoveByID implements Client.CancelMove on this shard.
func (e *Engine) cancelMoveByID(ctx context.Context, c *Client, source string, id Seq) (int64, error) {
	var moved int64
	var done *commit
	err := e.withQueue(source, func(q *queue) (err error) {
		t := e.moves.find(q.id, id)
		if t == nil {
			return ErrNoMove
		}
		moved, done, err = e.cancelMove(t)
		return err
	})
	if err != nil {
		return 0, err
	}
	c.auditChange("move.cancel", source)
	return moved, wait(ctx, done)
}

// cancelMove asks a task to stop, or returns ErrNoMove if it is not running.
func (e *Engine) cancelMove(t *moveTask) (moved int64, done *commit, err error) {
	batch, err := e.seq.begin()
	if err != nil {
		return 0, nil, err
	}
	defer e.seq.end()
	running := e.moves.update(batch, t, func(t *moveTask) bool {
		if t.State != MoveRunning {
			return false
		}
		t.State, moved = MoveCancelling, t.Moved
		t.stopLocked()
		return true
	})
	if !running {
		return 0, nil, ErrNoMove
	}
	return moved, batch.done, nil
}

// moveTasks implements Client.MoveTasks on this shard.
func (e *Engine) moveTasks(ctx context.Context, source string, limit int) ([]MoveTask, error) {
	var out []MoveTask
	err := e.withQueue(source, func(q *queue) error {
		out = e.moves.list(q.id, limit)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return out, wait(ctx, e.seq.barrier())
}

// Limits of a running move task.
const (
	moveBatch = 256 // messages per step
	// moveBatchBytes limits the bytes that a task moves in one step. The step's last message may exceed the limit.
	moveBatchBytes  = 1 << 20
	maxMoveTargets  = 16 // destination queues per step
	moveTick        = 100 * time.Millisecond
	moveBlockedPoll = time.Second // polling interval while producers are blocked
	// unroutableHideTime applies when a task skips a message that has no queue to return to. The message is hidden for
	// this long, so that the task can reach the messages behind it.
	unroutableHideTime = 30 * time.Second
	// maxUnroutable bounds the memory that a task uses to remember skipped messages. A task may skip at most this many
	// messages within one unroutableHideTime.
	maxUnroutable = 10_000
)

// mover executes one move task in its own goroutine.
type mover struct {
	*moveTask
	engine *Engine
	// targets lists the destination queues that the task has needed most recently. Each step locks all of these queues,
	// and can move messages only to them.
	targets []string
	// missing names the destination queue that was most recently found to be deleted or of an incompatible kind. With
	// SkipUnroutable, the task skips the messages that would go to this queue.
	missing         string
	unroutable      int // messages skipped since unroutableSince
	unroutableSince int64
	hidden          map[Seq]int64 // when each skipped message becomes visible again
	flushed         bool          // no message was ready, so the task has waited for pending commits before a last try
}

// moveStep is the result of one step of a task.
type moveStep struct {
	done    *commit // nil if the step wrote nothing
	taken   int
	end     bool // the task ends with the state and failure below
	state   MoveState
	failure MoveFailure
}

func moveEnds(s MoveState, f MoveFailure) moveStep { return moveStep{end: true, state: s, failure: f} }

// runMove runs a move task until the task ends or the engine stops. An unfinished task resumes after a restart.
//
// Each step atomically updates the source queue, the destination queues and the task's counters.
func (e *Engine) runMove(t *moveTask) {
	r := &mover{moveTask: t, engine: e, hidden: map[Seq]int64{}}
	for r.shouldContinue() {
		if e.producersBlocked() != nil {
			e.life.Sleep(moveBlockedPoll, r.stop)
			continue
		}
		// One user's tasks take turns, so that they do not all load large messages at once.
		endTurn := e.budget.Moves.Take(cmp.Or(r.By, new(access.User)).Name, nil)
		e.seq.admit(0)
		began := time.Now()
		s := r.step(r.batch())
		failed := s.done != nil && s.done.wait() != nil
		if endTurn(); failed {
			return
		}
		if s.end {
			r.finish(s.state, s.failure)
			return
		}
		if t.Rate > 0 && s.taken > 0 && t.left() > 0 {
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
	if isClosed(r.stop) || r.By != nil && r.engine.actAs(*r.By).authorizeMove(&MoveOptions{Source: r.Source, Destination: r.Destination}) != nil {
		r.finish(MoveCancelled, MoveFailureNone)
		return false
	}
	if r.engine.clock.Now()-r.StartedAt >= MaxMoveTime.Milliseconds() {
		r.finish(MoveFailed, MoveFailureTime)
		return false
	}
	return true
}

// finish stores the task's final state and failure reason. If cancellation was requested, the task ends as canceled.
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

// step finds the destination queue of the next message, and then moves up to limit messages.
func (r *mover) step(limit int) moveStep {
	e := r.engine
	q, name, s := r.peek()
	if s.end || q == nil {
		return s
	}
	if name != "" {
		switch s := r.addTarget(name); {
		case s.end && r.canSkip() && s.failure == MoveFailureNoDestination:
			r.missing = name
		case s.end:
			return s
		}
	}
	s, dead := r.move(q, deadLetterTarget{q}.takesExpired(), min(int64(limit), r.left()))
	if len(dead) > 0 {
		if err := e.deadLetter(q, dead); err != nil {
			e.life.LogError("move task failed to dead-letter expired messages", err, "queue", q.name)
		}
	}
	return s
}

// peek finds the next message to move, reading from storage if needed. It returns the source queue and the name of the
// message's destination. The name is empty if the message has expired or has no queue to return to.
//
// If source is nil and s.end is false, no message was ready, and the caller should try again.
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
			// This does not take the message; r.move does that later.
			c, f := q.dispatch.NextInOrder(&lanes.Search{Now: now})
			switch f {
			case lanes.FoundNone:
				return nil
			case lanes.NeedPage:
				if err := q.pagerLocked().ReadMore(&c, nil); err != nil {
					return err
				}
				continue
			}
			source = q
			rec, err := q.recordOfLocked(&c)
			if err == nil && !q.config().Expired(rec, now) {
				to, s, err = r.target(rec)
			}
			return err
		}
	})
	switch {
	case errors.Is(err, ErrNoQueue):
		s = moveEnds(MoveCompleted, MoveFailureNone) // the task was deleted with its queue
	case err != nil:
		s = r.unreadable(r.Source, err)
	case source != nil || s.end:
		r.flushed = false
	case r.flushed:
		s = moveEnds(MoveCompleted, MoveFailureNone)
	default:
		// No message is ready, but one may be soon: a FIFO group is blocked until the deletion of its previous message
		// is durable. Wait for pending commits and look once more before ending the task.
		e.seq.flush()
		r.flushed = true
	}
	return source, to, s
}

// target returns the name of a message's destination queue.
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

// unreadable decides what happens to the task after a storage error. Normally the task fails. If the error only means
// that the engine is stopping, the task stays active and resumes after a restart.
func (r *mover) unreadable(queue string, err error) moveStep {
	if errors.Is(err, ErrStopped) {
		return moveStep{}
	}
	r.engine.life.LogError("move task failed to read queue", err, "queue", queue)
	return moveEnds(MoveFailed, MoveFailureUnreadable)
}

// addTarget checks that the named queue can receive the moved messages, and adds it to r.targets. If that list is full,
// its oldest entry is dropped.
func (r *mover) addTarget(name string) moveStep {
	to, err := r.engine.queue(name)
	switch {
	case errors.Is(err, ErrNoQueue):
		return moveEnds(MoveFailed, MoveFailureNoDestination)
	case err != nil:
		return r.unreadable(name, err)
	case to.isDeleted():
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

// moveTarget counts the messages headed for one queue in the current step.
type moveTarget struct {
	q     *queue
	n     int64
	bytes int64
}

// hasCapacity reports whether the queue accepts another message of the given size.
func (t *moveTarget) hasCapacity(source *queue, size int64) bool {
	if t.q.lanes.Usage.Payer != source.lanes.Usage.Payer && t.q.engine.acl() != nil &&
		cmp.Or(t.q.checkSpaceLocked(t.bytes+size), t.q.lanes.AdmitGroups(1)) != nil {
		return false
	}
	return t.q == source || t.q.rec.Config.Overflow != settings.OverflowReject || !t.q.wouldExceedLocked(t.n+1, t.bytes+size)
}

// movePick is a message taken from the source queue.
type movePick struct {
	rec    []byte
	index  int32
	stored Stored
	size   int64
	to     *queue // nil if the message has expired and is dropped
}

// move atomically moves up to limit messages from q to their destinations. It locks all the queues in ID order.
//
// Expired messages are not moved. They are normally dropped. If keepExpired is set, move returns their sequence numbers
// instead, and the caller must dead-letter them.
func (r *mover) move(q *queue, keepExpired bool, limit int64) (moveStep, []Seq) {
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
		return moveStep{}, nil // an empty step makes the caller try again
	}
	targets := make(map[string]*moveTarget, len(locked))
	for _, to := range locked {
		err := to.usableLocked()
		switch {
		case err == nil:
			targets[to.name] = &moveTarget{q: to}
		case !errors.Is(err, ErrNoQueue) && err != errEvicted:
			return r.unreadable(to.name, err), nil
		}
	}
	picks, records, dead, failure := r.takeLocked(q, targets, keepExpired, limit)
	if len(picks)+len(records)+len(dead) == 0 {
		if failure != MoveFailureNone {
			return moveEnds(MoveFailed, failure), nil
		}
		// Nothing could be moved yet. The next step reads more messages from storage, or adds the next message's
		// destination to r.targets.
		return moveStep{}, nil
	}
	done, err := r.write(q, picks, records, len(dead))
	if err != nil {
		return moveStep{}, nil // the engine is stopping
	}
	q.ArmLocked() // set the timer that makes skipped messages visible again
	return moveStep{done: done, taken: len(picks)}, dead
}

// takeLocked takes messages in delivery order. It stops at the first message that is unreadable, or whose
// destination queue is full or missing from the targets map.
func (r *mover) takeLocked(q *queue, targets map[string]*moveTarget, keepExpired bool, limit int64) (picks []movePick, records []pick, dead []Seq, f MoveFailure) {
	now := r.engine.clock.Now()
	size := int64(0)
	for int64(len(picks)+len(records)+len(dead)) < limit && size < moveBatchBytes {
		c, found := q.dispatch.NextInOrder(&lanes.Search{Now: now})
		if found != lanes.FoundOne {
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
		p := movePick{stored: s, rec: rec, size: message.CountedBytes(rec)}
		expired := q.config().Expired(rec, now)
		if !expired {
			name := r.Destination
			if name == "" {
				name = s.DeadLetter.Source
			}
			to := targets[name]
			if to == nil && r.canSkip() && (name == "" || name == r.missing) {
				size += p.size
				if now-r.unroutableSince >= unroutableHideTime.Milliseconds() {
					r.unroutable, r.unroutableSince = 0, now // start a new period for the maxUnroutable limit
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
			q.leases.Slab[p.index].Status = lanes.LeaseDeleting
			picks = append(picks, p)
		}
		q.dispatch.Rotate(&c, true)
	}
	return picks, records, dead, MoveFailureNone
}

// canSkip reports whether the task may skip one more message that has no queue to return to.
func (r *mover) canSkip() bool { return r.SkipUnroutable && r.unroutable < maxUnroutable }

// hideUnroutableLocked hides a message that a move task has skipped. The message stays hidden for unroutableHideTime.
// In a FIFO queue, the rest of the message's group is blocked during that time.
func (q *queue) hideUnroutableLocked(c *lanes.Candidate, now int64) (pick, Seq) {
	i := q.takeLocked(c)
	le := &q.leases.Slab[i]
	until := now + unroutableHideTime.Milliseconds()
	q.leases.Hold(le, lanes.LeaseHidden)
	q.leases.Schedule(i, until)
	q.lanes.BlockGroup(le)
	q.dispatch.Rotate(c, true)
	return pick{index: i, state: le.StateAt(until)}, le.Seq
}

// releaseUnroutable makes the skipped messages visible again when the task ends.
func (r *mover) releaseUnroutable() {
	if len(r.hidden) == 0 {
		return
	}
	// An error can be ignored, because the skipped messages reappear anyway once unroutableHideTime has passed.
	_ = r.engine.withQueue(r.Source, func(q *queue) error {
		if q.usableLocked() != nil || q.journal.qid != r.incarnation {
			return nil
		}
		return q.requeueLocked(slices.Sorted(maps.Keys(r.hidden)), func(le *lanes.Lease) bool {
			return le.Status == lanes.LeaseHidden && le.Deadline == r.hidden[le.Seq]
		})
	})
}

// write appends the moves and the task's updated counters to the open batch.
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
		le := &q.leases.Slab[p.index]
		q.journal.putDrop(batch, le)
		q.leases.ReleaseCursor(le)
		q.journal.touchLane(batch, le.Lane)
		q.lanes.BlockGroup(le) // deliver nothing more from this FIFO group until the deletion is durable
		if p.to == nil {
			q.meter.Expired.Add(1)
			e.discards.Add(discard.Expired, q.name, 1)
			e.recordEvent(batch, event.Expired, q.name, p.rec)
			continue
		}
		moved++
		s := &p.stored
		s.ID, s.EnqueuedAt = NewMessageID(), now
		s.DeadLetter, s.PriorReceives = DeadLetter{}, 0
		p.to.putMovedLocked(batch, s, p.size, p.to.rec.Config.Delay)
	}
	for i := range records {
		le := &q.leases.Slab[records[i].index]
		q.journal.putState(batch, le, records[i].state)
		q.journal.touchLane(batch, le.Lane)
	}
	q.journal.snapshot(batch)
	q.dispatch.SkipBlocked()
	e.moves.update(batch, r.moveTask, func(t *moveTask) bool {
		t.Moved += int64(moved)
		t.Expired += int64(len(picks) - moved + dead)
		return true
	})
	return batch.done, nil
}
