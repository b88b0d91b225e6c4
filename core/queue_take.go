package core

import (
	"math/rand/v2"
	"slices"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/settings"
)

// chooseLocked leases messages for a receive without reading storage. The selector cursor and the Consumer may each be
// nil. It returns:
//   - the chosen messages
//   - the messages to dead-letter
//   - the reason it stopped
//   - the lane to read next, if that reason is lanes.NeedPage
func (q *queue) chooseLocked(o *ReceiveOptions, limit int, v *lanes.SelectorCursor, to *lanes.GroupHolder, deadLetters bool, picks []pick) ([]pick, []Seq, lanes.FindResult, lanes.Candidate) {
	const maxDrops, maxDead = 512, 100
	var dead []Seq
	now := q.engine.clock.Now()
	size, taken, drops := int64(0), 0, 0
	left := lanes.FairShare{Rest: limit}
	if to != nil {
		left.Groups = q.dispatch.Sticky.Share()
	}
	var last *lanes.Lane
	for taken < o.Max && drops < maxDrops && len(dead) < maxDead {
		if o.Owner == nil && !q.lanes.AdmitLease() || v != nil && q.leases.Len() >= lanes.MaxLeases {
			q.dispatch.Selectors.Limited = q.dispatch.Selectors.Limited || v != nil
			break
		}
		var c lanes.Candidate
		var f lanes.FindResult
		if v != nil {
			c, f = q.dispatch.Selectors.Next(v, now)
		} else {
			c, f = q.dispatch.Next(now, to, left)
		}
		if f != lanes.FoundOne {
			return picks, dead, f, c
		}
		shared := to == nil || c.Lane == nil || c.Lane == q.lanes.Tail
		if q.lanes.Fifo() {
			shared = c.Lane != last
		}
		if shared && left.Rest <= 0 {
			break
		}
		bytes := q.leases.CandidateBytes(&c)
		if o.MaxBytes > 0 && taken > 0 && size+bytes > o.MaxBytes {
			break
		}
		if deadLetters && q.shouldDeadLetterLocked(&c, now) {
			var record []pick // passing &picks instead would move the caller's buffer to the heap in every receive
			dead = append(dead, q.reserveDeadLetterLocked(q.takeLocked(&c), now, &record))
			picks = append(picks, record...)
			if c.Index >= 0 && q.rec.Config.Redelivery.OnDemand() {
				// Block the rest of the message's FIFO group. If dead-lettering fails, the message is requeued, and
				// later messages must not have overtaken it.
				q.lanes.BlockGroup(&q.leases.Slab[c.Index])
			}
			q.dispatch.Rotate(&c, to, false)
			continue
		}
		if o.Grant != nil && !o.Grant(bytes) && (taken > 0 || o.Owner != nil) {
			if taken == 0 {
				return picks, dead, lanes.NoCredit, c
			}
			break
		}
		p := q.leaseLocked(&c, o, now)
		if p.drop {
			drops++
		} else {
			taken++
			size += bytes
			last = c.Lane
			if shared {
				left.Rest--
			}
		}
		if p.first = q.dispatch.Rotate(&c, to, !p.drop); p.first {
			left.Groups--
		}
		picks = append(picks, p)
	}
	q.prefetchLocked(q.lanes.Tail)
	return picks, dead, lanes.FoundNone, lanes.Candidate{}
}

// shouldDeadLetterLocked reports whether to dead-letter a message instead of delivering it. There are two reasons:
//   - The message has reached MaxReceives.
//   - The message has expired, and the queue has ExpiredToDLQ set.
func (q *queue) shouldDeadLetterLocked(c *lanes.Candidate, now int64) bool {
	cfg := q.rec.Config
	if c.Index < 0 {
		return cfg.ExpiredToDLQ && q.lanes.Expired(&c.Entry, now)
	}
	return cfg.Redelivery.Exhausted(q.leases.Slab[c.Index].Failures) && now >= q.deadLetterRetryAt.Load()
}

// takeLocked marks message c as no longer ready and returns the index of c's lease, creating a lease if needed. The
// caller must set the lease's status.
func (q *queue) takeLocked(c *lanes.Candidate) int32 {
	q.dispatch.Take(c)
	if c.Index >= 0 {
		return c.Index
	}
	i, le := q.leases.Add(c.Entry.Seq)
	le.Lane = c.Lane
	le.SetRecordInfo(c.Entry.Record)
	if q.memory != nil {
		q.memory.AddLeased(&c.Entry)
	}
	le.Place = Place{Kind: PlaceDelayed, N: c.Entry.Due}
	if c.Lane != nil {
		le.Place = c.Lane.Place
	}
	return i
}

// leaseLocked leases c, the message chosen for delivery. If the message has expired, it is marked for deletion instead.
func (q *queue) leaseLocked(c *lanes.Candidate, o *ReceiveOptions, now int64) pick {
	i := q.takeLocked(c)
	le := &q.leases.Slab[i]
	rec := c.Entry.Record
	if q.memory != nil {
		rec, q.memory.TakenAt = q.memory.Leased[le.Seq], now
	}
	if le.Receives == 0 {
		le.FirstReceived = now
	}
	if c.Index < 0 {
		if q.lanes.Expired(&c.Entry, now) && !(q.rec.Config.InOrder && !le.Recorded && q.maybeDeliveredLocked(le.Seq)) {
			return q.dropPickLocked(i)
		}
	}
	le.Receives++
	le.ReceivedAt = now
	le.Nonce = rand.Uint32()
	q.leases.Hold(le, lanes.LeaseInFlight)
	p := pick{ref: le.Ref(q.journal.qid), rec: rec, index: i, requeued: c.Index >= 0}
	// A delivery record with a receive count of 0, as SettleUnseen writes, does not rule out an earlier delivery. A
	// crash may have lost the record of that delivery.
	p.redelivered = le.Receives > 1 || q.maybeDeliveredLocked(le.Seq)
	if o.Owner != nil {
		q.leaseToSessionLocked(i, o.Owner, now, &p)
		return p
	}
	le.Failures++
	visibility := orDefault(o.Visibility, q.rec.Config.VisibilityTimeout)
	until := now + visibility.Milliseconds()
	if visibility > 0 {
		until += q.rec.Config.Redelivery.DelayAfterTimeout(le.Failures)
	}
	p.state, p.setState = le.StateAt(until), true
	if visibility == 0 {
		// With a visibility timeout of 0, the message is ready again at once. Leave the requeuing to writePicksLocked,
		// so that the current receive cannot take the message twice.
		p.zeroVisibility = true
		return p
	}
	q.leases.Schedule(i, until)
	if q.journal.canDefer(le) {
		p.setState, p.deferred = false, true
		q.journal.deferRecord(le, now)
	}
	return p
}

// maybeDeliveredLocked reports whether message s may have been delivered before a crash, even though it has no delivery
// record. See record.QueueState.Watermark.
func (q *queue) maybeDeliveredLocked(s Seq) bool { return s < q.redeliverBelow }

// reserveDeadLetterLocked sets lease i aside, so that no receive takes the message before it is dead-lettered.
//
// The broker may crash before the message reaches the dead-letter queue. If the lane's stored cursor has already passed
// the message, recovery can find the message only through a delivery record. If that record does not exist yet, this
// method requests it by appending an entry to picks.
func (q *queue) reserveDeadLetterLocked(i int32, now int64, picks *[]pick) Seq {
	le := &q.leases.Slab[i]
	le.Status = lanes.LeaseDead
	if !le.Recorded {
		*picks = append(*picks, pick{
			ref: le.Ref(q.journal.qid), index: i, state: le.StateAt(now), setState: true, deadLetter: true,
		})
	}
	return le.Seq
}

// dropPickLocked starts deleting the message of lease i. Pass the result to writePicksLocked, which deletes the message
// from storage.
func (q *queue) dropPickLocked(i int32) pick {
	le := &q.leases.Slab[i]
	le.Status = lanes.LeaseDeleting
	return pick{ref: le.Ref(q.journal.qid), index: i, drop: true}
}

// writePicksLocked adds the delivery records and deletions of the chosen messages to the open batch. It returns the
// commit that the response must wait for, or nil.
func (q *queue) writePicksLocked(picks []pick, owner *Owner) (*commit, error) {
	if !slices.ContainsFunc(picks, func(p pick) bool {
		return p.drop || p.setState || p.ref.Seq >= q.journal.state.Watermark && q.memory == nil
	}) {
		// Nothing needs writing now. The timer writes the delivery records later if the messages are still unsettled.
		q.ArmLocked()
		if owner == nil || q.journal.belowDurableWatermark(picks) {
			return nil, nil
		}
		return q.engine.seq.commitOf(q.journal.watermarkBatch), nil
	}
	for i := range picks {
		if p := &picks[i]; p.drop && (q.engine.events.Wants(event.Expired) || q.engine.events.Wants(event.Discarded)) {
			p.rec, _ = q.readLocked(&q.leases.Slab[p.index]) // if the read fails, the event has no message ID
		}
	}
	batch, err := q.engine.seq.begin()
	if err != nil {
		return nil, err
	}
	for i := range picks {
		p := &picks[i]
		le := &q.leases.Slab[p.index]
		switch {
		case p.drop:
			if p.dropReason == discard.Expired {
				q.meter.expired.Add(1)
			}
			q.engine.discards.Add(p.dropReason, q.name, 1)
			q.engine.recordEvent(batch, discardEvent(p.rec != nil && q.config().Expired(p.rec, q.engine.Now())), q.name, p.rec)
			q.journal.putDrop(batch, le)
		case p.setState:
			q.journal.putState(batch, le, p.state)
		}
		q.journal.touchLane(batch, le.Lane)
		if p.zeroVisibility {
			q.leases.Unhold(le)
			q.returnLeaseLocked(p.index)
		}
	}
	wait := q.rec.Config.DeliveryRecords == settings.DeliveryRecordsSync && owner == nil ||
		q.journal.raiseWatermark(batch, picks, owner != nil, q.engine.seq.durableBatch())
	q.journal.snapshot(batch)
	done := batch.done
	q.engine.seq.end()
	q.ArmLocked()
	if !wait {
		done = nil
	}
	return done, nil
}

// blockGroupsLocked stops further deliveries from the FIFO groups of the picked messages.
//
// It runs only after a receive has picked its whole batch, so that the batch can hold several messages of one group.
func (q *queue) blockGroupsLocked(picks []pick) {
	if !q.lanes.Fifo() {
		return
	}
	for i := range picks {
		if le := &q.leases.Slab[picks[i].index]; le.Status == lanes.LeaseInFlight {
			q.lanes.BlockGroup(le)
		}
	}
	q.dispatch.SkipBlocked()
}
