package budget

// LogIn is like SetUser, but also decides whether the connection fits. The fixed argument is the part of the account's
// usage that lasts as long as the connection. In a pool from [NewSharedPool], that part moves to a [Counter], where it can
// borrow memory and never causes an eviction.
//
// If the user has no room for another connection, the error wraps quota.ErrQuota, and the caller should refuse the login.
// The account then belongs to the user all the same, with its whole usage.
func (a *Account) LogIn(name string, fixed int) error {
	if a == nil || a.pool.lender == nil {
		a.SetUser(name)
		return nil
	}
	p := a.pool
	payer := Payer{User: name}
	p.mu.Lock()
	defer p.mu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	current := a.user.Load()
	if closed := current == nil; closed {
		return nil
	}
	if alreadyLoggedIn := current.name == name && a.fixed > 0; alreadyLoggedIn {
		return nil
	}
	a.leaveLocked()
	defer a.joinLocked(name)
	if p.crowdedByLocked(name) || p.connections.Room(payer) < fixed {
		return p.connections.Refuse(payer)
	}
	a.setFixedLocked(name, fixed)
	return nil
}

// Keep is like Add for memory that the connection holds until it closes, such as a buffer that never shrinks. Once the
// accounts have used half of their capacity, it joins the fixed usage (see LogIn) if the user has room there. Doing so
// earlier would take the room for logins while the accounts' memory is unused.
func (a *Account) Keep(n int) {
	if a != nil && (a.pool.used.Load() < a.pool.capacity()/2 || !a.growFixed(n)) {
		a.Add(n)
	}
}

// growFixed adds n bytes to the fixed usage. It returns false if LogIn has set none, or the user has no room.
func (a *Account) growFixed(n int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.fixed == 0 {
		return false
	}
	p := a.pool
	payer := Payer{User: a.user.Load().name}
	if p.connections.Room(payer) < n {
		return false
	}
	a.fixed += n
	p.connections.Add(payer, n)
	p.fixed.Add(int64(n))
	return true
}

// setFixedLocked moves usage between the account and Pool.connections. The account must belong to no user's total.
func (a *Account) setFixedLocked(name string, bytes int) {
	more := bytes - a.fixed
	a.fixed = bytes
	a.pool.connections.Add(Payer{User: name}, more)
	a.pool.fixed.Add(int64(more))
	a.used.Add(-int64(more))
	a.reported.Add(-int64(more))
}

// crowdedByLocked reports whether the pool is nearly full, and the user holds much of it in many small accounts. Unlike
// a shortage that large messages cause, this one will not pass, so a further connection would only be evicted.
func (p *Pool) crowdedByLocked(name string) bool {
	u := p.users[name]
	if u == nil || p.fits(0, nearLevel) {
		return false
	}
	used := u.used.Load()
	return used > p.heavyBytes() && used < int64(len(u.accounts))*SmallBytes
}
