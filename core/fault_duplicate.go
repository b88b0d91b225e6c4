package core

import (
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
)

// AllowDuplicate says that the consumer's protocol permits another delivery after this acknowledgement. Only a test
// causes one; see [fault.Duplicate]. It has no effect in a transaction, or on another action than SettleDelete.
func (s *Settlement) AllowDuplicate() { s.atLeastOnce = true }

// duplicateLocked may turn the acknowledgement of a first delivery into a release, as if it had been lost.
func (q *queue) duplicateLocked(c *Client, d *decision) {
	controls := q.engine.controls
	le := &q.leases.Slab[d.index]
	acknowledges := d.action == SettleDelete && d.cause == ""
	if !acknowledges || !controls.faults.Has(fault.Duplicate) || !q.mayDuplicateLocked(le) {
		return
	}
	rec, err := q.readLocked(le)
	var m Stored
	if err != nil || rec == nil || message.Decode(rec, &m) != nil {
		return
	}
	now := q.engine.clock.Now()
	if q.lanes.Expiry().Expired(le.Times, now) {
		return // it would be discarded instead of delivered again
	}
	at := Target{Queue: q.name, Topic: string(m.Topic)}
	name := q.name
	if q.internal {
		name = "" // a rule selects a subscription by its topic
	}
	if _, fired := controls.faults.Fire(fault.Duplicate, name, at.Topic); !fired {
		return
	}
	controls.reportFault(fault.Duplicate, at, m.ID, c.receiver())
	le.ClearFailures() // a timed lease has counted one in advance; see leaseLocked
	*d = decision{index: d.index, action: SettleRelease, until: now, injected: true}
}

// mayDuplicateLocked reports whether another delivery of a message keeps the queue's guarantees, and cannot make the
// message of a correct consumer a dead letter.
func (q *queue) mayDuplicateLocked(le *lanes.Lease) bool {
	cfg := q.rec.Config
	firstDelivery := le.Receives == 1 && le.Status == lanes.LeaseInFlight
	// A consumer that has acknowledged everything may disconnect while the duplicate is in flight, which is a failure.
	exhaustedByDisconnect := le.Session != nil && cfg.Redelivery.Exhausted(1)
	return firstDelivery && !q.lanes.FIFO() && !cfg.ExpiredToDLQ && !exhaustedByDisconnect
}
