package core

import (
	"context"
	"fmt"
)

// Partition gives a Router the steps of a purge or a move task that spans several shards. It acts on this shard only.
type Partition struct {
	client *Client
	name   string
}

// PartitionOf returns this shard's partition of the named queue, on behalf of a client.
func PartitionOf(c *Client, name string) Partition { return Partition{c.Local(), name} }

// Purge is like Client.Purge, but is safe to repeat or to delay. If the partition's storage ID is no longer qid, it has
// already been purged, and Purge deletes nothing. Otherwise Purge fails with ErrShardUnavailable after the deadline,
// which is a value of Engine.Now.
func (p Partition) Purge(ctx context.Context, qid QID, deadline int64) error {
	e := p.client.engine
	return e.purgeIf(ctx, p.client, p.name, func(q *queue) (bool, error) {
		if q.journal.qid == qid && e.Now() > deadline {
			return false, fmt.Errorf("%w: the purge reached shard %d too late", ErrShardUnavailable, e.shard)
		}
		return q.journal.qid == qid, nil
	})
}

// PrepareMove runs on the home shard. It makes the checks of Client.StartMove for a task whose source is this queue,
// and returns the task with a new ID. It stores nothing; see [Partition.RunMove].
func (p Partition) PrepareMove(o MoveOptions) (MoveTask, error) {
	e := p.client.engine
	o.Source = p.name
	if err := p.client.checkMove(&o); err != nil {
		return MoveTask{}, err
	}
	task := e.newMove(o)
	err := e.withQueue(p.name, func(q *queue) error {
		if _, err := e.seq.begin(); err != nil {
			return err
		}
		defer e.seq.end()
		e.moves.mu.Lock()
		defer e.moves.mu.Unlock()
		task.ID = e.seq.takeSeq()
		return e.moves.beginLocked(q.id)
	})
	return task, err
}

// RunMove starts this partition's share of a task from PrepareMove, unless the share has already been started. A share
// is a local move task with the same ID. RunMove cancels the share if the task's state is MoveCancelling, and returns
// the share's durable state.
//
// RunMove is safe to repeat, and a call that arrives after the cancellation moves nothing. It does not check the
// client's permissions.
func (p Partition) RunMove(ctx context.Context, task MoveTask) (share MoveTask, err error) {
	e := p.client.engine
	err = e.withQueue(p.name, func(q *queue) (err error) {
		t := e.moves.find(q.id, task.ID)
		switch {
		case t == nil:
			share, _, err = q.startMoveLocked(task)
			return err
		case task.State == MoveCancelling:
			if _, _, err := e.cancelMove(t); err != nil && err != ErrNoMove {
				return err
			}
		}
		e.moves.mu.Lock()
		defer e.moves.mu.Unlock()
		share = t.MoveTask
		return nil
	})
	if err != nil {
		return MoveTask{}, err
	}
	return share, e.readBarrier(ctx)
}
