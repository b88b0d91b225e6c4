package core

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// moveTable holds the active and recently finished move tasks. Its mutex must be taken after all other engine locks.
type moveTable struct {
	mu       sync.Mutex
	bySource map[QID][]*moveTask // by Queue.ID, oldest first
	active   int
}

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

// StartMove starts a task that moves the currently ready messages, oldest first. They go to o.Destination or, if that
// is empty, back to the queues they were dead-lettered from.
//
// A moved message gets a new ID, a new enqueue time and a receive count of zero. In-flight and delayed messages stay
// where they are. So do the messages behind them in a FIFO group.
//
// StartMove returns once the task is durable; the task survives restarts. Errors include ErrNoQueue (for the source),
// ErrMoveTarget, ErrMoveActive and ErrTooManyMoves.
//
// In a sharded broker, each partition of the source moves its messages to the destination's partition on the same shard.
// The error is ErrCrossShard if the destination lacks such a partition.
func (c *Client) StartMove(ctx context.Context, o MoveOptions) (MoveTask, error) {
	if r := c.router(); r != nil {
		return r.StartMove(ctx, c, o)
	}
	if err := c.checkMove(&o); err != nil {
		return MoveTask{}, err
	}
	return c.engine.startMove(ctx, c, o)
}

// startMove starts a task that has passed Client.checkMove, and waits until it is durable.
func (e *Engine) startMove(ctx context.Context, c *Client, o MoveOptions) (MoveTask, error) {
	var started MoveTask
	var done *commit
	err := e.withQueue(o.Source, func(q *queue) (err error) {
		started, done, err = q.startMoveLocked(e.newMove(o))
		return err
	})
	if err != nil {
		return MoveTask{}, err
	}
	c.auditChange("move.start", o.Source)
	return started, wait(ctx, done)
}

// checkMove checks the options of a new task and the client's permissions.
func (c *Client) checkMove(o *MoveOptions) error {
	if o.Rate < 0 || o.Rate > MaxMoveRate {
		return ErrInvalidArgument
	}
	if err := c.authorizeMove(o); err != nil || o.Destination == "" {
		return err
	}
	return c.engine.checkMoveTarget(o.Source, o.Destination)
}

// newMove describes a task that starts now. It has no ID yet.
func (e *Engine) newMove(o MoveOptions) MoveTask {
	return MoveTask{
		Source: o.Source, Destination: o.Destination, Rate: o.Rate, StartedAt: e.clock.Now(),
		SkipUnroutable: o.SkipUnroutable && o.Destination == "",
	}
}

// checkMoveTarget checks that the destination exists, differs from the source and has a compatible kind.
func (e *Engine) checkMoveTarget(source, name string) error {
	from, err := e.queue(source)
	if err != nil {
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
	case !sameOrder(from, to):
		return fmt.Errorf("%w: cannot move messages between FIFO and non-FIFO queues", ErrInvalidArgument)
	}
	if to.isDeleted() {
		return ErrMoveTarget
	}
	return nil
}

// sameOrder reports whether both queues are FIFO or neither is. Moves cannot mix the two.
func sameOrder(a, b *queue) bool {
	return (a.config().Kind == settings.KindFIFO) == (b.config().Kind == settings.KindFIFO)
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
	e.life.background(func() { e.runMove(t) })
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
	if err := e.moves.beginLocked(q.id); err != nil {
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

// CancelMove asks a task to stop and returns the number of messages moved so far. The final number may be higher,
// because the task finishes its current step. CancelMove returns ErrNoMove if the task is not running.
func (c *Client) CancelMove(ctx context.Context, source string, id Seq) (int64, error) {
	if r := c.router(); r != nil {
		return r.CancelMove(ctx, c, source, id)
	}
	if err := c.authorize(access.Manage, source); err != nil {
		return 0, err
	}
	return c.engine.cancelMoveByID(ctx, c, source, id)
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

// MoveTasks returns the durable state of up to limit recent tasks of a source queue, newest first.
func (c *Client) MoveTasks(ctx context.Context, source string, limit int) ([]MoveTask, error) {
	if r := c.router(); r != nil {
		return r.MoveTasks(ctx, c, source, limit)
	}
	if err := c.authorize(0, source); err != nil {
		return nil, err
	}
	return c.engine.moveTasks(ctx, source, limit)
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
