package core_test

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// received checks the result of a receive and applies it to the model. Two arguments describe concurrency:
//   - inOrder is false if concurrent receives make the delivery order unknown.
//   - alone is true if no other operation ran at the same time.
func (r *modelRun) received(q *mQueue, o *core.ReceiveOptions, owner *mOwner, got []core.Delivery, now int64, inOrder, alone bool) {
	if len(got) > o.Max {
		r.failf("receive with Max=%d from %s delivered %d messages", o.Max, q.name, len(got))
	}
	sel := selectorOf(o)
	due := r.deliverable(q, sel, now)
	// Decide whether the test can expect a full batch. A receive may return fewer messages than are ready if:
	//   - it would have to read more from storage, as it does for delayed messages, or
	//   - its first messages are redeliveries, which may turn out to have expired.
	whole := alone && sel == nil && !q.cold && !r.p.paged && q.cfg().DeliveryRate == "" && !slices.ContainsFunc(q.msgs, func(m *mMessage) bool {
		return m.mayBeReady(now) && (m.due != 0 || m.received)
	})
	var delivered []*mMessage
	for i := range got {
		d := &got[i]
		m := q.bySeq(d.Seq)
		if m == nil {
			m = r.moved(q, &d.Stored, d.Seq, now)
		}
		switch {
		case slices.Contains(delivered, m):
			r.failf("one receive from %s delivered %s twice", q.name, m.body)
		case !sel.selects(m):
			r.failf("queue %s delivered message %s, which does not match the selector %s", q.name, m.body, sel.text)
		case m.expired(now):
			r.failf("queue %s delivered message %s, which expired at time %d; the time is now %d", q.name, m.body, m.expires, now)
		case !m.mayBeReady(now):
			r.failf("queue %s delivered message %s, which is still %s until time %d (session %v); the time is now %d", q.name, m.body, m.status, m.until, m.owner, now)
		case r.exhausted(m, now):
			r.failf("queue %s delivered message %s, which should have been dead-lettered after %d failed deliveries", q.name, m.body, m.state.Failures)
		case m.blocked(delivered, now):
			r.failf("%s delivered %s although an earlier message blocks its group", q.name, m.body)
		}
		if inOrder {
			r.checkOrder(q, sel, m, delivered, now)
		}
		if sel != nil {
			q.afterPoison[sel.text] = m.state.Receives > 3 || !inOrder && q.afterPoison[sel.text]
		}
		r.sameContent(m, &d.Stored)
		delivered = append(delivered, m)
	}
	for i, m := range delivered {
		r.lease(m, o, owner, &got[i], now)
		r.countDelivery(q, now)
	}
	if missing := min(o.Max, len(due)) - len(delivered); missing > 0 && (len(delivered) == 0 || whole) {
		r.failf("receive with Max=%d from %s returned %d messages, but %d are available: %s; model queue: %+v", o.Max, q.name, len(delivered), len(due), due, q)
	}
}

// lease checks a delivery's state and records its lease in the model.
func (r *modelRun) lease(m *mMessage, o *core.ReceiveOptions, owner *mOwner, d *core.Delivery, now int64) {
	want := m.state
	want.Receives++
	want.Nonce = d.State.Nonce
	want.Flags &^= change.StateSession
	if !m.received {
		want.FirstReceived = now
	}
	if owner != nil {
		want.VisibleAt, want.Flags = 0, want.Flags|change.StateSession
	} else {
		visibility := max(o.Visibility, 0)
		if o.Visibility == 0 {
			visibility = m.q.cfg().VisibilityTimeout
		}
		want.VisibleAt = now + visibility.Milliseconds()
		want.Failures++
		m.viewed = m.viewed || visibility == 0
		if visibility > 0 && m.q.cfg().Redelivery.AfterTimeout {
			want.VisibleAt += backoff(&m.q.cfg().Redelivery, want.Failures)
		}
	}
	if d.State != want {
		r.failf("%s: delivered with state %+v, want %+v", m.body, d.State, want)
	}
	if d.Redelivered != (want.Receives > 1) {
		r.failf("message %s has Redelivered=%v, which contradicts its receive count %d", m.body, d.Redelivered, want.Receives)
	}
	m.state, m.received, m.owner, m.leasedAt = want, true, owner, now
	m.picked = m.picked || o.Selector != nil
	m.status, m.until = mLeased, want.VisibleAt
	if owner == nil {
		m.storedState = want
		if want.VisibleAt <= now {
			m.status = mReady
		}
	}
	receipt := d.Receipt
	if h := string(r.n.client.AppendHandle(nil, receipt)); len(h) != message.ReceiptHandleBytes {
		r.failf("receipt handle has %d characters, want %d", len(h), message.ReceiptHandleBytes)
	}
	m.receipts = append(m.receipts, receipt)
}

// checkOrder checks that the queue's ordering rules allow m to be delivered next, given the messages that this receive
// has already delivered.
func (r *modelRun) checkOrder(q *mQueue, sel *mSelector, m *mMessage, delivered []*mMessage, now int64) {
	if q.overflows() {
		return // the queue is over its limit, so it may have dropped any of the earlier messages
	}
	var ready []*mMessage
	for _, n := range q.msgs {
		if n != m && sel.selects(n) && n.seq != 0 && n.mustBeReady(now) && !n.expired(now) && !r.exhausted(n, now) && !slices.Contains(delivered, n) && !n.blocked(delivered, now) {
			ready = append(ready, n)
		}
	}
	if q.cfg().Kind == settings.KindPriority {
		// Priority comes first, even among delayed messages and redeliveries.
		for _, n := range ready {
			if n.priority > m.priority && !r.beyondLookahead(n) || n.priority == m.priority && n.lane() == m.lane() && n.before(m) {
				r.failf("queue %s delivered %s (priority %d) before %s (priority %d)", q.name, m.body, m.priority, n.body, n.priority)
			}
		}
		return
	}
	// The delayed lane mixes groups. Only a message without a group may take the turn after a poison message there, so
	// that the poison message's own group cannot overtake it.
	passesGroups := q.cfg().Kind == settings.KindStandard && sel != nil && q.afterPoison[sel.text] && m.due != 0 && m.group == ""
	for _, n := range ready {
		if n.lane() != m.lane() || passesGroups && n.group != "" {
			continue
		}
		// The mixed flag is true if a redelivered message keeps its original position among the new messages of its
		// lane.
		//
		// The flag is false only if m is a delayed message and the receive has no selector. In that case, all
		// redeliveries come before the new messages, in order of sequence number.
		mixed := sel != nil || m.due == 0
		starves := q.starved(n.lane(), delivered, now) || sel != nil && n.state.Receives > 3
		switch {
		case !m.received && !n.received && n.before(m), m.received && n.received && n.older(m, sel) && !(sel != nil && starves):
			r.failf("queue %s delivered message %s before message %s, which is ahead of it in the same lane", q.name, m.body, n.body)
		case m.received && !n.received && mixed && n.before(m):
			r.failf("queue %s redelivered message %s before the earlier message %s; model queue: %v", q.name, m.body, n.body, q)
		case !m.received && n.received && !starves && (!mixed || n.before(m)):
			r.failf("queue %s delivered new message %s before message %s, which was waiting for redelivery; model queue: %v", q.name, m.body, n.body, q)
		case q.fifo() && n.seq < m.seq:
			r.failf("%s delivered %s before %s of the same group", q.name, m.body, n.body)
		}
	}
	switch {
	case q.cfg().Kind != settings.KindStandard:
	case sel != nil && m.due == 0 && !slices.ContainsFunc(q.msgs, func(n *mMessage) bool { return n.state.Receives > 3 }):
		// A receive with a selector follows the send order across all groups.
		for _, n := range ready {
			if n.due == 0 && n.seq < m.seq {
				r.failf("queue %s delivered message %s before the earlier message %s", q.name, m.body, n.body)
			}
		}
	case sel == nil && !q.lanes:
		r.checkRank(q, m, ready, delivered, now)
	}
}

// beyondLookahead reports whether the search for the highest priority may end before the delayed message m. With a full cache,
// it covers 320 KiB. Bodies need not be cached, but the padding attribute must.
func (r *modelRun) beyondLookahead(m *mMessage) bool {
	const overhead = 1 << 10
	bytes := 0
	for _, n := range m.q.msgs {
		if n.due != 0 && n.before(m) {
			bytes += r.p.pad + overhead
		}
	}
	return r.p.tune != nil && r.p.pad > 0 && bytes >= 300<<10 // the rest may hold bodies
}

// starved reports whether a message that keeps failing is holding up the lane's new messages. This is assumed if the
// next message to redeliver has been received more than three times.
//
// Redeliveries normally go first. In a starved lane, a standard queue alternates between redeliveries and new messages.
func (q *mQueue) starved(lane string, delivered []*mMessage, now int64) bool {
	if q.cfg().Kind != settings.KindStandard {
		return false
	}
	for _, n := range q.msgs {
		if n.lane() == lane && n.received && n.mayBeReady(now) && !slices.Contains(delivered, n) {
			return n.state.Receives > 3
		}
	}
	return false
}

// rank returns m's delivery precedence in a standard queue without message groups. Lower ranks go first: redeliveries,
// then delayed messages that are due, then all other messages.
func (m *mMessage) rank() int {
	switch {
	case m.received && m.due == 0:
		return 0
	case m.received:
		return 1
	case m.due != 0:
		return 2
	}
	return 3
}

// checkRank checks that m did not overtake a message with higher precedence in another lane.
func (r *modelRun) checkRank(q *mQueue, m *mMessage, ready, delivered []*mMessage, now int64) {
	for _, n := range ready {
		if n.rank() >= m.rank() || n.lane() == m.lane() {
			continue
		}
		if n.picked && n.due == 0 {
			// Allow m to overtake n. Message n awaits redelivery and would normally go first. With selectors, however,
			// n may have to wait behind new messages in its lane. A delayed message that is due goes before those new
			// messages, and therefore before n too.
			continue
		}
		if n.received && !(m.received && m.state.Receives > 3) && q.starved(n.lane(), delivered, now) {
			continue
		}
		r.failf("queue %s delivered message %s before message %s, want the opposite order; model queue: %v", q.name, m.body, n.body, q)
	}
}

// sameContent compares a stored message with the model.
func (r *modelRun) sameContent(m *mMessage, s *core.Stored) {
	switch {
	case string(s.Body) != m.body || s.ID != m.id:
		r.failf("message %s with ID %v was stored with body %q and ID %v", m.body, m.id, s.Body, s.ID)
	case string(s.Group) != m.group || string(s.DedupID) != m.dedupID || s.Priority != m.priority:
		r.failf("message %s has group %q, deduplication ID %q and priority %d; want %q, %q and %d", m.body, s.Group, s.DedupID, s.Priority, m.group, m.dedupID, m.priority)
	case s.EnqueuedAt != m.sentAt || s.ExpiresAt != m.expires:
		r.failf("message %s has send time %d and expiry time %d, want %d and %d", m.body, s.EnqueuedAt, s.ExpiresAt, m.sentAt, m.expires)
	case s.DeadLetter != m.dead || s.PriorReceives != m.prior:
		r.failf("message %s has dead-letter metadata %+v and %d prior receives, want %+v and %d", m.body, s.DeadLetter, s.PriorReceives, m.dead, m.prior)
	case len(sentAttributes(s)) != m.attributes:
		r.failf("message %s has the wrong number of attributes: %d", m.body, len(slices.Collect(s.Attributes)))
	}
}

// movable finds the message in the model that corresponds to s, a message seen in a dead-letter queue.
//
// The message ID alone is not enough, because a topic publish puts copies with the same ID in several queues. The queue
// from which the message was dead-lettered must match too. Dead-lettering can bring several copies into one queue, so
// the reason must also apply to the copy.
func (r *modelRun) movable(to *mQueue, s *core.Stored, now int64) *mMessage {
	inSource := func(m *mMessage) bool {
		return m.q.name == s.DeadLetter.Source && m.prior+m.state.Receives == s.PriorReceives && r.dlqOf(m.q) == to
	}
	eligible := func(m *mMessage) bool {
		unseen := m.q == to && m.seq == 0 // the model does not know its enqueue time yet, so it may have expired
		return inSource(m) && (unseen || r.mayDeadLetter(m, s.DeadLetter.Reason, now))
	}
	fits := []func(m *mMessage) bool{
		func(m *mMessage) bool {
			return m.q == to && m.seq == 0 && m.dead.Source == s.DeadLetter.Source && m.prior == s.PriorReceives
		},
		// Of two eligible copies, prefer the one that no consumer has.
		func(m *mMessage) bool { return eligible(m) && m.mayBeReady(r.now()) },
		eligible,
		// The message was dead-lettered twice: first to the queue hop, and from there to this queue. Nobody received it
		// while it was in hop.
		func(m *mMessage) bool {
			hop := r.dlqOf(m.q)
			return hop != nil && hop.name == s.DeadLetter.Source && m.prior+m.state.Receives == s.PriorReceives && r.exhausted(m, r.verifiedAt)
		},
		func(m *mMessage) bool { hop := r.dlqOf(m.q); return hop != nil && hop.name == s.DeadLetter.Source },
		func(*mMessage) bool { return true },
	}
	// FirstAt is the time at which a message was first dead-lettered. If the model knows that time, the stored message
	// must have the same one. Otherwise, accept any time since the last call to r.verify.
	known := func(m *mMessage) bool {
		return m.dead.FirstAt == s.DeadLetter.FirstAt || m.dead.FirstAt == 0 && s.DeadLetter.FirstAt >= r.verifiedAt
	}
	for _, fit := range fits {
		if i := slices.IndexFunc(r.byID[s.ID], func(m *mMessage) bool { return known(m) && fit(m) }); i >= 0 {
			return r.byID[s.ID][i]
		}
	}
	return nil
}

// mayDeadLetter reports whether the engine may dead-letter m for the given reason without a settlement.
func (r *modelRun) mayDeadLetter(m *mMessage, reason core.DeadLetterReason, now int64) bool {
	switch reason {
	case core.DeadLetterMaxReceives:
		return r.exhausted(m, r.verifiedAt) && m.mayBeReady(now)
	case core.DeadLetterExpired:
		// A message that expires for the second time is dropped.
		return m.expired(now) && m.q.cfg().ExpiredToDLQ && m.dead.Reason != core.DeadLetterExpired
	}
	return false
}

// moved handles a message that has appeared in a dead-letter queue. It checks that the engine had a reason to
// dead-letter the message, and makes the same move in the model.
func (r *modelRun) moved(to *mQueue, s *core.Stored, seq core.Seq, now int64) *mMessage {
	m := r.movable(to, s, now)
	if m == nil {
		r.failf("%s holds %q, which was never sent or was removed", to.name, s.Body)
	}
	if m.seq != 0 || m.q != to {
		if hop := r.dlqOf(m.q); hop != to || m.q != to && s.DeadLetter.Source == to.name {
			// The model has the message in m.q, whose dead-letter queue is hop. But the message appeared in a different
			// queue. This is valid only if it was dead-lettered twice: it moved to hop, expired there, and then moved
			// on. If hop is its own dead-letter queue, the message is still there.
			if m.seq == 0 || hop == nil || r.dlqOf(hop) != to || !r.exhausted(m, r.verifiedAt) {
				r.failf("%s unexpectedly holds %s from queue %s: metadata %+v, model message %+v in %+v; verified at %d, now is %d", to.name, m.body, m.q.name, s.DeadLetter, m, m.q, r.verifiedAt, now)
			}
			r.deadLetter(m, hop, core.DeadLetterMaxReceives, now)
			if hop.fifo() {
				m.sentAt = s.EnqueuedAt
			}
		}
		if !r.mayDeadLetter(m, s.DeadLetter.Reason, now) {
			r.failf("message %s was dead-lettered from %s to %s, but the model finds no reason for that; model message: %+v", m.body, m.q.name, to.name, m)
		}
		r.deadLetter(m, to, s.DeadLetter.Reason, now)
	} else if s.DeadLetter.Reason == core.DeadLetterExpired && m.dead.Reason != core.DeadLetterExpired && r.dlqOf(to) == to {
		// The queue is configured as its own dead-letter queue. The message expired there and was dead-lettered again.
		r.deadLetter(m, to, core.DeadLetterExpired, now)
	}
	// The model does not know exactly when the message was dead-lettered. Accept any time since the last verification.
	at := s.DeadLetter.FirstAt
	if m.dead.FirstAt == 0 {
		m.dead.FirstAt = at
		if at > now || at < r.verifiedAt {
			r.failf("message %s has dead-letter time %d, want a time between the last verification and now (%d)", m.body, at, now)
		}
	}
	if to.fifo() || m.renewed {
		m.sentAt, m.renewed = s.EnqueuedAt, false
		if m.sentAt > now || m.sentAt < r.verifiedAt {
			r.failf("dead-lettered message %s has enqueue time %d, want a time between the last verification and now (%d)", m.body, m.sentAt, now)
		}
	}
	to.msgs = slices.DeleteFunc(to.msgs, func(n *mMessage) bool { return n == m })
	m.seq = seq
	to.insert(m)
	r.sameContent(m, s)
	return m
}

// deadLetter moves m to a dead-letter queue in the model. The message's new sequence number is filled in later, when
// the test sees the message in that queue.
func (r *modelRun) deadLetter(m *mMessage, to *mQueue, reason core.DeadLetterReason, now int64) {
	likeSQS := m.q.cfg().Retention > 0 && reason == core.DeadLetterMaxReceives && m.due-m.sentAt <= (15*time.Minute).Milliseconds()
	m.renewed = m.renewed || to.cfg().Retention > 0 && !likeSQS
	from := m.q
	r.finish(m, message.DeadLettered)
	m.sentAt = max(m.sentAt, min(m.dueAt(), now)) // a delay is no part of the age that the message keeps
	r.byID[m.id] = append(r.byID[m.id], m)
	m.dead.Source, m.dead.Reason = from.name, reason
	m.prior += m.state.Receives
	m.expires = 0
	if to.fifo() {
		m.group, m.dedupID = cmp.Or(m.group, to.name), m.id.String()
	}
	m.seq, m.due, m.status, m.until, m.owner, m.received = 0, 0, mReady, 0, nil, false
	m.state, m.storedState = core.MessageState{}, core.MessageState{}
	to.insert(m)
}

// forgetReceipts moves the receipts of a removed message to r.gone. Later steps check that settling with those receipts
// has no effect.
func (r *modelRun) forgetReceipts(m *mMessage) {
	for _, receipt := range m.receipts {
		r.gone = append(r.gone, mReceipt{r: receipt, q: m.q})
	}
	if len(r.gone) > 50 {
		r.gone = r.gone[len(r.gone)-50:]
	}
	m.receipts = nil
}
