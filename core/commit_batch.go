package core

import (
	"context"

	"github.com/leasemq/broker/core/change"
)

// group is a Change being filled, with what has to happen when it is durable.
type group struct {
	n      uint64 // rises by one a group
	change change.Change
	bytes  int
	slots  []slot
	lanes  []laneSlot
	epochs []epochSlot
	calls  []func(error)
	events []Event // emitted after the commit
	user   string  // the user whose operation holds the sequencer lock, for events
	done   *commit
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
type commitListener interface{ durable(n uint64, sl *slot) }

// slot is what a group does to one queue.
type slot struct {
	listener  commitListener
	qid       QID
	state     QueueState
	stateEdit int  // which edit stores it, from 1; 0: none yet
	dropped   bool // the incarnation ends in this group
	published int
	tail      Seq        // newest message sent
	dueMin    bool       // earliest due time sent; 0: none
	endMin    int64      // earliest time at which something sent becomes a dead letter; 0: none
	drops     []Seq      // messages whose deletion is in this group
	lanes     []*lane    // lanes that were sent to
	dedup     []dedupKey // overlay entries that become stored
}

type laneSlot struct {
	qid   QID
	l     *lane
	state laneState
}

// put appends an edit.
func (g *group) put(e change.Edit) {
	g.bytes += len(e.Value) + len(e.Key) + 64
	g.change.Edits = append(g.change.Edits, e)
}

// answer has async called with the end of g.
func (g *group) answer(async func([]Published, error), out func() []Published) {
	g.calls = append(g.calls, func(err error) {
		if err != nil {
			async(nil, err)
			return
		}
		async(out(), nil)
	})
}

// empty tells whether there is nothing to commit and nobody to answer: a send
// of nothing but duplicates has an answer alone.
func (g *group) empty() bool { return g.work() == 0 }

// work counts what the group has to do.
func (g *group) work() int { return len(g.change.Edits) + len(g.slots) + len(g.calls) }

// seal appends the state of each touched queue and lane.
func (g *group) seal(now int64) {
	arena := make([]byte, 0, 64*len(g.slots)+12*len(g.lanes))
	for i := range g.lanes {
		l := &g.lanes[i]
		edit := change.Edit{Kind: change.EditDropLane, Ref: Ref{QID: l.qid, Place: l.l.place}}
		if l.state.Count > 0 {
			from := len(arena)
			arena = l.state.append(arena)
			edit.Kind, edit.Value = change.EditPutLane, arena[from:len(arena):len(arena)]
		}
		g.change.Edits = append(g.change.Edits, edit)
	}
	if len(g.epochs) > 0 {
		g.putEpochs()
	}
	for i := range g.slots {
		if sl := &g.slots[i]; sl.stateEdit > 0 {
			from := len(arena)
			arena = sl.state.append(arena)
			g.change.Edits[sl.stateEdit-1].Value = arena[from:len(arena):len(arena)]
		}
	}
	g.change.Time = now
}
