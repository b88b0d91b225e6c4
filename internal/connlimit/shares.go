package connlimit

import (
	"sync"

	"github.com/leasemq/broker/internal/fairshare"
)

// Shares keeps one user from taking all connections. A user may have three quarters of the connections that the other
// users leave free. The zero value has no limit. It is safe for concurrent use.
type Shares struct {
	Max int // connections of all users together; 0 means no limit

	mu    sync.Mutex
	total int
	users map[string]int
}

// Take counts a connection of the user, and reports whether it is within the user's share. If not, it counts nothing.
// Anonymous clients, whose user is empty, are not counted.
func (s *Shares) Take(user string) bool {
	if s.Max == 0 || user == "" {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if own := s.users[user]; own > 0 && int64(own) >= fairshare.OfRemainder(s.Max-s.total) {
		return false
	}
	if s.users == nil {
		s.users = make(map[string]int)
	}
	s.users[user]++
	s.total++
	return true
}

// Release undoes a successful Take.
func (s *Shares) Release(user string) {
	if s.Max == 0 || user == "" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.total--
	s.users[user]--
	if s.users[user] == 0 {
		delete(s.users, user)
	}
}
