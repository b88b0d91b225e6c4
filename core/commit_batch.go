package core

import (
	"context"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
)

// commitBatch collects the storage edits of many operations into one Change, plus the work to do once it is durable.
type commitBatch struct {
	// n is the batch's number. Batches are numbered consecutively.
	n         uint64
	change    change.Change
	bytes     int
	queues    []queueDelta
	lanes     []laneDelta
	segments  []segmentDelta
	callbacks []func(error)
	events    []event.Event // emitted after the commit
	// user names the user whose operation is adding to the batch right now, while holding the sequencer lock. Events
	// that the operation records are attributed to this user.
	user string
	done *commit

	writes       int // operations that added edits
	countedEdits int // number of edits when writes was last incremented
	sealedAt     time.Time
}

// commit lets callers wait for the result of a batch. It is separate from commitBatch because batches are reused.
type commit struct {
	ch  chan struct{}
	err error // set before ch is closed
}

func (c *commit) wait() error {
	<-c.ch
	return c.err
}

// wait blocks until commit c completes or ctx ends. A nil c means that there is nothing to wait for. Canceling ctx ends
// only the wait; the commit continues.
func wait(ctx context.Context, c *commit) error {
	if c == nil {
		return nil
	}
	select {
	case <-c.ch:
		return c.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// commitListener is notified when a batch that affects its queue becomes durable.
type commitListener interface {
	onDurable(n uint64, delta *queueDelta)
}

// queueDelta summarizes the effect of a batch on one queue.
type queueDelta struct {
	listener   commitListener
	qid        QID
	state      record.QueueState
	stateEdit  int  // position in change.Edits, from 1, of the edit that stores state; 0 if none
	dropped    bool // the batch deletes or purges the queue, so qid is no longer in use
	published  int
	tail       Seq  // newest message that the batch publishes to the queue
	hasDelayed bool // a delayed message was published
	// firstExpiry is the earliest time at which one of the newly published messages must be dead-lettered because it
	// has expired. It is 0 if none of them has such a time.
	firstExpiry int64
	drops       []Seq         // deleted messages
	lanes       []*lanes.Lane // lanes with new messages
	dedup       []dedupKey    // deduplication entries stored by the batch
}

type laneDelta struct {
	qid   QID
	l     *lanes.Lane
	state record.Lane
}

// put appends an edit.
func (batch *commitBatch) put(e change.Edit) {
	batch.bytes += len(e.Value) + len(e.Key) + 64
	batch.change.Edits = append(batch.change.Edits, e)
}

// onPublished registers async, the completion callback of an asynchronous publish. If the commit succeeds, the batch
// calls out to get the results of the publish and passes them to async. If the commit fails, async gets the error
// instead.
func (batch *commitBatch) onPublished(async func([]Published, error), out func() []Published) {
	batch.callbacks = append(batch.callbacks, func(err error) {
		if err != nil {
			async(nil, err)
			return
		}
		async(out(), nil)
	})
}

// empty reports whether the batch has no edits, affects no queue and has no callbacks.
//
// A batch may have only callbacks. For example, a duplicate publish stores nothing, but its caller still needs a
// result.
func (batch *commitBatch) empty() bool { return batch.work() == 0 }

// work measures how much the batch holds, as the total number of edits, affected queues and callbacks.
func (batch *commitBatch) work() int {
	return len(batch.change.Edits) + len(batch.queues) + len(batch.callbacks)
}

// seal finishes the batch by storing the final state of each queue and lane that the batch modified.
func (batch *commitBatch) seal(now int64) {
	arena := make([]byte, 0, 64*len(batch.queues)+12*len(batch.lanes))
	for i := range batch.lanes {
		l := &batch.lanes[i]
		edit := change.Edit{Kind: change.EditDropLane, Ref: Ref{QID: l.qid, Place: l.l.Place}}
		if l.state.Count > 0 {
			from := len(arena)
			arena = l.state.Append(arena)
			edit.Kind, edit.Value = change.EditPutLane, arena[from:len(arena):len(arena)]
		}
		batch.change.Edits = append(batch.change.Edits, edit)
	}
	if len(batch.segments) > 0 {
		batch.putSegments()
	}
	for i := range batch.queues {
		if delta := &batch.queues[i]; delta.stateEdit > 0 {
			from := len(arena)
			arena = delta.state.Append(arena)
			batch.change.Edits[delta.stateEdit-1].Value = arena[from:len(arena):len(arena)]
		}
	}
	batch.change.Time = now
}
