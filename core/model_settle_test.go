package core_test

import (
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// receipt picks a random receipt. Its message may already have been removed.
func (r *modelRun) receipt(t *rapid.T) (mReceipt, bool) {
	var all []mReceipt
	for _, q := range r.queues {
		for _, m := range q.msgs {
			for _, receipt := range m.receipts[max(0, len(m.receipts)-3):] {
				if !m.viewed || q.fifo() || m.newest(receipt) {
					all = append(all, mReceipt{r: receipt, q: q, m: m})
				}
			}
		}
	}
	if len(r.gone) > 0 && (len(all) == 0 || rapid.IntRange(0, 9).Draw(t, "of a message that is gone") == 0) {
		return rapid.SampledFrom(r.gone).Draw(t, "old receipt"), true
	}
	if len(all) == 0 {
		return mReceipt{}, false
	}
	return rapid.SampledFrom(all).Draw(t, "receipt"), true
}

// drawSettlement picks a random settlement action and delay for m.
func (r *modelRun) drawSettlement(t *rapid.T, m *mMessage, limit core.SettleAction) core.Settlement {
	s := core.Settlement{Action: rapid.SampledFrom([]core.SettleAction{
		core.SettleDelete, core.SettleDelete, core.SettleDelete, core.SettleExtend, core.SettleRelease, core.SettleReject, core.SettleDeadLetter,
	}).Draw(t, "action")}
	if s.Action > limit {
		s.Action = core.SettleDelete
	}
	if s.Action == core.SettleExtend && m != nil && m.owner != nil {
		s.Action = core.SettleRelease // a session lease has no deadline to extend
	}
	if (s.Action == core.SettleExtend || s.Action == core.SettleRelease) && rapid.Bool().Draw(t, "later") {
		s.Delay = halves(t, "delay", 6)
	}
	return s
}

// opSettle settles up to three messages of one queue in one call.
func (r *modelRun) opSettle(t *rapid.T) {
	r.verify() // find out which expired messages have been removed
	first, ok := r.receipt(t)
	if !ok {
		return
	}
	q := first.q
	receipts := []mReceipt{first}
	for range rapid.IntRange(0, 2).Draw(t, "more") {
		if more, _ := r.receipt(t); more.q == q {
			receipts = append(receipts, more)
		}
	}
	var batch []core.Settlement
	for _, x := range receipts {
		s := r.drawSettlement(t, x.m, core.SettleDeadLetter)
		if rapid.Bool().Draw(t, "as text") {
			s.Handle = string(r.n.client.AppendHandle(nil, x.r))
		} else {
			s.Receipt = x.r
		}
		batch = append(batch, s)
	}
	if slices.ContainsFunc(receipts, func(x mReceipt) bool { return x.m != nil && x.m.unsure(r.now()) }) {
		return
	}
	errs, err := r.n.client.Settle(r.t.Context(), q.name, batch, nil)
	if !q.exists {
		r.wantErr("settle on "+q.name, err, core.ErrNoQueue)
		return
	}
	r.wantErr("settle on "+q.name, err, nil)
	now := r.now()
	for i, x := range receipts {
		s := &batch[i]
		r.note("  %s action %d by %v on %v: %v", q.name, s.Action, s.Delay, x.m, errs[i])
		if x.m != nil && (x.m.q != q || !slices.Contains(q.msgs, x.m) || x.m.seq == 0) {
			x.m = nil // removed by an earlier entry in the batch
		}
		want := r.settleResult(x, s, now)
		if errs[i] != want {
			r.failf("settle action %d on %s (entry %d of %d): error %v, want %v; message %+v", s.Action, q.name, i, len(batch), errs[i], want, x.m)
		}
		if want == nil && x.m != nil {
			r.settled(x, s, now)
		}
	}
}

// newest reports whether the receipt is from the latest delivery of m.
//
// A restart can lose the stored record of a delivery. The receipt then has a higher receive count than the message, and
// also counts as the latest.
func (m *mMessage) newest(receipt core.Receipt) bool {
	return receipt.Receives > m.state.Receives || receipt.Receives == m.state.Receives && receipt.Nonce == m.state.Nonce
}

// settleResult returns the error that the engine should report for settlement s, or nil if s should succeed.
func (r *modelRun) settleResult(x mReceipt, s *core.Settlement, now int64) error {
	if x.r.Queue != x.q.info.ID {
		return core.ErrForeignReceipt
	}
	m := x.m
	if m == nil {
		if s.Action == core.SettleDelete {
			return nil
		}
		return core.ErrNoMessage
	}
	held := m.status == mLeased && !m.mayBeReady(now)
	newest := m.newest(x.r)
	switch {
	case m.q.fifo() && (!held || !newest):
		return core.ErrReceiptExpired
	case !newest && s.Action == core.SettleDelete:
		return nil
	case !newest:
		return core.ErrReceiptExpired
	case s.Action > core.SettleExtend && !held:
		return core.ErrNotInFlight
	}
	return nil
}

// settled applies a settlement to the model.
func (r *modelRun) settled(x mReceipt, s *core.Settlement, now int64) {
	m := x.m
	if !m.newest(x.r) {
		return // a stale receipt has no effect
	}
	if !m.received {
		// The delivery record was lost, so rebuild it from the receipt.
		m.received = true
		m.state = core.MessageState{FirstReceived: now, Receives: x.r.Receives, Failures: x.r.Receives, Nonce: x.r.Nonce}
	}
	switch s.Action {
	case core.SettleDelete:
		r.finish(m, message.Acknowledged)
		return
	case core.SettleReject:
		r.rejected(m, now)
		return
	case core.SettleDeadLetter:
		if d := r.dlqOf(m.q); d != nil {
			r.deadLetter(m, d, core.DeadLetterRejected, now)
		} else if m.q.cfg().Redelivery.DeadLetterQueue == "" {
			r.finish(m, message.Discarded)
		} else {
			m.requeue(now)
		}
		return
	}
	until := now + s.Delay.Milliseconds()
	if s.Action == core.SettleExtend && m.q.cfg().Redelivery.AfterTimeout {
		until += backoff(&m.q.cfg().Redelivery, m.state.Failures)
	}
	if s.Action == core.SettleRelease && m.owner != nil {
		m.state.Flags = m.state.Flags.WithReleases(m.state.Flags.Releases() + 1)
	}
	m.requeue(until)
	if until > now {
		m.status = mHidden
		if s.Action == core.SettleExtend {
			m.status = mLeased
		}
	}
}

// requeue ends the message's lease and makes the message visible at the given time.
func (m *mMessage) requeue(until int64) {
	m.owner, m.status, m.until = nil, mReady, until
	m.state.VisibleAt = until
	m.state.Flags &^= change.StateSession
	m.storedState = m.state
}

// rejected updates the model after a consumer has rejected m. The queue's redelivery policy decides what happens to the
// message.
func (r *modelRun) rejected(m *mMessage, now int64) {
	p := &m.q.cfg().Redelivery
	failures := m.state.Failures
	if m.owner != nil {
		failures++
	}
	d := r.dlqOf(m.q)
	if p.MaxReceives > 0 && int(failures) >= p.MaxReceives {
		switch {
		case d != nil:
			r.deadLetter(m, d, core.DeadLetterMaxReceives, now)
		case p.DeadLetterQueue == "":
			r.finish(m, message.Discarded)
		default:
			m.state.Failures = failures
			m.requeue(now)
		}
		return
	}
	m.state.Failures = failures
	wait := backoff(&m.q.cfg().Redelivery, m.state.Failures)
	m.requeue(now + wait)
	if wait > 0 {
		m.status = mHidden
	}
}

// backoff returns the redelivery delay in milliseconds.
func backoff(p *settings.Redelivery, failures uint32) int64 {
	if p.MaxReceives > 0 && int(failures) >= p.MaxReceives {
		return 0
	}
	wait := p.InitialDelay
	for range int(failures) - 1 {
		if p.Multiplier > 1 {
			wait = min(time.Duration(float64(wait)*p.Multiplier), settings.MaxVisibility)
		}
	}
	return wait.Milliseconds()
}

// opTx commits a transaction across several queues and checks that it succeeds or fails as expected.
func (r *modelRun) opTx(t *rapid.T) {
	r.verify()
	tx := r.n.client.Begin()
	type sends struct {
		q     *mQueue
		msgs  []core.Message
		fresh []bool
	}
	var out []sends
	var want error
	for _, q := range r.queues {
		if !q.exists || rapid.Bool().Draw(t, "send to "+q.name) {
			continue
		}
		x := sends{q: q, msgs: r.messages(t, q)}
		for i := range x.msgs {
			if err := tx.Publish(q.name, x.msgs[i]); err != nil {
				r.failf("add a publish to the transaction: %v", err)
			}
		}
		var err error
		if x.fresh, err = r.sendResult(q, x.msgs); err != nil {
			want = err
		}
		out = append(out, x)
	}
	var done []mReceipt
	var settlements []core.Settlement
	for range rapid.IntRange(0, 3).Draw(t, "settlements") {
		x, ok := r.receipt(t)
		if !ok || !x.q.exists || x.m != nil && (x.m.unsure(r.now()) || slices.ContainsFunc(done, func(y mReceipt) bool { return y.m == x.m })) {
			continue
		}
		s := r.drawSettlement(t, x.m, core.SettleRelease)
		s.Receipt = x.r
		if err := tx.Settle(x.q.name, s); err != nil {
			r.failf("add a settlement to the transaction: %v", err)
		}
		err := r.settleResult(x, &s, r.now())
		gone := x.r.Queue != x.q.info.ID || err == core.ErrNoMessage && s.Action >= core.SettleRelease
		// An invalid settlement fails the transaction, unless it is of a kind that Tx.Settle is documented to ignore.
		if err != nil && !gone {
			want = err
		}
		done, settlements = append(done, x), append(settlements, s)
	}
	pub, err := tx.Commit(r.t.Context())
	if (err == nil) != (want == nil) {
		r.failf("commit: error %v, want %v", err, want)
	}
	if err != nil {
		r.adopted(done)
		return
	}
	for _, x := range out {
		r.sent(x.q, x.msgs, x.fresh, pub[:len(x.msgs)])
		pub = pub[len(x.msgs):]
	}
	for i, x := range done {
		if x.m != nil {
			r.settled(x, &settlements[i], r.now())
		}
	}
}

// adopted updates the model with delivery records that the engine rebuilt during a failed transaction.
//
// A restart can lose a message's delivery record. If a transaction then uses the message's receipt, the engine may
// rebuild the record from that receipt. The record remains even if the transaction fails.
func (r *modelRun) adopted(done []mReceipt) {
	for _, x := range done {
		if x.m == nil || x.m.received {
			continue
		}
		for _, p := range r.peekAll(x.q) {
			if p.Seq == x.m.seq && p.State.Receives > 0 {
				x.m.received = true
				x.m.state = core.MessageState{FirstReceived: r.now(), Receives: x.r.Receives, Failures: x.r.Receives, Nonce: x.r.Nonce}
				x.m.storedState = x.m.state
			}
		}
	}
}

// opSession starts a session, or ends one normally or abnormally.
func (r *modelRun) opSession(t *rapid.T) {
	if len(r.owners) < 2 || len(r.owners) < 4 && rapid.Bool().Draw(t, "start") {
		r.bodies++
		r.owners = append(r.owners, &mOwner{o: r.n.client.NewOwner(), name: "s" + string('0'+rune(r.bodies%10))})
		return
	}
	owner := rapid.SampledFrom(r.owners).Draw(t, "owner")
	r.endOwner(owner, rapid.Bool().Draw(t, "abnormal"))
}

func (r *modelRun) endOwner(owner *mOwner, abnormal bool) {
	r.verify()
	if err := owner.o.Release(allFailed(abnormal)); err != nil {
		r.failf("release owner: %v", err)
	}
	r.note("  %s, abnormal %v", owner.name, abnormal)
	r.owners = slices.DeleteFunc(r.owners, func(o *mOwner) bool { return o == owner })
	for _, q := range r.queues {
		for _, m := range q.msgs {
			if m.owner == owner {
				if abnormal {
					m.state.Failures++
				}
				m.requeue(r.now())
			}
		}
	}
	r.quiesce()
}

// opRestart shuts the node down cleanly and reopens it.
func (r *modelRun) opRestart(t *rapid.T) {
	if rapid.IntRange(0, 2).Draw(t, "really") != 0 {
		return
	}
	if rapid.Bool().Draw(t, "end sessions") {
		for len(r.owners) > 0 {
			r.endOwner(r.owners[0], false)
		}
	}
	r.verify()
	r.ended = true
	r.n.engine.Drain()
	r.quiesce()
	if len(r.waiters) > 0 {
		r.failf("%d receives are still waiting after Drain", len(r.waiters))
	}
	r.note("  closed and opened again")
	r.n.close()
	r.n.gate = nil
	r.n.open()
	r.ended = false
	r.owners = nil
	r.reopened()
}

// reopened checks the messages that sessions held before a restart. Each message must now be ready and have its last
// stored receive count.
func (r *modelRun) reopened() {
	now := r.now()
	for _, q := range r.queues {
		if !q.exists {
			continue
		}
		q.cold = true
		q.deliveries = nil // the rate's state is not stored
		for _, m := range q.msgs {
			if m.status == mHidden {
				m.status = mLeased // in storage, a message that was released with a delay looks like a leased message
			}
		}
		for _, p := range r.peekAll(q) {
			m := q.bySeq(p.Seq)
			if m == nil || m.owner == nil {
				continue
			}
			got := p.State
			late := now-m.leasedAt > 150
			if got.Receives > m.state.Receives || got.Receives < m.storedState.Receives || late && got.Receives != m.state.Receives {
				r.failf("a session held %s with receive count %d, but the count after a restart is wrong: %+v", m.body, m.state.Receives, got)
			}
			m.state, m.received = got, got.Receives > 0
			m.owner, m.status, m.until = nil, mReady, now
			m.storedState = got
		}
		// A queue that drops its oldest messages does not count held ones toward its limit. After the restart they do
		// count, so the queue may have dropped them before the peek. They have been released all the same.
		for _, m := range q.msgs {
			if m.owner != nil && q.cfg().Overflow == settings.OverflowDropOldest {
				m.owner, m.status, m.until = nil, mReady, now
			}
		}
	}
	r.verify()
}

// drainAll ends the run by receiving and deleting every remaining message.
func (r *modelRun) drainAll() {
	r.verify()
	for len(r.owners) > 0 {
		r.endOwner(r.owners[0], false)
	}
	for _, w := range r.waiters {
		w.stopped = true
		w.cancel()
	}
	r.quiesce()
	r.verify()
	for _, q := range r.queues {
		if q.exists {
			r.disablePolicies(q)
		}
	}
	time.Sleep(20 * time.Second) // longer than any lease
	r.quiesce()
	r.verify()
	for _, q := range r.queues {
		for q.exists {
			o := core.ReceiveOptions{Max: 10, Visibility: time.Hour}
			got, err := r.n.client.Receive(r.t.Context(), q.name, o, nil)
			r.wantErr("receive from "+q.name, err, nil)
			r.received(q, &o, nil, got, r.now(), true, true)
			if len(got) == 0 {
				break
			}
			r.deleteAll(q, got)
		}
	}
	r.quiesce()
	r.checkStats()
	r.recount()
	for _, q := range r.queues {
		if len(q.msgs) > 0 {
			r.failf("%d messages remain in queue %s after it was drained; the first is %+v", len(q.msgs), q.name, q.msgs[0])
		}
	}
}

// disablePolicies turns off a queue's delay, retention, redelivery policy and limits.
func (r *modelRun) disablePolicies(q *mQueue) {
	info, err := r.n.client.Configure(r.t.Context(), q.name, func(c *settings.QueueConfig) error {
		c.Delay, c.Retention, c.Redelivery = 0, 0, settings.Redelivery{}
		c.MaxMessages, c.MaxBytes = 0, 0
		c.DeliveryRate = ""
		return nil
	})
	r.wantErr("configure "+q.name, err, nil)
	q.configured(info)
}

func (r *modelRun) deleteAll(q *mQueue, got []core.Delivery) {
	var batch []core.Settlement
	for i := range got {
		batch = append(batch, core.Settlement{Receipt: got[i].Receipt})
	}
	errs, err := r.n.client.Settle(r.t.Context(), q.name, batch, nil)
	r.wantErr("settle on "+q.name, err, nil)
	for i := range got {
		r.wantErr("delete on "+q.name, errs[i], nil)
		if m := q.bySeq(got[i].Seq); m != nil {
			r.finish(m, message.Acknowledged)
		}
	}
}
