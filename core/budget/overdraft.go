package budget

const (
	// deliveryCopies is the most copies of a message that a connection is charged for while it is being delivered.
	deliveryCopies = 4
	// minOversizedBytes exceeds every message of a node with the default size limit.
	minOversizedBytes = 32 << 20
)

// Oversized reports whether delivering a message of n bytes could exhaust the whole pool. Such a message was stored by
// a node with more memory, and needs [Account.TryOverdraw].
func (a *Account) Oversized(n int) bool {
	return a != nil && n > minOversizedBytes && int64(n) > a.pool.maxCapacity/(deliveryCopies+1)
}

// TryOverdraw is like TryReserve for an oversized message, whose every consumer would otherwise be evicted. The pool
// ignores most of the memory of the delivery, until the account's usage has fallen again. Only one account at a time
// can have this overdraft.
func (a *Account) TryOverdraw(n int) bool {
	a.mu.Lock()
	active := a.user.Load() != nil && !a.evicted.Load()
	allowed := active && (a.overdraft.Load() > 0 || a.pool.overdrawn.CompareAndSwap(false, true))
	if allowed {
		a.overdraft.Store(max(a.overdraft.Load(), deliveryCopies*int64(n)))
		a.used.Add(int64(n))
	}
	a.mu.Unlock()
	a.report()
	return allowed
}

// overdraftFloor returns the usage above which an overdraft applies.
func (p *Pool) overdraftFloor() int64 { return p.maxCapacity / 8 }

// counted returns the account's usage without the part that its overdraft covers.
func (a *Account) counted() int64 {
	used := a.used.Load()
	return max(used-a.overdraft.Load(), min(used, a.pool.overdraftFloor()))
}

// endUnneededOverdraftLocked ends the account's overdraft if it is closed or no longer needs it.
func (a *Account) endUnneededOverdraftLocked() {
	if a.overdraft.Load() > 0 && (a.user.Load() == nil || a.used.Load() <= a.pool.overdraftFloor()) {
		a.overdraft.Store(0)
		a.pool.overdrawn.Store(false)
	}
}
