package budget

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// Limit bounds the memory for one purpose, such as uploads. To leave room for other users, each user may claim at most
// three quarters of that memory. A Limit is safe for concurrent use.
type Limit struct {
	all       *semaphore.Weighted
	userBytes int64

	mu    sync.Mutex
	users map[string]*userLimit // users with held or pending allocations
}

type userLimit struct {
	*semaphore.Weighted
	name   string
	claims int // guarded by Limit.mu
}

// NewLimit returns a limit of the given size.
func NewLimit(bytes int64) *Limit {
	return &Limit{all: semaphore.NewWeighted(bytes), userBytes: bytes - bytes/4, users: make(map[string]*userLimit)}
}

// Share is memory taken from one [Limit]. The zero value holds none. It is not safe for concurrent use.
type Share struct {
	bytes int64
	user  *userLimit // nil if the claim is empty or has no account
}

// TryResize grows or shrinks claim c to the given size, and reports whether there was enough memory. Shrinking always
// succeeds. The claim counts toward the share of the account's user. If the account is nil, only the overall limit
// applies.
func (l *Limit) TryResize(c *Share, a *Account, size int64) bool {
	return l.resize(c, a, size, (*semaphore.Weighted).TryAcquire)
}

// Resize grows or shrinks claim c to the given size, and reports whether it succeeded. Unlike TryResize, it waits for
// memory to become free. It gives up when ctx ends or after 10 seconds.
func (l *Limit) Resize(ctx context.Context, c *Share, a *Account, size int64) bool {
	if l.TryResize(c, a, size) {
		return true
	}
	waiting, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	return l.resize(c, a, size, func(s *semaphore.Weighted, n int64) bool { return s.Acquire(waiting, n) == nil })
}

func (l *Limit) resize(c *Share, a *Account, size int64, acquire func(*semaphore.Weighted, int64) bool) bool {
	more := size - c.bytes
	if more == 0 {
		return true
	}
	if c.bytes == 0 && a != nil {
		c.user = l.join(a)
	}
	defer l.leaveIfEmpty(c)
	switch {
	case more < 0:
		l.all.Release(-more)
		c.user.release(-more)
	// Acquire from the user's own limit before the overall limit. A user who is waiting at their own limit then holds
	// up no other user.
	case c.user != nil && !acquire(c.user.Weighted, more):
		return false
	case !acquire(l.all, more):
		c.user.release(more)
		return false
	}
	c.bytes = size
	return true
}

func (u *userLimit) release(n int64) {
	if u != nil {
		u.Release(n)
	}
}

func (l *Limit) join(a *Account) *userLimit {
	var name string
	if u := a.user.Load(); u != nil {
		name = u.name
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.users[name]
	if u == nil {
		u = &userLimit{Weighted: semaphore.NewWeighted(l.userBytes), name: name}
		l.users[name] = u
	}
	u.claims++
	return u
}

func (l *Limit) leaveIfEmpty(c *Share) {
	if c.bytes > 0 || c.user == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.user.claims--; c.user.claims == 0 {
		delete(l.users, c.user.name)
	}
	c.user = nil
}
