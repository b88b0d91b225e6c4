package budget

import "net"

// Admit returns an account for a connection whose client has not logged in. The account is pending until SetUser is
// called, and counts as one file descriptor; see [Pool.LimitFiles]. A nil pool returns a nil account.
//
// Pending accounts share the capacity that the other accounts leave free, but at least an eighth of it, so that logins
// work during a shortage. They never make another account wait or get evicted. If they need more, the pool at once evicts
// old pending accounts of the client address that holds the most.
//
// The disconnect function is as for [Pool.Open]. While the account is pending, it can be called by any goroutine that
// adds to a pending account, so it must take none of the caller's locks.
func (p *Pool) Admit(bytes int, remote net.Addr, disconnect func()) *Account {
	if p == nil {
		return nil
	}
	a := &Account{pool: p, disconnect: disconnect}
	a.user.Store(&p.pending)
	p.mu.Lock()
	p.opened++
	a.number = p.opened
	p.mu.Unlock()
	_ = p.addresses.Admit(&a.slot, remote, pendingEvicter{a}) // cannot fail, because the table has no limits
	a.Add(bytes)
	a.AddFile()
	return a
}

// Pending reports whether the account is open and its client has not logged in; see [Pool.Admit].
func (a *Account) Pending() bool { return a != nil && a.user.Load() == &a.pool.pending }

// tooManyPending reports whether the pending accounts exceed both their guaranteed eighth and the free capacity.
func (p *Pool) tooManyPending() bool {
	return p.pending.used.Load() > max(p.capacity()/8, p.capacity()-p.used.Load())
}

// trimPending evicts pending accounts until the rest fit. It does not leave that to Run, because new connections could
// arrive faster than Run closes old ones.
func (p *Pool) trimPending() {
	for p.tooManyPending() && p.addresses.EvictOne() {
		p.signal() // Run logs the warning
	}
}

type pendingEvicter struct{ *Account }

// Evict implements connlimit.Evicter. It spares a client that has just logged in.
func (e pendingEvicter) Evict() {
	e.mu.Lock()
	evict := e.Pending() && !e.evicted.Swap(true)
	if e.Pending() {
		e.leaveLocked()
		e.evictFilesLocked()
	}
	e.mu.Unlock()
	if evict {
		e.pool.evicted.Add(1)
		e.disconnect()
	}
}
