package core_test

import (
	"slices"
	"testing/synctest"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core"
)

// opSelect deletes or moves up to three messages by ID, whatever their state.
func (r *modelRun) opSelect(t *rapid.T) {
	r.verify()
	q, to := r.queue(t), r.queue(t)
	if len(q.msgs) == 0 {
		return
	}
	o := core.MoveOptions{Source: q.name, Delete: true}
	// A waiting receive or a limit could take a moved message before the model has learned its new ID.
	if to.exists && to != q && to.cfg().MaxMessages == 0 && len(r.waiters) == 0 {
		o.Destination, o.Delete = to.name, false
	}
	for range rapid.IntRange(1, 3).Draw(t, "messages") {
		o.Filter.IDs = append(o.Filter.IDs, rapid.SampledFrom(q.msgs).Draw(t, "message").id.String())
	}
	now := r.now()
	chosen := slices.DeleteFunc(slices.Clone(q.msgs), func(m *mMessage) bool { return !slices.Contains(o.Filter.IDs, m.id.String()) })
	if slices.ContainsFunc(chosen, func(m *mMessage) bool { return m.expired(now) }) {
		return
	}
	r.note("  %v from %s to %q", chosen, q.name, o.Destination)
	_, err := r.n.client.StartMove(r.t.Context(), o)
	r.wantErr("start the task", err, nil)
	synctest.Wait()
	tasks, err := r.n.client.MoveTasks(r.t.Context(), q.name, 1)
	if err != nil || tasks[0].State != core.MoveCompleted || tasks[0].Moved != int64(len(chosen)) {
		r.failf("the task is %+v, %v; want it completed with %d messages", tasks, err, len(chosen))
	}
	for _, m := range chosen {
		r.forgetReceipts(m)
		r.remove(m)
	}
	if !o.Delete {
		r.arrived(chosen, to, now)
	}
}

// arrived adds the messages that a task has moved to the model of their destination.
func (r *modelRun) arrived(moved []*mMessage, to *mQueue, now int64) {
	for _, p := range r.peekAll(to) {
		i := slices.IndexFunc(moved, func(m *mMessage) bool { return m.body == string(p.Body) })
		if i < 0 || r.byID[p.ID] != nil {
			continue
		}
		was := moved[i]
		moved = slices.Delete(moved, i, i+1)
		m := &mMessage{
			id: p.ID, seq: p.Seq, body: was.body, size: was.size, group: was.group, dedupID: was.dedupID, priority: was.priority,
			sentAt: now, expires: was.expires, status: mReady, attributes: was.attributes,
		}
		if to.fifo() {
			m.dedupID = p.ID.String()
			if m.group == "" {
				m.group = to.name
			}
		} else if delay := to.cfg().Delay; delay > 0 {
			m.due = now + delay.Milliseconds()
		}
		to.insert(m)
		r.byID[m.id] = append(r.byID[m.id], m)
	}
	if len(moved) > 0 {
		r.failf("messages %v did not arrive in %s", moved, to.name)
	}
}
