package lanes

import (
	"math/rand/v2"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// TakeLease is like Take, and returns the index of the message's lease, creating one if needed. The caller must continue
// with Deliver, SetAside or MarkDeleting.
func (dp *Dispatcher) TakeLease(c *Candidate) int32 {
	dp.Take(c)
	t := dp.lanes.Leases
	if c.Index >= 0 {
		t.Slab[c.Index].Status = leaseTaken
		return c.Index
	}
	i, le := t.Add(c.Entry.Seq)
	place := change.Place{Kind: change.PlaceDelayed, N: c.Entry.Due}
	if c.Lane != nil {
		place = c.Lane.Place
	}
	le.Status = leaseTaken
	le.join(place, c.Lane)
	t.describe(le, &c.Entry)
	return i
}

// Deliver counts a receive, invalidates earlier receipts and puts the message in flight. Pass zeroTimeout=true if the
// receive has a visibility timeout of 0.
func (t *LeaseTable) Deliver(le *Lease, to *inspect.Client, now int64, zeroTimeout bool) {
	if le.Receives == 0 {
		le.FirstReceived = now
	}
	le.Receives++
	le.ReceivedAt = now
	le.Receiver = to
	le.InvalidateReceipts()
	if zeroTimeout {
		le.ZeroTimeouts = max(le.ZeroTimeouts, le.ZeroTimeouts+1) // does not wrap around
	} else {
		le.ZeroTimeouts = 0
	}
	t.Hold(le, LeaseInFlight)
}

// InvalidateReceipts makes the receipt of the latest delivery stale.
func (l *Lease) InvalidateReceipts() { l.Nonce = rand.Uint32() }

// CountFailure counts a failed delivery.
func (l *Lease) CountFailure() { l.Failures++ }

// CountRelease counts a delivery that its session has requeued on purpose and without a failure.
func (l *Lease) CountRelease() { l.releases = min(l.releases+1, change.MaxReleases) }

// ClearFailures forgets the failed deliveries.
func (l *Lease) ClearFailures() { l.Failures = 0 }

// BeginSettlement marks the lease as having a validated settlement that is not written yet; see Decided.
func (l *Lease) BeginSettlement() { l.Decided = true }

// EndSettlement clears Decided, after the settlement has been written or abandoned.
func (l *Lease) EndSettlement() { l.Decided = false }

// detach removes lease i from the deadlines, its session and the counter of its status. The caller must set a new status.
func (ls *Set) detach(i int32) *Lease {
	t := ls.Leases
	le := &t.Slab[i]
	t.Unschedule(i)
	t.leaveSession(le)
	switch le.Status {
	case LeaseInFlight:
		t.InFlight--
		if le.restored {
			le.restored = false
			t.Restored--
		}
	case LeaseHidden:
		t.Hidden--
	case LeaseReturned:
		ls.unreturn(le.Lane)
	case LeaseDead:
		t.countDead(le, -1)
	}
	le.Status = leaseTaken
	return le
}

// Extend keeps the message of lease i in flight until the given time, without a session.
func (ls *Set) Extend(i int32, until int64) {
	le := ls.detach(i)
	ls.Leases.Hold(le, LeaseInFlight)
	ls.BlockGroup(le)
	interruptGroup(le)
	ls.Leases.Schedule(i, until)
}

// Hide keeps the message of lease i from consumers until the given time.
func (ls *Set) Hide(i int32, until int64) {
	le := ls.detach(i)
	ls.Leases.Hold(le, LeaseHidden)
	interruptGroup(le)
	ls.Leases.Schedule(i, until)
}

// SetAside reserves the message of lease i for a move to the dead-letter queue.
func (ls *Set) SetAside(i int32) {
	le := ls.detach(i)
	le.Status = LeaseDead
	interruptGroup(le)
	ls.Leases.countDead(le, 1)
}

// countDead adds le to the totals of the status LeaseDead if sign is 1, and subtracts it if sign is -1.
func (t *LeaseTable) countDead(le *Lease, sign int) {
	t.Dead += sign
	if le.Described() {
		t.DeadBytes += int64(sign) * int64(le.Size)
	} else {
		t.DeadUndescribed += sign
	}
}

// MarkDeleting starts the deletion of the message of lease i. The lease stays in memory until Dispatcher.Forget.
func (ls *Set) MarkDeleting(i int32) { ls.detach(i).Status = LeaseDeleting }

// Return makes the message of lease i ready again. The second argument is the number of the newest durable batch.
//
// If the lane has too many requeued messages, Return drops the lease from memory (spills it), to be restored from its
// delivery record later. That is safe only if all of these hold:
//   - The delivery record is durable.
//   - No page is being read. Such a read could miss the delivery record.
//   - The lane's cursor has passed the message. Otherwise the message would be read back as new.
func (dp *Dispatcher) Return(i int32, durableBatch uint64) {
	ls := dp.lanes
	le := ls.detach(i)
	l := le.Lane
	tooMany := l != nil && ls.Config.Kind != settings.KindMemory && int64(l.NumReturned) >= ls.Budget.ReturnedMax.Load()
	durable := le.Recorded && le.Batch <= durableBatch
	if tooMany && durable && !l.Paging && le.Seq < l.Pos {
		dp.spilled(le)
		ls.Leases.Remove(i)
	} else {
		dp.Requeue(le)
	}
	if l != nil {
		dp.Schedule(l)
	}
}

// HoldCursor keeps the lane's stored cursor from passing the message until it has a delivery record or is deleted.
func (l *Lease) HoldCursor() {
	if l.Recorded {
		return
	}
	// A receive with a selector can lease messages out of order, and a requeued message may already be in the list.
	if i, ok := slices.BinarySearch(l.Lane.Unrecorded, l.Seq); !ok {
		l.Lane.Unrecorded = slices.Insert(l.Lane.Unrecorded, i, l.Seq)
	}
}

// RecordWritten is called when commit batch n stores the lease's delivery record.
func (t *LeaseTable) RecordWritten(le *Lease, n uint64) {
	le.Sets = min(le.Sets+1, SetsMany)
	le.Batch = n
	if !le.Recorded {
		le.Recorded = true
		t.releaseCursor(le)
	}
}

// DeletionWritten is called after MarkDeleting, when commit batch n deletes the message.
func (ls *Set) DeletionWritten(le *Lease, n uint64) {
	le.Batch = n
	ls.Leases.releaseCursor(le)
	if ls.tally.covers(le) {
		ls.tally.add(le.group, -1)
	}
	l := le.Lane
	if l == nil || l == ls.Tail {
		return
	}
	l.Count--
	if le.Seq == l.Head.Seq {
		l.Head = record.Head{Seq: le.Seq}
	}
	if l.Count == 0 {
		// Nothing is left to read from storage, so the lane can be freed without waiting for a receive to find that out.
		l.AtTail = true
		l.Spill = 0
		l.Head = record.Head{}
		l.Recent.reset()
	}
}
