package budget

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/connlimit"
)

// SmallBytes is the size of the largest allocation that counts as small. When the pool's usage exceeds its capacity,
// larger allocations may have to wait for memory, while small ones go ahead.
const SmallBytes = 64 << 10

const (
	maxWait = 10 * time.Second // after this wait for memory, a request is refused
	// reportBytes is how much an account's usage must change before the account updates the pool's total. All
	// connections share that total, so updating it for every small message would cause contention.
	reportBytes = 4 << 10
)

// Account records the memory that one connection holds. It is safe for concurrent use. A nil Account has no limit.
type Account struct {
	pool                *Pool
	number              uint64 // higher for newer accounts
	disconnect          func()
	used                atomic.Int64
	overdraft           atomic.Int64 // see TryOverdraw; written under mu
	evicted             atomic.Bool
	files, closingFiles int16          // see AddFile and Pool.closingFiles; guarded by mu
	slot                connlimit.Slot // entry in Pool.addresses until the client logs in

	byKind     [kinds]atomic.Int64 // parts of used
	shared     [kinds]atomic.Int64 // the size of the shared buffers that the account holds, which used excludes
	sharedUser *user               // for whom those count, even after SetUser or Close; guarded by sharedBuffers.mu

	mu       sync.Mutex           // held while writing the fields below
	reported atomic.Int64         // the part of used that the pool's and the user's totals include
	user     atomic.Pointer[user] // nil after Close
	fixed    int                  // usage that Pool.connections counts instead of used; see LogIn
	// gone is closed when the account is evicted. It is nil until a goroutine first needs to wait on it.
	gone chan struct{}
	// reportedByKind is the part of byKind that the user's totals include.
	reportedByKind [kinds]int64
}

// Open returns a new account whose usage starts at the given number of bytes. It belongs to the anonymous user until
// SetUser is called. A nil pool returns a nil account.
//
// If the account is evicted, the pool calls disconnect once. The disconnect function must end the client's connection
// and must not block. The call may come after the account has been closed.
func (p *Pool) Open(bytes int, disconnect func()) *Account {
	if p == nil {
		return nil
	}
	a := &Account{pool: p, disconnect: disconnect}
	a.used.Store(int64(bytes))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.opened++
	a.number = p.opened
	a.joinLocked("")
	a.report()
	return a
}

// SetUser assigns the account to an authenticated user. The empty name is the anonymous user.
func (a *Account) SetUser(name string) {
	if a == nil {
		return
	}
	current := a.user.Load()
	if closed := current == nil; closed {
		return
	}
	if current.name == name && !a.Pending() {
		return
	}
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	if stillOpen := a.leaveLocked(); stillOpen {
		a.joinLocked(name)
	}
}

// Close returns the account's memory to the pool, except for that of Hold. Memory added afterward is not counted.
func (a *Account) Close() {
	if a == nil {
		return
	}
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.leaveLocked()
	a.endUnneededOverdraftLocked()
	a.releaseFilesLocked()
}

// joinLocked adds the account and its usage to the named user and to the pool. The caller holds Pool.mu.
func (a *Account) joinLocked(name string) {
	u := a.pool.users[name]
	if u == nil {
		u = &user{name: name, accounts: make(map[*Account]struct{})}
		a.pool.users[name] = u
		a.pool.lender.setUser(name, u)
	}
	u.accounts[a] = struct{}{}
	u.used.Add(a.reported.Load())
	a.pool.add(a.reported.Load())
	for kind := range kinds {
		a.reportKindLocked(u, kind, a.byKind[kind].Load())
	}
	a.user.Store(u)
}

// leaveLocked removes the account and its usage from the records of the user that it belongs to. It returns false if
// the account is already closed.
func (a *Account) leaveLocked() bool {
	u := a.user.Swap(nil)
	if u == nil {
		return false
	}
	u.used.Add(-a.reported.Load())
	for kind := range kinds {
		a.reportKindLocked(u, kind, 0)
	}
	if u == &a.pool.pending { // not part of the pool's usage; see Pool.Admit
		a.pool.addresses.Release(&a.slot)
		return true
	}
	a.pool.add(-a.reported.Load())
	a.setFixedLocked(u.name, 0)
	delete(u.accounts, a)
	if len(u.accounts) == 0 {
		delete(a.pool.users, u.name)
		a.pool.lender.setUser(u.name, nil)
	}
	return true
}

// Add adds n bytes to the account's usage, even if memory is short. A negative n releases memory. It is safe to call
// Add while holding any lock.
func (a *Account) Add(n int) {
	if a == nil || n == 0 {
		return
	}
	if change := a.used.Add(int64(n)) - a.reported.Load(); max(change, -change) >= reportBytes {
		a.report()
		if n > 0 && a.Pending() {
			a.pool.trimPending()
		}
	}
}

// report brings the totals of the user and the pool to within reportBytes of the account's usage.
func (a *Account) report() {
	a.mu.Lock()
	defer a.mu.Unlock()
	u := a.user.Load()
	// Loop until the unreported change is smaller than reportBytes. One pass is not enough, because of a race with Add.
	// A concurrent Add may read a.reported just before this loop updates it, and wrongly conclude that there is nothing
	// to report. The next pass picks up the change that this Add made.
	for u != nil {
		a.endUnneededOverdraftLocked()
		change := a.counted() - a.reported.Load()
		if max(change, -change) < reportBytes {
			return
		}
		a.reported.Add(change)
		u.used.Add(change)
		if u == &a.pool.pending {
			a.pool.addresses.SetWeight(&a.slot, a.reported.Load())
		} else {
			a.pool.add(change)
		}
	}
}

// unreported returns the bytes that Add has charged to the account, but not yet to the totals of its user and the pool.
// That update can wait for a.mu. Checks for free memory include these bytes, so that the consumers of a connection do
// not all take the same free memory meanwhile.
func (a *Account) unreported() int64 {
	if change := a.counted() - a.reported.Load(); change >= reportBytes {
		return change
	}
	return 0
}

// fits is like Pool.fits, but includes the account's unreported usage.
func (a *Account) fits(n int, level int64) bool { return a.pool.fits(n+int(a.unreported()), level) }

// OverShare reports whether the account's user holds too much memory during a shortage. That is the case if the pool is
// above its capacity and the user holds more than an eighth of the maximum capacity, including what it has borrowed of it.
func (a *Account) OverShare() bool {
	return a != nil && a.pool.used.Load() > a.pool.capacity() && a.heavyUser()
}

// NearShare is like OverShare, but is already true when less than an eighth of the pool would be free without backlogs.
// The account should then give up memory that it can do without.
func (a *Account) NearShare() bool {
	return a != nil && !a.fits(0, nearLevel) && a.heavyUser()
}

func (a *Account) heavyUser() bool {
	u := a.user.Load()
	if u == nil || u == &a.pool.pending {
		return false
	}
	return weight(a.unreported()+u.used.Load(), a.pool.lentTo(u)) > a.pool.heavyBytes()
}

func (a *Account) aboveCeiling() bool { return a.pool.used.Load() > a.pool.ceiling() }

// Throttle slows down heavy users when memory is very short. If the pool is above its hard limit (the ceiling) and
// OverShare is true, Throttle waits for free memory, as Reserve does.
//
// Call Throttle before an operation that may allocate a lot of unreserved memory.
func (a *Account) Throttle(ctx context.Context) error {
	if !a.OverShare() || !a.aboveCeiling() {
		return nil
	}
	err := a.wait(ctx, SmallBytes)
	if err == nil {
		a.Add(-SmallBytes) // only the wait was wanted, not the memory
	}
	return err
}

// TakeTurn calls [Pool.TakeTurn] for the account's user.
func (a *Account) TakeTurn(ctx context.Context) (end func()) {
	if a != nil {
		if u := a.user.Load(); u != nil {
			return a.pool.TakeTurn(u.name, ctx.Done())
		}
	}
	return func() {}
}

// TryReserve adds n bytes to the account's usage if that much memory is available now, and reports whether it did. Even
// when memory is short, it succeeds if the account's total usage stays within SmallBytes. It always fails if the
// account has been evicted.
func (a *Account) TryReserve(n int) bool {
	switch {
	case a == nil: // has no limit
	case a.evicted.Load(),
		a.aboveCeiling() && a.used.Load()+int64(n) > SmallBytes,
		n > SmallBytes && a.OverShare():
		return false
	}
	a.Add(n)
	return true
}

// Reserve adds n bytes to the account's usage, first waiting for free memory if necessary. It returns ErrExhausted
// after 10 seconds or if the account is evicted.
//
// With n = 0, Reserve adds nothing, but it can still wait while the pool is above its hard limit (the ceiling). Call
// Reserve with 0 before reading more requests from a client.
func (a *Account) Reserve(ctx context.Context, n int) error {
	if a.TryReserve(n) {
		return nil
	}
	return a.wait(ctx, n)
}

// wait polls TryReserve for up to maxWait. Large allocations of heavy users first line up, so that the oldest is served
// first. If waiting in line ends early, the loop reports why.
func (a *Account) wait(ctx context.Context, n int) error {
	waiting, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if n > SmallBytes && a.OverShare() {
		select {
		case <-a.eviction():
		case a.pool.line <- struct{}{}:
			defer func() { <-a.pool.line }()
		case <-waiting.Done():
		}
	}
	for pause := pollInterval; !a.TryReserve(n); pause = min(2*pause, 8*pollInterval) {
		switch {
		case ctx.Err() != nil, a.evicted.Load():
			return cmp.Or(ctx.Err(), ErrExhausted)
		case waiting.Err() != nil:
			return a.pool.Refuse()
		}
		time.Sleep(pause)
	}
	return nil
}

// eviction returns a channel that is closed when the account is evicted.
func (a *Account) eviction() chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.gone == nil {
		a.gone = make(chan struct{})
	}
	return a.gone
}

// Evict asks the pool to end the account's connection. The caller may hold any lock.
func (a *Account) Evict() {
	if a == nil || a.evicted.Load() {
		return
	}
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	a.pool.evictLocked(a)
	a.pool.signal()
}

// Evicted reports whether the account's connection is being closed to free memory.
func (a *Account) Evicted() bool { return a != nil && a.evicted.Load() }

// CountRefusal increments the pool's counter of refused requests. Call it when a [Limit] makes a request fail.
func (a *Account) CountRefusal() {
	if a != nil {
		a.pool.refused.Add(1)
	}
}
