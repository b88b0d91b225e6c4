package core

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/fairshare"
)

// MoveOptions configures a move task.
type MoveOptions struct {
	Source      string // queue name
	Destination string // queue name; if empty, each message returns to the queue it was dead-lettered from
	Rate        int    // messages per second, up to MaxMoveRate; 0 means no limit
	// SkipUnroutable applies only if Destination is empty. A message that cannot return to its queue normally fails the
	// task. With SkipUnroutable, the task skips that message.
	SkipUnroutable bool
	// Filter selects the messages, whatever their state. Ages are measured when the task begins. A task without a filter
	// takes only the messages that are waiting for a consumer. A finished task forgets the values; see inspect.Filter.Redact.
	Filter inspect.Filter
	Limit  int64 // most messages to take; 0 means no limit
	// Delete makes the task delete the messages instead of moving them. It needs a Filter and no Destination.
	Delete bool
	// CheckOnly makes StartMove check the options and permissions without starting a task.
	CheckOnly bool
	// History makes the task use the source's history instead of its messages. It needs a Filter and an operator. Unless
	// Delete is set, the task is a replay: it copies the entries in the order of sending, and keeps them.
	History bool
}

// WithDefaults returns the options that a task uses. By default, a replay goes to the source itself, and takes only
// acknowledged messages unless their IDs or refs are given.
func (o MoveOptions) WithDefaults() MoveOptions {
	if !o.History || o.Delete {
		return o
	}
	o.Destination = cmp.Or(o.Destination, o.Source)
	if len(o.Filter.Outcomes)+len(o.Filter.IDs)+len(o.Filter.Refs) == 0 {
		o.Filter.Outcomes = []message.Outcome{message.Acknowledged}
	}
	return o
}

// scanned returns the name of the queue that the task reads.
func (o *MoveOptions) scanned() string {
	if o.History {
		return historyName(o.Source)
	}
	return o.Source
}

// MoveState is the state of a move task. The values are persisted.
type MoveState uint8

// Move task states. If a task is canceled or fails, the messages that it already moved stay at their destination.
const (
	MoveRunning    MoveState = 0
	MoveCompleted  MoveState = 1 // the task has reached the end of the source, or its limit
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
	MoveFailureTooLarge      MoveFailure = 6 // a message exceeds the destination's MaxMessageBytes
)

// MoveTask describes a task that moves messages from one queue to others, or deletes them.
type MoveTask struct {
	MoveOptions
	ID        Seq // increases with each task
	State     MoveState
	Failure   MoveFailure
	StartedAt int64 // Unix milliseconds
	MoveProgress
	// By is the user who started the task, or nil if the ACL does not restrict the task. The task is canceled when that
	// user loses the permissions to start it.
	By *access.User
}

// MoveProgress holds the counters of a task.
type MoveProgress struct {
	// ToMove is the number of messages that were ready when the task began. The task moves at most that many. For a task
	// with a filter, it is the number of matches found so far.
	ToMove    int64
	Moved     int64 // or deleted
	Expired   int64 // expired messages that were dropped or dead-lettered instead of moved, or entries that a replay missed
	Skipped   int64 // see MoveOptions.SkipUnroutable and message.Finished.ContentDropped
	Examined  int64 // messages that the task has passed, whether or not it took them
	ToExamine int64 // messages in the source when the task began
}

// Add adds the counters of o.
func (p *MoveProgress) Add(o MoveProgress) {
	p.ToMove += o.ToMove
	p.Moved += o.Moved
	p.Expired += o.Expired
	p.Skipped += o.Skipped
	p.Examined += o.Examined
	p.ToExamine += o.ToExamine
}

// left returns how many more messages the task may take from the source queue.
func (t *MoveTask) left() int64 {
	most := t.ToMove
	if !t.Filter.IsZero() {
		most = cmp.Or(t.Limit, math.MaxInt64)
	}
	return most - t.Moved - t.Expired
}

// Move task limits.
const (
	MaxMoveRate    = 500            // messages per second
	MoveTasksKept  = 10             // tasks remembered per source queue
	MaxMoveTasks   = 100            // active tasks per node; a user may start three quarters of those that others leave
	MaxMoveTime    = 36 * time.Hour // maximum duration of a task, across restarts
	moveTaskPrefix = "move/"
)

// moveTask is the stored form of a task. Its mutable fields are guarded by taskTable.mu.
type moveTask struct {
	MoveTask
	source QID // Queue.ID of the source
	// incarnation is the QID that the source queue had when the task began. A purge changes the queue's QID, which ends
	// the task.
	incarnation QID
	last        Seq     // newest sequence number when the task began; later messages are left alone
	next        PeekPos // where the scan of the source continues
	// forgotten is set once the task has been deleted from storage. It keeps a later update from storing the task
	// again.
	forgotten bool
	stop      chan struct{} // closed on cancellation
}

// key returns the task's record name, which sorts by source and then by age.
func (t *moveTask) key() []byte {
	return fmt.Appendf(nil, "%s%016x/%016x", moveTaskPrefix, uint64(t.source), uint64(t.ID))
}

// put returns the edit that stores the task.
func (t *moveTask) put() change.Edit {
	return change.Edit{Kind: change.EditPutRecord, Key: t.key(), Value: t.append(nil)}
}

// stopLocked signals the task's goroutine to stop. It is idempotent.
func (t *moveTask) stopLocked() {
	if !isClosed(t.stop) {
		close(t.stop)
	}
}

const moveTaskVersion = 1

// The bits of a stored task's byte of actions.
const (
	moveDeletes = 1 << iota
	moveUsesHistory
)

// append encodes the task as storage/FORMAT.md describes.
func (t *moveTask) append(b []byte) []byte {
	b = change.AppendBool(append(b, moveTaskVersion, byte(t.State), byte(t.Failure)), t.SkipUnroutable)
	var actions byte
	if t.Delete {
		actions |= moveDeletes
	}
	if t.History {
		actions |= moveUsesHistory
	}
	b = append(b, actions, byte(t.next.Place.Kind))
	for _, v := range [...]uint64{
		uint64(t.ID), uint64(t.source), uint64(t.incarnation), uint64(t.Rate), uint64(t.StartedAt),
		uint64(t.ToMove), uint64(t.Moved), uint64(t.Expired), uint64(t.Skipped),
		uint64(t.Examined), uint64(t.ToExamine),
		uint64(t.Limit), uint64(t.last), t.next.Place.N, uint64(t.next.Seq),
	} {
		b = binary.AppendUvarint(b, v)
	}
	var filter []byte
	if !t.Filter.IsZero() {
		filter, _ = json.Marshal(&t.Filter) // plain data cannot fail
	}
	b = change.AppendBytes(change.AppendString(change.AppendString(b, t.Source), t.Destination), filter)
	if t.By != nil {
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
	t.State = MoveState(r.Byte())
	t.Failure = MoveFailure(r.Byte())
	t.SkipUnroutable = r.Byte() == 1
	actions := r.Byte()
	t.Delete = actions&moveDeletes != 0
	t.History = actions&moveUsesHistory != 0
	t.next.Place.Kind = PlaceKind(r.Byte())
	t.ID = Seq(r.Uvarint())
	t.source = QID(r.Uvarint())
	t.incarnation = QID(r.Uvarint())
	t.Rate = int(r.Uvarint32())
	numbers := []*int64{&t.StartedAt, &t.ToMove, &t.Moved, &t.Expired, &t.Skipped, &t.Examined, &t.ToExamine, &t.Limit}
	for _, n := range numbers {
		*n = int64(r.Uvarint())
	}
	t.last = Seq(r.Uvarint())
	t.next.Place.N = r.Uvarint()
	t.next.Seq = Seq(r.Uvarint())
	t.Source = string(r.Bytes())
	t.Destination = string(r.Bytes())
	filter := r.Bytes()
	badFilter := t.Delete || t.History // these need a filter
	if len(filter) > 0 {
		badFilter = json.Unmarshal(filter, &t.Filter) != nil || t.Filter.IsZero()
	}
	if len(r.Rest) > 0 {
		t.By = new(access.ReadUser(&r))
	}
	outOfRange := t.State > MoveFailed || t.Failure > MoveFailureTooLarge || t.Rate > MaxMoveRate
	if r.Failed || len(r.Rest) != 0 || badFilter || outOfRange {
		return nil, fmt.Errorf("decode move task: %w", ErrCorrupt)
	}
	return t, nil
}

// taskTable starts, cancels and stores the move tasks, and holds the active and recently finished ones.
// Its mutex must be taken after all other engine locks.
type taskTable struct {
	engine *Engine

	mu       sync.Mutex
	bySource map[QID][]*moveTask // by Queue.ID, oldest first
	active   map[*moveTask]struct{}
}

func newTaskTable(e *Engine) *taskTable {
	return &taskTable{engine: e, bySource: make(map[QID][]*moveTask), active: make(map[*moveTask]struct{})}
}

// addLocked appends t to the tasks of its source.
func (m *taskTable) addLocked(t *moveTask) {
	m.bySource[t.source] = append(m.bySource[t.source], t)
	if t.State.Active() {
		m.active[t] = struct{}{}
	}
}

// beginLocked checks that a new task may start. It fails if the node or the user has too many active tasks.
//
// A queue can have one task that moves and one that deletes, and so can its history. Two moves could reorder a FIFO group between them.
func (m *taskTable) beginLocked(source QID, task *MoveTask) error {
	for _, t := range m.bySource[source] {
		if t.State.Active() && t.Delete == task.Delete && t.History == task.History {
			return ErrMoveActive
		}
	}
	hasShare := m.engine.hasShare(task.By)
	own := 0
	for t := range m.active {
		if hasShare && t.By != nil && t.By.Name == task.By.Name {
			own++
		}
	}
	if free := MaxMoveTasks - len(m.active); free <= 0 || int64(own) >= fairshare.OfRemainder(free) {
		return ErrTooManyMoves
	}
	return nil
}

// find returns the task with the given source and ID, or nil.
func (m *taskTable) find(source QID, id Seq) *moveTask {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.bySource[source] {
		if t.ID == id {
			return t
		}
	}
	return nil
}

// trimLocked deletes the oldest finished tasks of a source queue that has more than MoveTasksKept.
func (m *taskTable) trimLocked(batch *commit.Batch, source QID) {
	tasks := m.bySource[source]
	for len(tasks) > MoveTasksKept {
		i := max(0, slices.IndexFunc(tasks, func(t *moveTask) bool { return !t.State.Active() }))
		batch.Put(change.Edit{Kind: change.EditDropRecord, Key: tasks[i].key()})
		tasks[i].forgotten = true
		tasks = slices.Delete(tasks, i, i+1)
	}
	m.bySource[source] = tasks
}

// forget stops and deletes all tasks of a source queue that is being deleted.
func (m *taskTable) forget(batch *commit.Batch, source QID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.bySource[source] {
		batch.Put(change.Edit{Kind: change.EditDropRecord, Key: t.key()})
		t.forgotten = true
		if t.State.Active() {
			delete(m.active, t)
			t.stopLocked()
		}
	}
	delete(m.bySource, source)
}

// sourceID returns the ID of the named queue, or 0 if it is not the source of a task.
func (m *taskTable) sourceID(name string) QID {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, tasks := range m.bySource {
		if len(tasks) > 0 && tasks[0].Source == name {
			return id
		}
	}
	return 0
}

// list returns up to limit tasks of a source queue, newest first.
func (m *taskTable) list(source QID, limit int) []MoveTask {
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
func (m *taskTable) update(batch *commit.Batch, t *moveTask, edit func(t *moveTask) bool) bool {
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
	t.redactIfFinished()
	batch.Put(t.put())
	return true
}

// load reads the stored tasks and resumes the unfinished ones.
func (m *taskTable) load() error {
	var bad error
	err := m.engine.store.Records(moveTaskPrefix, "", func(_ string, value []byte) bool {
		var t *moveTask
		if t, bad = decodeMoveTask(value); bad == nil {
			m.addLocked(t) // no lock is needed during startup
		}
		return bad == nil
	})
	if err = cmp.Or(err, bad); err != nil {
		return err
	}
	for _, tasks := range m.bySource {
		for _, t := range tasks {
			if err := m.redactStored(t); err != nil {
				return err
			}
			if t.State == MoveCancelling {
				t.stopLocked()
			}
			if t.State.Active() {
				m.engine.life.Background("run a move task", func() { m.run(t, nil) })
			}
		}
	}
	return nil
}

// start starts a task that has passed Client.checkMove, and waits until it is durable.
func (m *taskTable) start(ctx context.Context, c *Client, o MoveOptions) (MoveTask, error) {
	var started MoveTask
	var done *commit.Result
	err := m.engine.withQueue(o.Source, func(q *queue) error {
		start := func(scanned *queue) (err error) {
			started, done, err = m.startIn(scanned, m.describe(c, o), q.id)
			return err
		}
		if o.History {
			return q.withHistoryLocked(start)
		}
		return start(q)
	})
	if err != nil {
		return MoveTask{}, err
	}
	c.auditChange("task.start", o.Source)
	return started, done.Await(ctx)
}

// describe describes a task that c starts now. It has no ID yet.
func (m *taskTable) describe(c *Client, o MoveOptions) MoveTask {
	o.SkipUnroutable = o.SkipUnroutable && o.Destination == ""
	return MoveTask{MoveOptions: o, StartedAt: m.engine.clock.Now(), By: c.User()}
}

// checkTarget checks that the destination exists and differs from the source.
func (m *taskTable) checkTarget(o *MoveOptions) error {
	if _, err := m.engine.queueRecord(o.Source); err != nil {
		return err
	}
	to, err := m.engine.acquire(o.Destination)
	defer to.unref()
	switch {
	case errors.Is(err, ErrNoQueue):
		return ErrMoveTarget
	case err != nil:
		return err
	case o.History && to.shared.Load().Placement != nil:
		return fmt.Errorf("%w: the destination of a replay must be on shard 0 only", ErrCrossShard)
	case o.Destination == o.scanned():
		return fmt.Errorf("%w: move source and destination must differ", ErrInvalidArgument)
	case to.memory != nil:
		return fmt.Errorf("%w: the move destination cannot be a memory queue", ErrInvalidArgument)
	case to.isDeleted():
		return ErrMoveTarget
	}
	return nil
}

// startIn stores and starts a new task, and assigns it an ID unless it has one. It returns a copy, because the
// task's goroutine modifies the original. The task reads q, which the caller has locked, and is listed under the source
// with the given ID.
func (m *taskTable) startIn(q *queue, task MoveTask, source QID) (MoveTask, *commit.Result, error) {
	if q.memory != nil {
		return MoveTask{}, nil, fmt.Errorf("%w: messages cannot be moved or deleted from a memory queue",
			ErrInvalidArgument)
	}
	delayed, err := q.countDelayedLocked()
	if err != nil {
		return MoveTask{}, nil, err
	}
	task.MoveProgress = MoveProgress{ToExamine: q.journal.State.Messages}
	if task.Filter.IsZero() {
		task.ToMove = min(max(task.ToExamine-q.leases.Held()-delayed, 0), cmp.Or(task.Limit, math.MaxInt64))
	}
	t, done, err := m.store(q, &task, source)
	if err != nil {
		return MoveTask{}, nil, err
	}
	pending := q.journal.LastResult()
	m.engine.life.Background("run a move task", func() { m.run(t, pending) })
	return task, done, nil
}

// store registers and stores a new task that reads q. The caller has locked q.
func (m *taskTable) store(q *queue, task *MoveTask, source QID) (*moveTask, *commit.Result, error) {
	e := m.engine
	last := e.seq.LastSeq()
	batch, err := e.seq.Begin()
	if err != nil {
		return nil, nil, err
	}
	defer e.seq.End()
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.beginLocked(source, task); err != nil {
		return nil, nil, err
	}
	if task.ID == 0 {
		task.ID = batch.TakeSeq()
	}
	t := &moveTask{MoveTask: *task, source: source, incarnation: q.journal.QID(), last: last, stop: make(chan struct{})}
	if t.State == MoveCancelling {
		t.stopLocked()
	}
	if t.Delete && t.History {
		e.bodies.EraseUnused(batch) // the filter cannot find the bodies of entries that have aged out
	}
	m.addLocked(t)
	batch.Put(t.put())
	m.trimLocked(batch, source)
	return t, batch.Result(), nil
}

// cancelByID implements Client.CancelMove on this shard.
func (m *taskTable) cancelByID(ctx context.Context, c *Client, source string, id Seq) (int64, error) {
	var moved int64
	var done *commit.Result
	err := m.engine.withQueue(source, func(q *queue) (err error) {
		t := m.find(q.id, id)
		if t == nil {
			return ErrNoMove
		}
		moved, done, err = m.cancel(t)
		return err
	})
	if err != nil {
		return 0, err
	}
	c.auditChange("task.cancel", source)
	return moved, done.Await(ctx)
}

// cancel asks a task to stop, or returns ErrNoMove if it is not running.
func (m *taskTable) cancel(t *moveTask) (moved int64, done *commit.Result, err error) {
	batch, err := m.engine.seq.Begin()
	if err != nil {
		return 0, nil, err
	}
	defer m.engine.seq.End()
	running := m.update(batch, t, func(t *moveTask) bool {
		if t.State != MoveRunning {
			return false
		}
		t.State = MoveCancelling
		moved = t.Moved
		t.stopLocked()
		return true
	})
	if !running {
		return 0, nil, ErrNoMove
	}
	return moved, batch.Result(), nil
}

// listDurable implements Client.MoveTasks on this shard.
func (m *taskTable) listDurable(ctx context.Context, source string, limit int) ([]MoveTask, error) {
	var out []MoveTask
	err := m.engine.withQueue(source, func(q *queue) error {
		out = m.list(q.id, limit)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return out, m.engine.seq.Barrier().Await(ctx)
}

// assignID gives a task its ID if it could start now. It stores nothing.
func (m *taskTable) assignID(source QID, task *MoveTask) error {
	batch, err := m.engine.seq.Begin()
	if err != nil {
		return err
	}
	defer m.engine.seq.End()
	m.mu.Lock()
	defer m.mu.Unlock()
	task.ID = batch.TakeSeq()
	return m.beginLocked(source, task)
}

// snapshot returns the present state of a task.
func (m *taskTable) snapshot(t *moveTask) MoveTask {
	m.mu.Lock()
	defer m.mu.Unlock()
	return t.MoveTask
}

// report changes a task's counters. The next write stores them.
func (m *taskTable) report(t *moveTask, edit func(*MoveProgress)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	edit(&t.MoveProgress)
}
