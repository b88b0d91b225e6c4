package core_test

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// mEntry models an entry of a history.
type mEntry struct {
	m        mMessage          // as it was when it left its queue
	outcomes []message.Outcome // the entry has one of these
	at       int64             // when the message was finished; set by checkHistory
}

func (r *modelRun) operator() *core.Client {
	return r.n.engine.Client(core.Principal{Broker: true, Operator: true})
}

// finish is like remove for a message that gets an entry if its queue keeps a history.
func (r *modelRun) finish(m *mMessage, outcomes ...message.Outcome) {
	r.forgetReceipts(m)
	r.remove(m)
	if m.q.cfg().History != 0 && m.seq != 0 { // checkHistory accepts the entry of a dead letter that was never seen
		entry := &mEntry{m: *m, outcomes: outcomes}
		entry.m.expires = 0
		m.q.entries[m.seq] = entry
	}
}

// possibleOutcomes returns the ways in which the engine may have removed m without a settlement.
func (r *modelRun) possibleOutcomes(m *mMessage, now int64) (outcomes []message.Outcome) {
	cfg := m.q.cfg()
	if cfg.Overflow == settings.OverflowDropOldest {
		outcomes = append(outcomes, message.Discarded)
	}
	if m.expired(now) {
		outcomes = append(outcomes, message.Expired)
	}
	if r.exhausted(m, r.verifiedAt) || m.expired(now) && cfg.ExpiredToDLQ {
		outcomes = append(outcomes, message.DeadLettered)
	}
	return outcomes
}

// checkHistory compares the history of q with the model, and returns its entries. Call verify first.
func (r *modelRun) checkHistory(q *mQueue) (found []core.Peeked) {
	o := core.SearchOptions{History: true, Browse: true, Limit: 100}
	for more := q.exists; more; {
		page, err := r.operator().Search(r.t.Context(), q.name, o)
		if !errors.Is(err, core.ErrNoHistory) {
			r.wantErr("search the history of "+q.name, err, nil)
		}
		found = append(found, page.Messages...)
		o.After = page.Next
		more = page.More
	}
	missing := maps.Clone(q.entries)
	seen := make(map[core.Seq]bool)
	previousAt := int64(0)
	for _, p := range found {
		f, _ := p.Finished()
		want := q.entries[f.Seq]
		// A dead letter or a topic's copy can be removed before the model learns its sequence number.
		indirect := p.DeadLetter.Reason != core.DeadLetterNone || len(p.Topic) > 0
		unknown := !r.left[f.Seq] && q.bySeq(f.Seq) == nil
		passedThrough := indirect && unknown && f.Attempts == 0 && f.Outcome != message.Acknowledged
		switch {
		case seen[f.Seq]:
			r.failf("the history of %s has two entries for %.20s", q.name, p.Body)
		case p.EnqueuedAt < max(previousAt, f.SentAt):
			r.failf("the entry for %.20s in the history of %s has the time %d, which is too early", p.Body, q.name, p.EnqueuedAt)
		case want == nil && passedThrough:
		case want == nil:
			r.failf("the history of %s has the unexpected entry %+v for %.20s", q.name, f, p.Body)
		case !slices.Contains(want.outcomes, f.Outcome) || f.Attempts != want.m.state.Receives:
			r.failf("the history of %s has the entry %+v for %v, want one of %v", q.name, f, &want.m, want.outcomes)
		default:
			want.at = p.EnqueuedAt
			sent := p.Stored
			sent.EnqueuedAt = f.SentAt
			r.sameContent(&want.m, &sent)
		}
		seen[f.Seq] = true
		previousAt = p.EnqueuedAt
		delete(missing, f.Seq)
	}
	for _, want := range missing {
		r.failf("the history of %s has no entry for %v, want one of %v", q.name, &want.m, want.outcomes)
	}
	return found
}

// recountHistory checks the history of q, and adds its references to shared bodies to refs.
func (r *modelRun) recountHistory(q *mQueue, refs map[core.QID]uint64) {
	found := r.checkHistory(q)
	qid, err := r.n.db.QueueID(settings.HistoryPrefix + q.name)
	r.wantErr("look up the history of "+q.name, err, nil)
	if qid == 0 {
		return
	}
	if !q.exists {
		r.failf("the deleted queue %s has left its history behind", q.name)
	}
	stored := 0
	err = walk(r.n.db, qid, func(_ core.Ref, rec []byte) {
		stored++
		r.refers(q, rec, refs)
	})
	if counted := r.n.engine.Histories().Stats(q.name).Entries; err != nil || stored != len(found) || counted != int64(stored) {
		r.failf("the history of %s stores %d entries, counts %d and shows %d (error %v)", q.name, stored, counted, len(found), err)
	}
}

// opReplay replays some of a queue's acknowledged messages.
func (r *modelRun) opReplay(t *rapid.T) {
	from := r.queue(t)
	to := r.queue(t)
	if len(from.entries) == 0 || !r.keepsArrivals(to) {
		return
	}
	r.verify()
	o := core.MoveOptions{Source: from.name, Destination: to.name, History: true}
	found := r.checkHistory(from)
	o.Filter.From = rapid.SampledFrom(found).Draw(t, "from").EnqueuedAt
	o.Limit = 10 - rapid.Int64Range(0, 9).Draw(t, "limit") // usually high
	if r.p.pad > 0 {
		o.Limit = 2 // a backlog of large messages is slow to verify
	}
	var want []mMessage
	for _, seq := range slices.Sorted(maps.Keys(from.entries)) {
		entry := from.entries[seq]
		if entry.at >= o.Filter.From && slices.Contains(entry.outcomes, message.Acknowledged) {
			want = append(want, entry.m)
		}
	}
	want = want[:min(len(want), int(o.Limit))]
	r.runTask(o, len(want))
	r.enqueuedCopies(to, want)
}

// opTask makes an operator move or delete one message, which must leave no entry.
func (r *modelRun) opTask(t *rapid.T) {
	from := r.queue(t)
	to := r.queue(t)
	r.verify()
	if len(from.msgs) == 0 || r.hasWaiter(from) {
		return
	}
	m := rapid.SampledFrom(from.msgs).Draw(t, "message")
	if m.expired(r.now()) || len(r.byID[m.id]) > 1 {
		return
	}
	o := core.MoveOptions{Source: from.name, Filter: inspect.Filter{IDs: []string{m.id.String()}}}
	o.Delete = to == from || !r.keepsArrivals(to)
	if !o.Delete {
		o.Destination = to.name
	}
	r.forgetReceipts(m)
	r.remove(m)
	r.runTask(o, 1)
	if !o.Delete {
		r.enqueuedCopies(to, []mMessage{*m})
	}
}

func (r *modelRun) hasWaiter(q *mQueue) bool {
	return slices.ContainsFunc(r.waiters, func(w *mWaiter) bool { return w.q == q })
}

// keepsArrivals reports whether the messages that a task adds to q are sure to be there when it ends.
func (r *modelRun) keepsArrivals(q *mQueue) bool {
	return q.exists && q.cfg().MaxMessages == 0 && !r.hasWaiter(q)
}

// runTask runs a task to its end, and checks how many messages it has taken.
func (r *modelRun) runTask(o core.MoveOptions, want int) {
	r.note("  %+v", o)
	task, err := r.operator().StartMove(r.t.Context(), o)
	r.wantErr("start a task", err, nil)
	for {
		r.quiesce()
		tasks, err := r.operator().MoveTasks(r.t.Context(), o.Source, 1)
		r.wantErr("list the tasks", err, nil)
		if task = tasks[0]; !task.State.Active() {
			break
		}
		time.Sleep(250 * time.Millisecond) // large messages take turns
	}
	if task.State != core.MoveCompleted || task.Moved != int64(want) {
		r.failf("the task ended as %+v, want it to take %d messages", task, want)
	}
}

// enqueuedCopies checks that a task has enqueued copies of the originals in their order, and adds them to the model.
func (r *modelRun) enqueuedCopies(q *mQueue, originals []mMessage) {
	copies := slices.DeleteFunc(r.peekAll(q), func(p core.Peeked) bool {
		return q.bySeq(p.Seq) != nil || p.DeadLetter.Reason != core.DeadLetterNone
	})
	slices.SortFunc(copies, func(a, b core.Peeked) int { return cmp.Compare(a.Seq, b.Seq) })
	if len(copies) != len(originals) {
		r.failf("a task has added %d messages to %s, want %d", len(copies), q.name, len(originals))
	}
	for i, p := range copies {
		was := &originals[i]
		if p.ID == was.id || p.EnqueuedAt < r.verifiedAt {
			r.failf("the copy of %v has the old ID or time: %v, %d", was, p.ID, p.EnqueuedAt)
		}
		m := &mMessage{
			id: p.ID, seq: p.Seq, sentAt: p.EnqueuedAt, status: mReady, body: was.body, size: was.size, attributes: was.attributes,
			group: was.group, dedupID: was.dedupID, priority: was.priority, expires: was.expires,
		}
		if q.fifo() {
			m.group = cmp.Or(m.group, q.name)
			m.dedupID = m.id.String()
		} else if delay := q.cfg().Delay; delay > 0 {
			m.due = m.sentAt + delay.Milliseconds()
		}
		r.sameContent(m, &p.Stored)
		q.insert(m)
		r.byID[m.id] = append(r.byID[m.id], m)
	}
}
