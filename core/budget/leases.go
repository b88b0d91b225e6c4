package budget

import (
	"sync/atomic"
	"time"
)

const (
	guaranteedLeases = 32 // leases per connection and queue that never wait

	// A permit that has not been repaid is followed by another after minPermitTime if the pool has room, and otherwise after
	// maxPermitTime. That bounds the memory that permits can add.
	minPermitTime = time.Second
	maxPermitTime = time.Minute
)

// A leasePermit lets one consumer take leases although memory is short. Consumers that acknowledge only whole batches would
// otherwise wait forever. The permit ends with the consumer's next acknowledgement.
type leasePermit struct {
	began  time.Time
	held   int // the consumer's leases at that time
	ended  atomic.Bool
	repaid atomic.Bool // the consumer has since held fewer leases than that
}

// A LeaseGate decides whether one connection may get another unacknowledged message from one stored queue. The zero
// value is ready to use. It is not safe for concurrent use.
type LeaseGate struct {
	// silentSince is the time of the first refusal, or of a later permit or acknowledgement. It is zero before a refusal.
	silentSince time.Time
	// patience is the silence after which the consumer is taken to need more messages before it can acknowledge any.
	// It grows to twice the longest pause between acknowledgements, so a worker that makes progress claims no permit.
	patience time.Duration
	permit   *leasePermit // the consumer's latest permit, until it is repaid
}

// Admit reports whether a consumer that already holds the given number of leases may get another one now.
func (g *LeaseGate) Admit(a *Account, held int) bool {
	if held < guaranteedLeases {
		return true
	}
	d := a.waitsFor(Leased) // nil if leases hold too little memory for waiting to help
	hasPermit := g.permit != nil && !g.permit.ended.Load()
	if d == nil || hasPermit || a.fits(0, prefetchLevel) {
		return true
	}

	if g.silentSince.IsZero() {
		g.silentSince = time.Now()
		g.patience = MaxRetryPause // consumers that are already waiting get the permit before its last holder
	}
	if time.Since(g.silentSince) < g.patience { // the consumer may yet acknowledge without getting more
		return false
	}
	permit := d.claimPermit(held, a.fits(0, sendLevel))
	if permit == nil {
		return false
	}
	g.permit = permit
	g.silentSince = time.Now() // the wait for the permit says nothing about the consumer's pace
	return true
}

// Settled records that leases have ended, and how many the consumer still holds.
//
// That ends the consumer's lease permit, and adapts the gate's patience to the pace of its acknowledgements.
func (g *LeaseGate) Settled(held int) {
	if g.permit != nil {
		g.permit.ended.Store(true)
		if held < g.permit.held {
			g.permit.repaid.Store(true)
			g.permit = nil
		}
	}
	if finishedBatch := held < guaranteedLeases/2; finishedBatch {
		g.silentSince = time.Time{}
	}
	if !g.silentSince.IsZero() {
		now := time.Now()
		g.patience = min(max(g.patience, 2*now.Sub(g.silentSince)), maxPermitTime)
		g.silentSince = now
	}
}

// claimPermit returns a new lease permit for a consumer that holds that many leases. It returns nil until the current permit has
// timed out or is repaid, which means that its consumer holds fewer leases than before it.
func (d *deliveries) claimPermit(held int, poolHasRoom bool) *leasePermit {
	length := maxPermitTime
	if poolHasRoom {
		length = minPermitTime
	}
	current := d.permit.Load()
	if current != nil && !current.repaid.Load() && time.Since(current.began) < length {
		return nil
	}
	next := &leasePermit{began: time.Now(), held: held}
	if !d.permit.CompareAndSwap(current, next) {
		return nil
	}
	if current != nil {
		current.ended.Store(true)
	}
	return next
}
