package budget

import (
	"sync/atomic"
	"time"
)

const (
	guaranteedLeases = 32 // leases per connection and queue that never wait

	// A turn that has not been repaid is followed by another after minLeaseTurn if the pool has room, and otherwise after
	// maxLeaseTurn. That bounds the memory that turns can add.
	minLeaseTurn = time.Second
	maxLeaseTurn = time.Minute
)

// A leaseTurn lets one consumer take leases although memory is short. Consumers that acknowledge only whole batches would
// otherwise wait forever. The turn ends with the consumer's next acknowledgement.
type leaseTurn struct {
	began  time.Time
	held   int // the consumer's leases at that time
	ended  atomic.Bool
	repaid atomic.Bool // the consumer has since held fewer leases than that
}

// A LeaseGate decides whether one connection may get another unacknowledged message from one stored queue. The zero
// value is ready to use. It is not safe for concurrent use.
type LeaseGate struct {
	// silentSince is the time of the first refusal, or of a later turn or acknowledgement. It is zero before a refusal.
	silentSince time.Time
	// patience is the silence after which the consumer is taken to need more messages before it can acknowledge any.
	// It grows to twice the longest pause between acknowledgements, so a worker that makes progress claims no turn.
	patience time.Duration
	turn     *leaseTurn // the consumer's latest turn, until it is repaid
}

// Admit reports whether a consumer that already holds the given number of leases may get another one now.
func (g *LeaseGate) Admit(a *Account, held int) bool {
	if held < guaranteedLeases {
		return true
	}
	d := a.waitsFor(Leased) // nil if leases hold too little memory for waiting to help
	hasTurn := g.turn != nil && !g.turn.ended.Load()
	if d == nil || hasTurn || a.fits(0, prefetchLevel) {
		return true
	}

	if g.silentSince.IsZero() {
		g.silentSince = time.Now()
		g.patience = MaxRetryPause // consumers that are already waiting get the turn before its last holder
	}
	if time.Since(g.silentSince) < g.patience { // the consumer may yet acknowledge without getting more
		return false
	}
	turn := d.claimTurn(held, a.fits(0, sendLevel))
	if turn == nil {
		return false
	}
	g.turn = turn
	g.silentSince = time.Now() // the wait for the turn says nothing about the consumer's pace
	return true
}

// Settled records that leases have ended, and how many the consumer still holds.
//
// That ends the consumer's lease turn, and adapts the gate's patience to the pace of its acknowledgements.
func (g *LeaseGate) Settled(held int) {
	if g.turn != nil {
		g.turn.ended.Store(true)
		if held < g.turn.held {
			g.turn.repaid.Store(true)
			g.turn = nil
		}
	}
	if finishedBatch := held < guaranteedLeases/2; finishedBatch {
		g.silentSince = time.Time{}
	}
	if !g.silentSince.IsZero() {
		now := time.Now()
		g.patience = min(max(g.patience, 2*now.Sub(g.silentSince)), maxLeaseTurn)
		g.silentSince = now
	}
}

// claimTurn returns a new lease turn for a consumer that holds that many leases. It returns nil until the current turn has
// timed out or is repaid, which means that its consumer holds fewer leases than before it.
func (d *deliveries) claimTurn(held int, poolHasRoom bool) *leaseTurn {
	length := maxLeaseTurn
	if poolHasRoom {
		length = minLeaseTurn
	}
	current := d.turn.Load()
	if current != nil && !current.repaid.Load() && time.Since(current.began) < length {
		return nil
	}
	next := &leaseTurn{began: time.Now(), held: held}
	if !d.turn.CompareAndSwap(current, next) {
		return nil
	}
	if current != nil {
		current.ended.Store(true)
	}
	return next
}
