package core

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core/change"
)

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

// MoveFailure is the reason a move task failed. The values are persisted.
type MoveFailure uint8

// Move task failure reasons.
const (
	MoveFailureNone          MoveFailure = 0
	MoveFailureNoDestination MoveFailure = 1 // the destination or a message's original queue does not exist
	MoveFailureNoOrigin      MoveFailure = 2 // no destination was named, and a message has no original queue to return to
	MoveFailureKind          MoveFailure = 3 // the move is between a FIFO queue and a non-FIFO queue
	MoveFailureFull          MoveFailure = 4 // the destination is full
	MoveFailureUnreadable    MoveFailure = 5 // storage could not read a message
	MoveFailureTime          MoveFailure = 6 // the task exceeded MaxMoveTime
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
}

// Active reports whether the task is unfinished.
func (s MoveState) Active() bool { return s == MoveRunning || s == MoveCancelling }

// left returns how many more messages the task may take from the source queue before it reaches ToMove.
func (t *MoveTask) left() int64 { return t.ToMove - t.Moved - t.Expired }

// Move task limits.
const (
	MaxMoveRate    = 500            // messages per second
	MoveTasksKept  = 10             // tasks remembered per source queue
	MaxMoveTasks   = 100            // active tasks per node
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

const moveTaskVersion = 1

// append encodes the version, state, failure and SkipUnroutable as bytes, the numbers as uvarints, and then the queue
// names.
func (t *moveTask) append(b []byte) []byte {
	b = change.AppendBool(append(b, moveTaskVersion, byte(t.State), byte(t.Failure)), t.SkipUnroutable)
	for _, v := range [...]uint64{
		uint64(t.ID), uint64(t.source), uint64(t.incarnation), uint64(t.Rate), uint64(t.StartedAt),
		uint64(t.ToMove), uint64(t.Moved), uint64(t.Expired),
	} {
		b = binary.AppendUvarint(b, v)
	}
	b = change.AppendString(b, t.Source)
	return change.AppendString(b, t.Destination)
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
	if r.Failed || len(r.Rest) != 0 || t.State > MoveFailed || t.Failure > MoveFailureTime || t.Rate > MaxMoveRate {
		return nil, fmt.Errorf("decode move task: %w", ErrCorrupt)
	}
	return t, nil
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
				e.life.background(func() { e.runMove(t) })
			}
		}
	}
	return nil
}

// addLocked appends t to the tasks of its source.
func (m *moveTable) addLocked(t *moveTask) {
	if m.bySource == nil {
		m.bySource = make(map[QID][]*moveTask)
	}
	m.bySource[t.source] = append(m.bySource[t.source], t)
	if t.State.Active() {
		m.active++
	}
}

// beginLocked checks that a new task may start. It fails if the source queue already has an active task, or if the node
// has too many active tasks.
func (m *moveTable) beginLocked(source QID) error {
	for _, t := range m.bySource[source] {
		if t.State.Active() {
			return ErrMoveActive
		}
	}
	if m.active >= MaxMoveTasks {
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
			m.active--
			t.stopLocked()
		}
	}
	delete(m.bySource, source)
}

// stopLocked signals the task's goroutine to stop. It is idempotent.
func (t *moveTask) stopLocked() {
	if !isClosed(t.stop) {
		close(t.stop)
	}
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
		m.active--
	}
	batch.put(change.Edit{Kind: change.EditPutRecord, Key: t.key(), Value: t.append(nil)})
	return true
}
