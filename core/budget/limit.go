package budget

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/internal/fairshare"
)

// Limit bounds the memory for one purpose, such as uploads. To leave room for other users, each user may take at most
// three quarters of that memory. A Limit is safe for concurrent use.
type Limit struct {
	all       *semaphore.Weighted
	userBytes int64

	mu    sync.Mutex
	users map[string]*userLimit // users with held or pending allocations
}

type userLimit struct {
	*semaphore.Weighted
	name string
	refs int // guarded by Limit.mu
}

// NewLimit returns a limit of the given size.
func NewLimit(bytes int64) *Limit {
	return &Limit{
		all:       semaphore.NewWeighted(bytes),
		userBytes: fairshare.OfTotal(bytes),
		users:     make(map[string]*userLimit),
	}
}

// Reservation is memory taken from one [Limit]. The zero value holds none. It is not safe for concurrent use.
type Reservation struct {
	bytes int64
	user  *userLimit // nil if the reservation is empty or has no account
}

// TryResize grows or shrinks s to the given size, and reports whether there was enough memory. Shrinking always
// succeeds. The memory counts toward the limit of the account's user. If the account is nil, only the overall limit
// applies. A pending account takes nothing from the limit, because its pool bounds it; see [Pool.Admit].
func (l *Limit) TryResize(s *Reservation, a *Account, size int64) bool {
	return l.resize(s, a, size, (*semaphore.Weighted).TryAcquire)
}

// Resize grows or shrinks s to the given size, and reports whether it succeeded. Unlike TryResize, it waits for
// memory to become free. It gives up when ctx ends or after 10 seconds.
func (l *Limit) Resize(ctx context.Context, s *Reservation, a *Account, size int64) bool {
	if l.TryResize(s, a, size) {
		return true
	}
	waiting, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	return l.resize(s, a, size, func(s *semaphore.Weighted, n int64) bool { return s.Acquire(waiting, n) == nil })
}

// resize implements TryResize and Resize, which differ in whether acquire waits.
func (l *Limit) resize(s *Reservation, a *Account, size int64, acquire func(*semaphore.Weighted, int64) bool) bool {
	more := size - s.bytes
	if more == 0 {
		return true
	}
	if s.bytes == 0 && a.Pending() { // the pool bounds it instead; see TryResize
		return true
	}
	if s.bytes == 0 && a != nil {
		s.user = l.join(a)
	}
	defer l.leaveIfEmpty(s)
	switch {
	case more < 0:
		l.all.Release(-more)
		s.user.release(-more)
	// Acquire from the user's own limit before the overall limit. A user who is waiting at their own limit then holds
	// up no other user.
	case s.user != nil && !acquire(s.user.Weighted, more):
		return false
	case !acquire(l.all, more):
		s.user.release(more)
		return false
	}
	s.bytes = size
	return true
}

func (u *userLimit) release(n int64) {
	if u != nil {
		u.Release(n)
	}
}

// join returns a reference to the limit of the account's user. Each Reservation that is not empty holds one.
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
	u.refs++
	return u
}

// leaveIfEmpty undoes join once s holds no memory.
func (l *Limit) leaveIfEmpty(s *Reservation) {
	if s.bytes > 0 || s.user == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	s.user.refs--
	if s.user.refs == 0 {
		delete(l.users, s.user.name)
	}
	s.user = nil
}
