package core

import (
	"context"

	"github.com/leasemq/broker/core/change"
)

// commitBatch is a Change being filled, with what has to happen when it is durable.
type commitBatch struct {
	n         uint64 // rises by one a group
	change    change.Change
	bytes     int
	queues    []queueDelta
	lanes     []laneDelta
	segments  []segmentDelta
	callbacks []func(error)
	events    []Event // emitted after the commit
	user      string  // the user whose operation holds the sequencer lock, for events
	done      *commit
}

// commit is what an operation waits for. It outlives the group, whose slices
// are used again.
type commit struct {
	ch  chan struct{}
	err error // set before ch is closed
}

func (c *commit) wait() error {
	<-c.ch
	return c.err
}

// wait is for a commit under a caller's context. A commit is never abandoned:
// when ctx ends first, what was decided still happens.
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

// commitListener is notified when batch n, which contains its delta, is durable.
type commitListener interface {
	onDurable(n uint64, delta *queueDelta)
}

// queueDelta is what a group does to one queue.
type queueDelta struct {
	listener    commitListener
	qid         QID
	state       QueueState
	stateEdit   int  // which edit stores it, from 1; 0: none yet
	dropped     bool // the incarnation ends in this group
	published   int
	tail        Seq        // newest message sent
	hasDelayed  bool       // earliest due time sent; 0: none
	firstExpiry int64      // earliest time at which something sent becomes a dead letter; 0: none
	drops       []Seq      // messages whose deletion is in this group
	lanes       []*lane    // lanes that were sent to
	dedup       []dedupKey // overlay entries that become stored
}

type laneDelta struct {
	qid   QID
	l     *lane
	state laneState
}

// put appends an edit.
func (batch *commitBatch) put(e change.Edit) {
	batch.bytes += len(e.Value) + len(e.Key) + 64
	batch.change.Edits = append(batch.change.Edits, e)
}

// onPublished has async called with the end of batch.
func (batch *commitBatch) onPublished(async func([]Published, error), out func() []Published) {
	batch.callbacks = append(batch.callbacks, func(err error) {
		if err != nil {
			async(nil, err)
			return
		}
		async(out(), nil)
	})
}

// empty tells whether there is nothing to commit and nobody to answer: a send
// of nothing but duplicates has an answer alone.
func (batch *commitBatch) empty() bool { return batch.work() == 0 }

// work counts what the group has to do.
func (batch *commitBatch) work() int {
	return len(batch.change.Edits) + len(batch.queues) + len(batch.callbacks)
}

// seal appends the state of each touched queue and lane.
func (batch *commitBatch) seal(now int64) {
	arena := make([]byte, 0, 64*len(batch.queues)+12*len(batch.lanes))
	for i := range batch.lanes {
		l := &batch.lanes[i]
		edit := change.Edit{Kind: change.EditDropLane, Ref: Ref{QID: l.qid, Place: l.l.place}}
		if l.state.Count > 0 {
			from := len(arena)
			arena = l.state.append(arena)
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
			arena = delta.state.append(arena)
			batch.change.Edits[delta.stateEdit-1].Value = arena[from:len(arena):len(arena)]
		}
	}
	batch.change.Time = now
}
