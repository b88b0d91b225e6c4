package budget

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// Deliveries wait before they fill the pool. They wait only for memory that earlier deliveries hold, which is unsent
// output and leases. Waiting for any other memory could deadlock, because it may take a delivery to free it.

// Levels of the pool's usage, in sixteenths of its capacity.
const (
	ownLevel   = 12 // deliveries wait if their own user holds many
	crowdLevel = 14 // deliveries wait if many users do
	smallLevel = 15 // in both cases, so does output of at most SmallBytes
	copyMargin = 4  // see Account.MayCopy
)

const (
	deliveryShares   = 32      // a user holds many deliveries if they exceed one such part of the pool
	crowdShares      = 5       // many users do if, counting at most a share of each, they exceed one such part
	guaranteedOutput = 4 << 10 // bytes per connection that never wait
	guaranteedLeases = 32      // leases per connection and queue that never wait
	minLeaseTurn     = time.Second
	maxLeaseTurn     = time.Minute

	maxCopyWait         = time.Minute
	overdueCopyInterval = 5 * time.Second

	// MaxRetryPause is the longest result of [RetryPause].
	MaxRetryPause = 250 * time.Millisecond
)

type deliveryKind int

const (
	outputKind deliveryKind = iota
	leaseKind
	copyKind
	unencodedKind
	deliveryKinds
)

// deliveries is the memory that the deliveries of a user, or of all users, hold.
type deliveries struct {
	bytes [deliveryKinds]atomic.Int64

	mu         sync.Mutex
	turnHolder *Account // see Account.ClaimLeaseTurn
	turnBegan  time.Time
}

// AddOutput is like Add for memory that is freed when the client reads.
func (a *Account) AddOutput(n int) {
	a.Add(n)
	a.classify(outputKind, n)
}

// AddLeases is like Add for memory that is freed when the client acknowledges.
func (a *Account) AddLeases(n int) {
	a.Add(n)
	a.classify(leaseKind, n)
	if a != nil && a.delivered[leaseKind].Load() < a.leasesBeforeTurn.Load() {
		a.leasesBeforeTurn.Store(0)
	}
}

// classify records that deliveries hold n more bytes of the account's usage.
func (a *Account) classify(kind deliveryKind, n int) {
	if a == nil || n == 0 {
		return
	}
	total := a.delivered[kind].Add(int64(n))
	if total/reportBytes == (total-int64(n))/reportBytes {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if u := a.user.Load(); u != nil {
		a.reportDeliveredLocked(u, kind, a.delivered[kind].Load())
	}
}

// reportDeliveredLocked sets the account's part of the totals of u and of the pool.
func (a *Account) reportDeliveredLocked(u *user, kind deliveryKind, bytes int64) {
	change := bytes - bytes%reportBytes - a.deliveredReported[kind]
	a.deliveredReported[kind] += change
	if kind == unencodedKind { // counts in full, like the usage that it is about to become
		a.pool.deliveries.bytes[kind].Add(change)
		return
	}
	total := u.deliveries.bytes[kind].Add(change)
	share := a.pool.maxCapacity / deliveryShares
	a.pool.deliveries.bytes[kind].Add(min(total, share) - min(total-change, share))
}

// waitsFor returns the deliveries that the account waits for, and the level above which it does. It returns nil if
// they hold too little memory to wait for.
func (a *Account) waitsFor(kind deliveryKind) (d *deliveries, level int64) {
	if a == nil {
		return nil, 0
	}
	p := a.pool
	if u := a.user.Load(); u != nil && u.deliveries.bytes[kind].Load() > p.maxCapacity/deliveryShares {
		return &u.deliveries, ownLevel
	}
	if p.deliveries.bytes[kind].Load() > p.capacity()/crowdShares {
		return &p.deliveries, crowdLevel
	}
	return nil, 0
}

func (p *Pool) fits(n int, level int64) bool { return p.used.Load()+int64(n) <= p.capacity()/16*level }

// MaySend reports whether messages of n bytes may join the account's output now. It reserves nothing.
func (a *Account) MaySend(n int) bool { return a.maySend(outputKind, n, 0) }

// AwaitSend pauses until MaySend(n) is true, for a request that began at the given time and is willing to wait that long,
// but at least a second. It returns false if that time has passed or done is closed.
func (a *Account) AwaitSend(done <-chan struct{}, n int, began time.Time, patience time.Duration) bool {
	for wait.For(done, RetryPause(began)) && time.Since(began) <= max(patience, time.Second) {
		if a.MaySend(n) {
			return true
		}
	}
	return false
}

// MayCopy is like MaySend for messages that are copied into the connection's own queue first. It leaves room for sending
// the copies.
func (a *Account) MayCopy(n int) bool {
	return a.maySend(outputKind, n, copyMargin) && a.maySend(copyKind, n, copyMargin)
}

// MayCopyOverdue reports whether a copy that has waited for MayCopy since the given time may proceed anyway. Clients that
// never acknowledge would otherwise block it forever. The pool admits such copies too slowly to overwhelm healthy clients.
func (a *Account) MayCopyOverdue(since time.Time) (admitted bool) {
	if time.Since(since) >= maxCopyWait {
		a.pool.overdueCopies.Do(func() { admitted = true })
	}
	return admitted
}

// CountCopies records n more bytes of messages in the connection's own queues that have yet to be sent or acknowledged,
// for MayCopy. It charges nothing.
func (a *Account) CountCopies(n int) { a.classify(copyKind, n) }

// CountUnencoded records that n more bytes of reserved output have yet to be encoded. Encoding can need as much memory
// again, so MaySend leaves room for it. A negative n undoes an earlier call. CountUnencoded charges nothing.
func (a *Account) CountUnencoded(n int) { a.classify(unencodedKind, n) }

func (a *Account) maySend(kind deliveryKind, n int, margin int64) bool {
	d, level := a.waitsFor(kind)
	if d == nil {
		return true
	}
	output := a.delivered[kind].Load() + int64(n)
	if output <= SmallBytes {
		return output <= guaranteedOutput || a.pool.fits(n, smallLevel)
	}
	// A message exists twice while it is encoded. So will those that other connections have yet to encode.
	unencoded := a.pool.deliveries.bytes[unencodedKind].Load()
	return a.pool.fits(2*n+int(unencoded), level-margin)
}

// TryReserveOutput is like AddOutput, but fails where TryReserve does, or TryOverdraw if overdraw is set.
func (a *Account) TryReserveOutput(n int, overdraw bool) bool {
	reserve := a.TryReserve
	if overdraw {
		reserve = a.TryOverdraw
	}
	if !reserve(n) {
		return false
	}
	a.classify(outputKind, n)
	return true
}

// MayLease reports whether a connection that has the given number of unacknowledged messages from a stored queue may get
// another one now.
func (a *Account) MayLease(held int) bool {
	if held < guaranteedLeases {
		return true
	}
	d, level := a.waitsFor(leaseKind)
	return d == nil || a.pool.fits(0, level) || a.hasLeaseTurn()
}

// AdmitLease is like MayLease, but calls ClaimLeaseTurn once the account has been refused for a while. The delay lets the
// accounts that are already waiting get the turn before its last holder.
func (a *Account) AdmitLease(held int) bool {
	if a == nil || held < guaranteedLeases {
		return true
	}
	began := a.leaseWaitBegan.Load()
	if began != nil && time.Since(*began) >= MaxRetryPause && !a.MayLease(held) {
		a.ClaimLeaseTurn()
	}
	admitted := a.MayLease(held)
	switch {
	case admitted && began != nil:
		a.leaseWaitBegan.Store(nil)
	case !admitted && began == nil:
		a.leaseWaitBegan.Store(new(time.Now()))
	}
	return admitted
}

// ClaimLeaseTurn exempts the account from MayLease, unless another one has the turn. Consumers that acknowledge only
// whole batches would otherwise wait for each other forever.
//
// The turn ends once the account has fewer leases than at its start. Another account can also take it after a minute,
// or after a second as long as the pool has room.
func (a *Account) ClaimLeaseTurn() {
	d, level := a.waitsFor(leaseKind)
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if holder := d.turnHolder; holder != nil && holder.hasLeaseTurn() {
		length := maxLeaseTurn
		if a.pool.fits(0, level+1) {
			length = minLeaseTurn
		}
		if time.Since(d.turnBegan) < length {
			return
		}
		holder.leasesBeforeTurn.Store(0)
	}
	d.turnHolder = a
	d.turnBegan = time.Now()
	a.leasesBeforeTurn.Store(a.delivered[leaseKind].Load())
}

func (a *Account) hasLeaseTurn() bool {
	before := a.leasesBeforeTurn.Load()
	return before > 0 && a.delivered[leaseKind].Load() >= before && a.user.Load() != nil
}

// RetryPause returns how soon to retry a delivery that has waited for memory since the given time. The result is random,
// so that the subscribers of one message do not all retry together.
func RetryPause(since time.Time) time.Duration {
	half := min(max(time.Since(since), pollInterval), MaxRetryPause) / 2
	return half + rand.N(half)
}
