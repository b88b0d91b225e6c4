package core_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// This file adds the histories of queues and their replays to the crash model.

// replayQueue is the destination of every replay.
const replayQueue = "side.replay"

// isSideQueue reports whether the engine fills a queue by itself, so that the driver's sends do not explain its messages.
func isSideQueue(name string) bool {
	return strings.HasPrefix(name, "$") || strings.HasPrefix(name, "side.")
}

func (w *crashDriver) declareSideQueue(name string) {
	w.declare(&driverQueue{name: name, cfg: settings.DefaultQueueConfig(settings.KindStandard)}, true)
}

func (w *crashDriver) operator() *core.Client {
	return w.engine.Client(core.Principal{Broker: true, Operator: true})
}

// queueNames returns the name of every QID, including those that c creates.
func (l *ledger) queueNames(c *change.Change) (names map[core.QID]string, err error) {
	names = map[core.QID]string{}
	for qid, s := range l.queues {
		names[qid] = s.name
	}
	for _, e := range c.Edits {
		if e.Kind == change.EditPutQueue && err == nil {
			names[e.QID], _, _, err = core.DecodeStoredQueue(e.Value)
		}
	}
	return names, err
}

// withoutSideMessages returns a copy of c that neither stores nor deletes the messages of side queues.
func withoutSideMessages(c *change.Change, names map[core.QID]string) *change.Change {
	edits := slices.DeleteFunc(slices.Clone(c.Edits), func(e change.Edit) bool {
		return (e.Kind == change.EditPutMessage || e.Kind == change.EditDropMessage) && isSideQueue(names[e.QID])
	})
	return &change.Change{Time: c.Time, Edits: edits}
}

// checkEntries checks that c stores one entry for each message that it finishes, stores no other, and removes only old ones.
// A crash keeps or loses a whole Change, so a confirmed deletion then has exactly one entry, and a live message has none.
func (b *history) checkEntries(c *change.Change, before *ledger, names map[core.QID]string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	entries := map[core.Seq]*change.Edit{} // by the sequence number of the message
	withoutEntry := map[core.QID]int64{}   // by Queue.ID
	for i := range c.Edits {
		e := &c.Edits[i]
		if e.Kind != change.EditPutMessage && e.Kind != change.EditDropMessage {
			continue
		}
		inHistory := strings.HasPrefix(names[e.QID], settings.HistoryPrefix)
		s := before.queue(e.QID)
		switch entry := entries[e.Seq]; {
		case e.Kind == change.EditPutMessage && inHistory:
			stored, err := core.DecodeRecord(bytes.Clone(e.Value))
			f, ok := stored.Finished()
			if err != nil || !ok || entries[f.Seq] != nil {
				return fmt.Errorf("the entry %+v is invalid or stored twice (error %v)", f, err)
			}
			entries[f.Seq] = e
		case e.Kind == change.EditPutMessage:
		case entry != nil:
			delete(entries, e.Seq)
			if names[entry.QID] != settings.HistoryPrefix+names[e.QID] {
				return fmt.Errorf("a message of %s has its entry in %s", names[e.QID], names[entry.QID])
			}
			if err := b.checkEntry(entry.Value, s.bodies[e.Ref]); err != nil {
				return err
			}
		case s.record == nil: // the queue has been purged or deleted
		case inHistory:
			if m := s.bodies[e.Ref]; m != nil && !s.cfg.PastRetention(m.at, c.Time) {
				return fmt.Errorf("the entry %v was removed from %s before its time", e.Ref, s.name)
			}
		case s.cfg.History != 0:
			withoutEntry[s.id]++
		}
	}
	for seq := range entries {
		return fmt.Errorf("message %d has an entry, but stays in its queue", seq)
	}
	return checkTakenByTasks(c, before, withoutEntry)
}

// checkTakenByTasks checks that the messages that c removes without an entry are exactly those that tasks move or delete.
func checkTakenByTasks(c *change.Change, before *ledger, withoutEntry map[core.QID]int64) error {
	tasks, err := movesOf(c)
	if err != nil {
		return err
	}
	for _, qid := range before.names {
		s := before.queue(qid)
		moved, deleted, err := cmp.Or(tasks[s.id], &sourceMoves{}).progress(before)
		if err != nil || s.cfg.History != 0 && withoutEntry[s.id] != moved+deleted {
			return fmt.Errorf("%d messages leave %s without an entry, but tasks take %d (error %v)",
				withoutEntry[s.id], s.name, moved+deleted, err)
		}
	}
	return nil
}

// checkEntry compares an entry with its message m, which is nil if the same Change stores it. The caller holds b.mu.
func (b *history) checkEntry(entry []byte, m *ledgerMessage) error {
	stored, _ := core.DecodeRecord(bytes.Clone(entry))
	f, _ := stored.Finished()
	if m != nil && !sameMessage(m.whole, entry) {
		return fmt.Errorf("the entry for message %v differs from it", m.id)
	}
	p := b.messages[stored.ID] // nil for a topic message
	if p == nil || f.Outcome != message.Acknowledged {
		return nil
	}
	if !p.dropOK {
		return fmt.Errorf("the entry for message %v reports an acknowledgement that nobody sent", stored.ID)
	}
	p.acknowledgedAs = f.Seq
	return nil
}

// replay replays the largest history, unless the previous replay is still running.
func (w *crashDriver) replay() {
	if !w.checkReplay() {
		return
	}
	o := core.MoveOptions{Destination: replayQueue, History: true, Rate: pick(w.rng, 0, 1, 1, 5)}
	o.Filter.Outcomes = []message.Outcome{message.Acknowledged}
	w.tap.withLedgers(func(l, _ *ledger) {
		most := 0
		for _, y := range w.queues {
			if n := len(l.acknowledged(y.name)); y.exists && n > most {
				most = n
				o.Source = y.name
			}
		}
	})
	if o.Source == "" {
		return
	}
	w.note("replay %+v", o)
	w.tap.paced.Store(false) // as in move
	defer w.tap.paced.Store(true)
	w.history.mayEnd(replayQueue)
	var task core.MoveTask
	var err error
	w.launch(true, func() {
		if err = w.client.Purge(context.Background(), replayQueue); err == nil {
			task, err = w.operator().StartMove(context.Background(), o)
		}
	}, func() {
		if err != nil {
			w.failf("replay %s: %w", o.Source, err)
		}
		w.replaying = &task
	})
}

// acknowledged returns the entries of the acknowledged messages in a queue's history, by their own sequence numbers.
func (l *ledger) acknowledged(queue string) map[core.Seq]core.Stored {
	entries := map[core.Seq]core.Stored{}
	for ref, m := range l.queue(l.names[settings.HistoryPrefix+queue]).bodies {
		if s, _ := core.DecodeRecord(m.whole); s.Outcome() == message.Acknowledged {
			entries[ref.Seq] = s
		}
	}
	return entries
}

// checkReplay returns false while a replay is running. Otherwise it checks that the latest one has copied each entry once,
// in the order of sending.
func (w *crashDriver) checkReplay() bool {
	task := w.replaying
	if task == nil {
		return true
	}
	tasks, err := w.operator().MoveTasks(context.Background(), task.Source, core.MoveTasksKept)
	if err != nil && !errors.Is(err, core.ErrNoQueue) {
		w.failf("list the tasks of %s: %w", task.Source, err)
	}
	state := core.MoveCancelled // if the task has been forgotten
	if i := slices.IndexFunc(tasks, func(t core.MoveTask) bool { return t.ID == task.ID }); i >= 0 {
		state = tasks[i].State
	}
	if state.Active() {
		return false
	}
	w.replaying = nil
	w.tap.withLedgers(func(_, l *ledger) {
		w.history.mu.Lock()
		defer w.history.mu.Unlock()
		copied := map[*sentMessage]bool{}
		previous := core.Seq(0)
		for _, s := range l.messagesOf(replayQueue) {
			p := w.history.byBody(&s)
			if p == nil || p.sameAs(&s) != nil || p.acknowledgedAs <= previous {
				w.failf("the replay's copy of %.36s is wrong, repeated or out of order", s.Body)
				return
			}
			copied[p] = true
			previous = p.acknowledgedAs
		}
		history := l.queue(l.names[settings.HistoryPrefix+task.Source])
		for seq, s := range l.acknowledged(task.Source) {
			wanted := state != core.MoveCancelled && seq < task.ID && !history.cfg.PastRetention(s.EnqueuedAt, w.engine.Now())
			if wanted && !copied[w.history.byBody(&s)] {
				w.failf("the replay of %s has missed %.36s", task.Source, s.Body)
			}
		}
	})
	return true
}

// messagesOf returns the messages of a queue in the order of their arrival.
func (l *ledger) messagesOf(queue string) (all []core.Stored) {
	bodies := l.queue(l.names[queue]).bodies
	bySeq := func(a, b core.Ref) int { return cmp.Compare(a.Seq, b.Seq) }
	for _, ref := range slices.SortedFunc(maps.Keys(bodies), bySeq) {
		s, _ := core.DecodeRecord(bodies[ref].whole) // ledger.putMessage has checked it
		all = append(all, s)
	}
	return all
}

// purgeHistories waits for the last replay, and then releases the shared bodies that entries refer to.
func (w *crashDriver) purgeHistories() {
	for began := time.Now(); !w.checkReplay(); time.Sleep(time.Minute) {
		if time.Since(began) > 3*time.Hour {
			w.failf("the replay does not end: %+v", w.replaying)
			return
		}
	}
	for _, y := range slices.Concat(w.queues, w.subs) {
		w.history.mayEnd(settings.HistoryPrefix + y.name)
		if err := w.operator().PurgeHistory(context.Background(), y.name); err != nil && y.cfg.History != 0 {
			w.failf("purge the history of %s: %w", y.name, err)
		}
	}
}
