package core

import (
	"slices"

	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/settings"
)

// GroupDelivery says how much of a FIFO group a subscriber gets. It has no effect on other kinds of queue, or on a
// receive without an Attachment.
//
// With any value but GroupsInBatches, requeuing a message also requeues the later messages of its group that the
// subscriber has not settled. Their receipts then fail with ErrReceiptExpired, so the group still completes in order.
type GroupDelivery uint8

// The values of GroupDelivery.
const (
	// GroupsInBatches lets one receive take several messages of a group, which then waits until all are settled.
	GroupsInBatches GroupDelivery = iota
	// GroupsSingly delivers one message of a group at a time.
	GroupsSingly
	// GroupsSinglyThenNext is like GroupsSingly. If no other message is available, the receive takes the next one of a group
	// that the subscriber holds. Use it once a transaction has acknowledged all of the subscriber's messages.
	GroupsSinglyThenNext
	// GroupsPrefetched keeps delivering a group to the subscriber that holds its earlier messages.
	GroupsPrefetched
)

// continues reports whether a receive may take more of the groups that its subscriber holds, after taking n messages.
func (g GroupDelivery) continues(n int) bool {
	return g == GroupsPrefetched || (g == GroupsSinglyThenNext && n == 0)
}

// FIFOConfig returns the current configuration of a FIFO queue, which must not be modified. It returns nil for another
// kind of queue, and for an internal queue on another shard. It takes no locks.
func (a *Attachment) FIFOConfig() *settings.QueueConfig {
	if a == nil || a.q == nil || a.q.config().Kind != settings.KindFIFO {
		return nil
	}
	return a.q.config()
}

// groupReaderLocked returns the holder of the groups that a receive takes, or nil if o.Groups has no effect.
func (q *queue) groupReaderLocked(o *ReceiveOptions) *lanes.GroupReader {
	if o.Groups == GroupsInBatches || o.Attachment == nil || o.Attachment.q != q || !q.lanes.FIFO() {
		return nil
	}
	return &o.Attachment.reader
}

// expectHeldLocked has w, which may be nil, woken for the subscriber's own groups if the receive asks for more of them.
func (q *queue) expectHeldLocked(o *ReceiveOptions, w *lanes.Waiter) {
	if !o.Groups.continues(0) {
		w = nil
	}
	if r := q.groupReaderLocked(o); r != nil {
		r.Expect(w)
	}
}

// nextLocked returns the next message for a receive that has taken n. The groups that its subscriber holds come last, so
// that a long group cannot starve the others.
func (q *queue) nextLocked(o *ReceiveOptions, s *lanes.Search, n int) (lanes.Candidate, lanes.FindResult) {
	next, found := q.dispatch.Next(s)
	if found == lanes.FoundOne {
		found = q.dispatch.Admit(s, &next) // another subscriber may have precedence
	}
	if q.engine.controls != nil && found == lanes.FoundOne {
		return q.shuffleLocked(o, s, next, n)
	}
	if r := q.groupReaderLocked(o); found == lanes.FoundNone && r != nil && o.Groups.continues(n) {
		return q.dispatch.NextHeld(s, r)
	}
	return next, found
}

// holdGroupLocked is called when a receive has leased a message for delivery.
func (q *queue) holdGroupLocked(o *ReceiveOptions, p *pick) {
	if !q.lanes.FIFO() {
		return
	}
	le := &q.leases.Slab[p.index]
	if le.Lane == nil {
		return
	}
	r := q.groupReaderLocked(o)
	le.Lane.NoteReader(r)
	if r != nil && o.Groups != GroupsPrefetched {
		q.lanes.BlockGroup(le)
	}
}

// blockGroupsLocked stops further deliveries from the FIFO groups of the picked messages.
//
// It runs only after a receive has picked its whole batch, so that the batch can hold several messages of one group.
func (q *queue) blockGroupsLocked(picks []pick) {
	if !q.lanes.FIFO() {
		return
	}
	for i := range picks {
		if le := &q.leases.Slab[picks[i].index]; le.Status == lanes.LeaseInFlight {
			q.lanes.BlockGroup(le)
		}
	}
	q.dispatch.SkipBlocked()
}

// requeuedMessage is a message of a FIFO group that a settlement has taken from its session.
type requeuedMessage struct {
	lane    *lanes.Lane
	seq     Seq
	session *lanes.SessionLeases
	unseen  bool // see SettleUnseen
}

// requeueLaterLocked requeues the messages that follow m in its group and that its session still holds. That counts as
// no failure.
func (q *queue) requeueLaterLocked(batch *commit.Batch, m requeuedMessage, now int64) {
	d := decision{action: SettleRelease, until: now}
	if m.unseen {
		d.action = SettleUnseen
	}
	for _, s := range slices.Backward(m.lane.HeldAfter(m.seq)) {
		i, le := q.leases.Find(s)
		if le != nil && le.Session == m.session {
			d.index = i
			q.applyReturnLocked(batch, &d, le, le.Receiver)
		}
	}
	q.journal.TouchLane(batch, m.lane)
}
