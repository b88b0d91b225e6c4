package lanes

import (
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// maxAttempts is how many receive results a FIFO queue keeps for retries. The oldest result is dropped first.
const maxAttempts = 1000

// attempt is the result of a FIFO receive that has an attempt ID. If the response is lost, the client can retry with
// the same ID and get the same messages. Attempts are kept only in memory.
type attempt struct {
	id      string
	expires int64
	leases  []AttemptLease
}

// AttemptLease identifies a lease as an attempt left it.
type AttemptLease struct {
	Seq      change.Seq
	Deadline int64
	receives uint32
	nonce    uint32
}

// Extend sets a new deadline for lease i, which l refers to. The attempt can still be repeated afterward.
func (l *AttemptLease) Extend(leases *LeaseTable, i int32, deadline int64) {
	leases.Schedule(i, deadline)
	l.Deadline = deadline
}

// unchanged reports whether the lease is still in flight, and has been neither renewed nor extended.
func (l *AttemptLease) unchanged(leases *LeaseTable) bool {
	_, le := leases.Find(l.Seq)
	return le != nil && le.Status == LeaseInFlight &&
		le.Receives == l.receives && le.Nonce == l.nonce && le.Deadline == l.Deadline
}

// AttemptCache holds the recent receive attempts of a FIFO queue, oldest first.
type AttemptCache []*attempt

// Find returns the cached result of the receive with the given attempt ID. It returns nil in these cases:
//   - No result is cached.
//   - The result has expired.
//   - The lease of one of its messages has changed since that receive.
func (c AttemptCache) Find(leases *LeaseTable, id string, now int64) []AttemptLease {
	for _, a := range c {
		changed := func(l AttemptLease) bool { return !l.unchanged(leases) }
		if a.id == id && now < a.expires && !slices.ContainsFunc(a.leases, changed) {
			return a.leases
		}
	}
	return nil
}

// Add caches the result of a receive under its attempt ID, until the given time. It also drops the results whose first
// lease has changed, so the memory budget for leases bounds the cache too.
//
// Add caches nothing if one of the leases has already ended. A purge or a timeout can end a lease while the receive
// waits for its commit.
func (c *AttemptCache) Add(leases *LeaseTable, id string, leased []message.Receipt, expires int64) {
	a := &attempt{id: id, expires: expires}
	for _, r := range leased {
		_, le := leases.Find(r.Ref.Seq)
		if le == nil || le.Status != LeaseInFlight || le.Nonce != r.Nonce {
			return
		}
		a.leases = append(a.leases, AttemptLease{
			Seq:      le.Seq,
			Deadline: le.Deadline,
			receives: le.Receives,
			nonce:    le.Nonce,
		})
	}
	kept := slices.DeleteFunc(*c, func(old *attempt) bool { return old.id == id || !old.leases[0].unchanged(leases) })
	if len(kept) >= maxAttempts {
		kept = kept[1:]
	}
	*c = append(kept, a)
}
