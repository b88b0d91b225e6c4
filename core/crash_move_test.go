package core_test

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
)

// movesPrefix starts the name of every storage record that holds a move task.
const movesPrefix = "move/"

// move either starts a move task or cancels a queue's newest task. The source is usually a dead-letter queue.
func (w *crashDriver) move(awaited bool) {
	y := w.anyQueue()
	if w.chance(70) {
		y = pick(w.rng, w.queues[len(w.queues)-2:]...) // the dead-letter queues
	}
	if w.chance(15) {
		w.cancelMove(y, awaited)
		return
	}
	o := core.MoveOptions{Source: y.name, Rate: pick(w.rng, 0, 0, 0, 5, 50)}
	to := w.anyQueue()
	if w.chance(50) {
		o.Destination = to.name
	}
	if w.chance(50) {
		y = w.anyQueue()
		o.Source = y.name
		w.selectMessages(&o)
	}
	c := w.client
	var t core.MoveTask
	var err error
	w.note("move %+v awaited=%t", o, awaited)
	// Turn off the simulated delays of storage reads. StartMove reads storage while it holds a queue lock, and a read
	// that sleeps under that lock could hang the test. The comment on tap.paced explains why.
	w.tap.paced.Store(false)
	defer w.tap.paced.Store(true)
	w.launch(awaited, func() { t, err = c.StartMove(context.Background(), o) }, func() {
		switch {
		case errors.Is(err, core.ErrStopped), errors.Is(err, core.ErrMoveActive):
		case errors.Is(err, core.ErrNoQueue) && (!y.exists || !awaited):
		case errors.Is(err, core.ErrMoveTarget) && o.Destination != "" && (!to.exists || !awaited):
		case errors.Is(err, core.ErrInvalidArgument) && o.Destination != "" && (to == y || to.cfg.Kind != y.cfg.Kind):
		case err != nil:
			w.failf("move from %s: %w", y.name, err)
		case awaited:
			w.tap.withLedgers(func(l, _ *ledger) {
				suffix := fmt.Sprintf("/%016x", uint64(t.ID))
				for name := range l.records {
					if strings.HasPrefix(name, movesPrefix) && strings.HasSuffix(name, suffix) {
						return
					}
				}
				w.failf("the engine acknowledged a move task for queue %s, but the task is not in storage", y.name)
			})
		}
	})
}

// selectMessages restricts a task to some of its source's messages, in any state, and may make it delete them.
func (w *crashDriver) selectMessages(o *core.MoveOptions) {
	remove := o.Destination == "" && w.chance(70)
	w.tap.withLedgers(func(_, head *ledger) {
		w.history.mu.Lock()
		defer w.history.mu.Unlock()
		for _, p := range w.history.order {
			ref, stored := p.where(head)
			settling := slices.ContainsFunc(p.leases, func(h *heldLease) bool { return h.pending })
			if !stored || ref.QID != head.names[o.Source] || settling || len(o.Filter.IDs) == 50 || w.chance(50) {
				continue
			}
			p.selected, p.superseded, p.dropOK = true, true, p.dropOK || remove
			o.Filter.IDs, o.Delete = append(o.Filter.IDs, head.queue(ref.QID).bodies[ref].id.String()), remove
		}
	})
}

func (w *crashDriver) cancelMove(y *driverQueue, awaited bool) {
	c := w.client
	var err error
	w.note("cancel the move from %s awaited=%t", y.name, awaited)
	w.launch(awaited, func() {
		var tasks []core.MoveTask
		if tasks, err = c.MoveTasks(context.Background(), y.name, 1); err == nil && len(tasks) > 0 {
			_, err = c.CancelMove(context.Background(), y.name, tasks[0].ID)
		}
	}, func() {
		if err != nil && !errors.Is(err, core.ErrStopped) && !errors.Is(err, core.ErrNoMove) && !errors.Is(err, core.ErrNoQueue) {
			w.failf("cancel the move from %s: %w", y.name, err)
		}
	})
}

// checkMovesEnd checks that every move task has finished, including tasks that a restart interrupted. Call it only when
// all queues are empty.
func (w *crashDriver) checkMovesEnd() {
	time.Sleep(time.Minute)
	for _, y := range w.queues {
		tasks, err := w.client.MoveTasks(context.Background(), y.name, core.MoveTasksKept)
		if err != nil {
			w.failf("list the move tasks of queue %s: %w", y.name, err)
		}
		for _, t := range tasks {
			if t.State == core.MoveRunning || t.State == core.MoveCancelling || t.Moved+t.Expired > t.ToMove {
				w.failf("the move task is still active, or reports more messages than it had to move: %+v", t)
			}
		}
	}
}

// sourceMoves describes what one Change does to the tasks that move messages out of one queue.
type sourceMoves struct {
	tasks map[string]core.MoveTask // each task after the Change, by its key in the store
	moved int64                    // number of messages that the Change moves
}

// movesOf decodes the move tasks that c writes. It groups them by the Queue.ID of their source queue.
func movesOf(c *change.Change) (map[core.QID]*sourceMoves, error) {
	out := map[core.QID]*sourceMoves{}
	for i := range c.Edits {
		e := &c.Edits[i]
		name, ok := strings.CutPrefix(string(e.Key), movesPrefix)
		if !ok || e.Kind != change.EditPutRecord {
			continue
		}
		task, err := core.DecodeMoveTask(e.Value)
		if err != nil {
			return nil, err
		}
		if task.History {
			continue // see checkReplay
		}
		id, err := strconv.ParseUint(name[:16], 16, 64)
		if err != nil {
			return nil, err
		}
		m := out[core.QID(id)]
		if m == nil {
			m = &sourceMoves{tasks: map[string]core.MoveTask{}}
			out[core.QID(id)] = m
		}
		m.tasks[string(e.Key)] = task
	}
	return out, nil
}

// goesTo reports whether one of the move tasks would send a message to the target queue. A task without a destination
// returns the message to its origin, the queue from which it was dead-lettered.
func (m *sourceMoves) goesTo(target, origin string) bool {
	for _, t := range m.tasks {
		if t.Destination == target || !t.Delete && t.Destination == "" && origin == target {
			return true
		}
	}
	return false
}

// progress returns how many messages the tasks say that the Change moves and deletes.
func (m *sourceMoves) progress(before *ledger) (moved, deleted int64, _ error) {
	for name, t := range m.tasks {
		n := t.Moved
		if old := before.records[name]; old != nil {
			was, err := core.DecodeMoveTask(old)
			if err != nil {
				return 0, 0, err
			}
			n -= was.Moved
		}
		if t.Delete {
			deleted += n
		} else {
			moved += n
		}
	}
	return moved, deleted, nil
}

// checkCount checks that the tasks' Moved counters grew by the number of messages that the Change moved.
func (m *sourceMoves) checkCount(before *ledger) error {
	counted, _, err := m.progress(before)
	if err != nil {
		return err
	}
	if counted != m.moved {
		return fmt.Errorf("the Change moves %d messages, but the progress of tasks %+v accounts for %d", m.moved, m.tasks, counted)
	}
	return nil
}

// justifyMoved checks that a move task explains the message s, which edit e stores under a new ID. The edit "from"
// belongs to the same Change and removes the original message from the task's source queue. The caller holds b.mu.
func (b *history) justifyMoved(p *sentMessage, s *core.Stored, e, from *change.Edit, before *ledger, moves map[core.QID]*sourceMoves) error {
	source, target := before.queue(from.QID), before.queue(e.QID)
	m := moves[source.id]
	was, err := core.DecodeRecord(bytes.Clone(source.bodies[from.Ref].record))
	switch {
	case err != nil:
		return err
	case m == nil:
		return fmt.Errorf("the Change moves a message out of queue %s without storing the progress of any move task for that queue", source.name)
	case target.name != "" && !m.goesTo(target.name, was.DeadLetter.Source):
		return fmt.Errorf("a message was moved to queue %s (it was dead-lettered from %q), but no move task would send it there; tasks: %+v", target.name, was.DeadLetter.Source, m.tasks)
	case s.DeadLetter != core.DeadLetter{} || s.PriorReceives != 0 || s.EnqueuedAt < was.EnqueuedAt || s.ExpiresAt != was.ExpiresAt:
		return fmt.Errorf("the message has wrong metadata after the move: %+v; before the move: %+v", s, was)
	}
	m.moved++
	b.messages[s.ID] = p
	p.ids = append(p.ids, s.ID)
	return nil
}

// byBody identifies a stored message by its body, which starts with the message's original ID. It returns nil if the
// driver sent no such message. The caller holds b.mu.
func (b *history) byBody(s *core.Stored) *sentMessage {
	const idText = 36
	if len(s.Body) < idText {
		return nil
	}
	raw, err := hex.DecodeString(strings.ReplaceAll(string(s.Body[:idText]), "-", ""))
	if err != nil || len(raw) != len(core.MessageID{}) {
		return nil
	}
	return b.messages[core.MessageID(raw)]
}

// where returns the message's location in the ledger, trying every ID that the message has had.
func (p *sentMessage) where(l *ledger) (core.Ref, bool) {
	for _, id := range append([]core.MessageID{p.msg.ID}, p.ids...) {
		if ref, ok := l.where[id]; ok {
			return ref, true
		}
	}
	return core.Ref{}, false
}
