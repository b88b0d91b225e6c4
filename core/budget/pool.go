// Package budget limits the memory that clients can make a node hold.
//
// Each connection has an [Account] in the node's [Pool], and charges its buffers, memory queues and subscriptions to
// that account. As the pool fills, it takes these steps:
//
//	Usage  Backlogs count  What happens
//	4/8    no              Prefetching waits: output behind unread output, retained replays, and leases beyond 32.
//	       alone           A large backlog that can only refuse messages stops growing.
//	6/8    no              Stored messages above SmallBytes wait. A lease turn can last a minute, not a second.
//	7/8    no              All output above 4 KiB per connection waits, and NearShare is true.
//	       yes             Backlogs shrink, largest first, if together they hold more than 1/8.
//	8/8    yes             Backlogs may close their subscribers, and large allocations of heavy users wait. After
//	                       half a second, the largest connections of the heaviest user are evicted (closed).
//	10/8   yes             Eviction starts at once, and only accounts within SmallBytes may grow.
//
// A user is heavy above 1/8. A delivery waits only if its user holds more than 1/32 in memory of the same [Kind], or if
// all users hold more than 1/5, counting at most 1/32 of each. See [Account.MaySend], [LeaseGate] and [Backlog].
//
// Clients that have not logged in never cause a shortage; see [Pool.Admit].
//
// Memory that is held for long is refused in advance instead, by a [Counter]. Accounts and Counters borrow from each
// other; see [NewSharedPool].
//
// # Terms
//
//   - A shortage is usage above the capacity. The ceiling is 10/8 of the capacity.
//   - A backlog is the messages of a memory queue. It gives way by applying the queue's overflow policy.
//   - An account is pending until its client logs in. It reports its usage to its user's and the pool's totals in steps.
//   - Fixed usage lasts as long as its connection. It is checked at the login, and causes no eviction.
//   - A loan is what a Counter has taken beyond its guaranteed minimum. The unused part is a reserve for other payers.
//   - An overdraft lets one account at a time deliver a message that is too large for the pool.
//   - A lease turn lets one consumer at a time take more messages, in case it acknowledges only whole batches.
package budget

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

const (
	evictAfter   = 500 * time.Millisecond // how long a shortage may last before connections are evicted
	pollInterval = 5 * time.Millisecond   // used only during a shortage
	warnInterval = 10 * time.Second
	// sizeClassStep is the granularity at which a user's connections are compared for eviction. The pool rounds each
	// connection's memory use down to a multiple of sizeClassStep, and evicts the connection with the largest result
	// first. Among equal results, it evicts the newest connection first.
	sizeClassStep = 128 << 10
)

// ErrExhausted means that a request was refused, or a connection closed, for lack of memory.
var ErrExhausted = errors.New("the broker's memory limit for this client is reached")

// Pool is the memory that all connections of a node share. It is safe for concurrent use.
type Pool struct {
	maxCapacity int64
	lender      *lender // nil if the pool shares no memory with its Counters
	log         *slog.Logger
	wake        chan struct{} // wakes Run to evict connections
	// line is used as a lock. Large allocations that must wait for memory queue for it, so the allocation that has
	// waited longest is served first.
	line chan struct{}
	work Turns // see TakeTurn

	used             atomic.Int64
	recovered        atomic.Bool // a shortage has ended since Run last checked
	overdrawn        atomic.Bool // see Account.TryOverdraw
	refused, evicted atomic.Int64
	shared           sharedBuffers
	deliveries       deliveries     // counts at most one of the deliveryParts for each user
	waits            waitTracker    // of all users' deliveries
	overdueReplays   rate.Sometimes // see Account.ReplayOverdue

	queued       atomic.Int64                     // the part of used that only backlogs hold
	backlogs     atomic.Pointer[func() []Backlog] // see SetBacklogs
	backlogLimit atomic.Pointer[backlogLimit]     // nil unless backlogs are giving way

	connections Counter      // the fixed costs of connections; see Account.LogIn
	fixed       atomic.Int64 // their total, which the used field excludes

	pending   user            // accounts whose client has not logged in; the used field above excludes them
	addresses connlimit.Table // the same accounts by client address, weighted by their memory

	files, maxFiles atomic.Int64 // see LimitFiles
	closingFiles    atomic.Int64 // of evicted accounts that are still open; files excludes them
	filesWarning    loglimit.Limiter

	mu           sync.Mutex // taken before Account.mu
	users        map[string]*user
	opened       uint64     // number of accounts opened so far
	toDisconnect []*Account // evicted accounts whose connections Run has yet to close
}

// user groups the accounts of one user.
type user struct {
	name       string
	used       atomic.Int64
	shared     atomic.Int64 // the part of used that is in shared buffers
	deliveries deliveries
	accounts   map[*Account]struct{} // guarded by Pool.mu
}

// NewPool returns a pool with the given capacity in bytes. The caller must start [Pool.Run], or the pool cannot close
// connections to free memory.
func NewPool(capacity int64, log *slog.Logger) *Pool {
	return &Pool{
		shared:         sharedBuffers{refs: make(map[sharedKey]references)},
		overdueReplays: rate.Sometimes{Interval: overdueReplayInterval},
		maxCapacity:    capacity, log: log,
		wake: make(chan struct{}, 1), line: make(chan struct{}, 1), users: make(map[string]*user),
		pending: user{name: "(not logged in)"}, filesWarning: loglimit.Limiter{Interval: warnInterval},
	}
}

// NewSharedPool is like NewPool, but the pool's accounts and the Counters that refer to the pool together use at most
// total bytes. Each of these uses has a guaranteed minimum, and borrows what the others leave free, up to its capacity.
func NewSharedPool(total, capacity int64, log *slog.Logger) *Pool {
	p := NewPool(capacity, log)
	p.lender = newLender(total, &p.used)
	p.connections = Counter{Capacity: int(min(total, math.MaxInt/4)), Purpose: "connections", Pool: p}
	return p
}

// capacity returns how much the accounts may hold now.
func (p *Pool) capacity() int64 {
	if p.lender == nil {
		return p.maxCapacity
	}
	return min(p.maxCapacity, p.lender.forAccounts())
}

func (p *Pool) ceiling() int64 { return p.capacity() * 5 / 4 }

// MaxBytes returns the most that the account could hold without being evicted, if no other used any memory.
func (a *Account) MaxBytes() int64 {
	if a == nil {
		return math.MaxInt64
	}
	return a.pool.maxCapacity
}

// Capacity returns how much all accounts may hold now. It is less than MaxBytes while other uses have borrowed memory.
func (a *Account) Capacity() int64 {
	if a == nil {
		return math.MaxInt64
	}
	return a.pool.capacity()
}

// heavyBytes returns the usage above which a user is heavy, and so is the first to wait during a shortage.
func (p *Pool) heavyBytes() int64 { return p.maxCapacity / 8 }

// lentTo returns how much of the accounts' maximum capacity is missing because of u's loans. Loans from the rest of the
// shared memory do not count, because they do not contribute to a shortage.
func (p *Pool) lentTo(u *user) int64 {
	missing := p.maxCapacity - p.capacity()
	if missing == 0 {
		return 0
	}
	return min(missing, int64(p.lender.borrowedBy(Payer{User: u.name})))
}

// weight returns a user's contribution to a shortage, given the usage of its accounts and the result of lentTo. Loans
// at most double it, because evicting or delaying nearly empty accounts would not end the shortage.
func weight(used, lent int64) int64 { return used + min(used, lent) }

// Stats describes the state of a [Pool].
type Stats struct {
	Capacity int64 // the most that accounts may hold if other uses leave enough, in bytes
	Used     int64 // in bytes, including the fixed costs of connections
	Limit    int64 // the value of Used at which a shortage would begin now
	Refused  int64 // requests refused and messages dropped
	Evicted  int64 // connections closed
	// DeliveriesWait is true while messages wait for the memory that earlier deliveries hold.
	DeliveriesWait bool
}

// Stats returns the pool's current state.
func (p *Pool) Stats() Stats {
	fixed := p.fixed.Load()
	return Stats{
		Capacity: p.maxCapacity, Used: fixed + p.used.Load() + p.pending.used.Load(), Limit: fixed + p.capacity(),
		Refused: p.refused.Load(), Evicted: p.evicted.Load(), DeliveriesWait: p.waits.waiting(),
	}
}

// Refuse increments the pool's counter of requests refused for lack of memory, and returns ErrExhausted. The pool may
// be nil.
func (p *Pool) Refuse() error {
	if p != nil {
		p.refused.Add(1)
	}
	return ErrExhausted
}

// add changes the pool's usage, and wakes Run if that gives it work: a new shortage, pending accounts to evict, or
// backlogs that have no limit yet.
func (p *Pool) add(n int64) {
	used := p.used.Add(n)
	capacity := p.capacity()
	short := used > capacity
	wasShort := used-n > capacity
	switch {
	case short && !wasShort, n > 0 && p.tooManyPending(), n > 0 && p.backlogsFill() && p.backlogLimit.Load() == nil:
		p.signal()
	case wasShort && !short:
		p.recovered.Store(true) // the next shortage gets its own evictAfter
	}
}

func (p *Pool) signal() { wait.Signal(p.wake) }

// Run shrinks backlogs and evicts connections as needed until ctx is canceled. It does no work while there is enough
// memory.
func (p *Pool) Run(ctx context.Context) {
	var poll <-chan time.Time // nil unless the last pass found a shortage
	var shortSince, warnedAt, nextShrink time.Time
	short := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-poll:
		}

		recovered := p.recovered.Swap(false)
		if recovered || !short { // any shortage is a new one
			shortSince = time.Now()
		}
		p.trimPending()
		used := p.used.Load()
		short = used > p.capacity()

		// Tolerate a brief shortage, as long as usage stays within the ceiling.
		shortTooLong := short && time.Since(shortSince) >= evictAfter
		reclaim := used > p.ceiling() || shortTooLong
		if began := time.Now(); reclaim || !began.Before(nextShrink) {
			p.shrinkBacklogs(reclaim)
			nextShrink = began.Add(4 * time.Since(began)) // listing all queues may take a quarter of a processor
		}
		poll = nil
		if short {
			poll = time.After(pollInterval)
		} else if p.backlogLimit.Load() != nil || p.backlogsFill() {
			poll = time.After(backlogPollInterval)
		}

		p.mu.Lock()
		if reclaim {
			p.reclaimLocked()
		}
		toDisconnect := p.toDisconnect
		p.toDisconnect = nil
		p.mu.Unlock()
		for _, a := range toDisconnect {
			a.disconnect()
		}

		if time.Since(warnedAt) >= warnInterval {
			warnedAt = time.Now()
			p.log.Warn("clients have reached the memory limit", "largest_user", p.largestUser(),
				"used_bytes", used, "capacity_bytes", p.capacity(),
				"evictions", p.evicted.Load(), "refusals", p.refused.Load())
		}
	}
}

// largestUser returns the user who holds the most memory. All pending accounts count as one user.
func (p *Pool) largestUser() (name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	most := p.pending.used.Load()
	if most > 0 {
		name = p.pending.name
	}
	for _, u := range p.users {
		if used := u.used.Load(); used > most {
			name = u.name
			most = used
		}
	}
	return name
}

// reclaimLocked evicts enough accounts to free an eighth of the capacity. It repeatedly finds the user with the
// highest weight and evicts that user's largest account.
func (p *Pool) reclaimLocked() {
	type candidate struct {
		account *Account
		size    int64
		// rank orders the candidates for eviction, highest first. It is the weight that the account's user would still
		// have after losing all accounts that come before this one.
		rank int64
	}
	var all []candidate
	before := p.used.Load()
	leaving := int64(0)
	for _, u := range p.users {
		from := len(all)
		total := int64(0)
		sharing := u.sharingFactorLocked()
		for a := range u.accounts {
			size := a.counted() + int64(float64(a.sharedBytes())/sharing)
			if a.evicted.Load() {
				leaving += size // already evicted, so its memory will soon be freed
			} else {
				all = append(all, candidate{account: a, size: size})
				total += size
			}
		}
		own := all[from:]
		lent := p.lentTo(u)
		slices.SortFunc(own, func(a, b candidate) int {
			return cmp.Or(
				cmp.Compare(sizeClass(b.size), sizeClass(a.size)),
				cmp.Compare(b.account.number, a.account.number),
			)
		})
		for i := range own {
			own[i].rank = weight(total, lent)
			total -= own[i].size
		}
	}
	// Estimate the usage that will remain once the already evicted accounts are closed. The pool's usage may have
	// changed during the loop above. Start from the lower of its values before and after the loop, so that no
	// connection is evicted needlessly.
	remaining := min(before, p.used.Load()) - leaving
	if remaining <= p.capacity() {
		return
	}
	slices.SortFunc(all, func(a, b candidate) int { return cmp.Compare(b.rank, a.rank) })
	for ; len(all) > 0 && remaining > p.capacity()-p.capacity()/8; all = all[1:] {
		if all[0].size < sizeClassStep && remaining <= p.capacity()-p.capacity()/64 {
			break // the next account is small, and usage is already safely below the capacity
		}
		p.evictLocked(all[0].account)
		remaining -= all[0].size
	}
}

// sizeClass orders a user's accounts for eviction, highest first. Nearly empty accounts come last, because thousands of
// them could be closed without ending the shortage.
func sizeClass(size int64) int64 {
	if size < reportBytes {
		return -1
	}
	return size / sizeClassStep
}

func (p *Pool) evictLocked(a *Account) {
	if !a.evicted.Swap(true) {
		p.evicted.Add(1)
		close(a.eviction())
		p.toDisconnect = append(p.toDisconnect, a)
	}
}
