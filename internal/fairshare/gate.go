// Package fairshare keeps one user from taking all of a limited resource.
package fairshare

import (
	"sync"
	"sync/atomic"
)

// Gate decides which items may enter one queue. It need not be told when items leave. The zero value is ready to use,
// and is safe for concurrent use.
type Gate struct {
	crowded atomic.Bool // the queue was at least half full at the last call
	mu      sync.Mutex
	added   map[string]int // items per user since the queue became crowded
}

// Allow reports whether the user may add an item to a queue with the given length and capacity. Until the queue is
// half full, everyone may. From then on, a user may add only as many items as remain free for the others.
func (g *Gate) Allow(user string, length, capacity int) bool {
	if length < capacity/2 {
		if g.crowded.Load() {
			g.crowded.Store(false)
		}
		return true
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.crowded.Swap(true) || g.added == nil || len(g.added) > capacity {
		g.added = map[string]int{}
	}
	if g.added[user] >= capacity-length {
		return false
	}
	g.added[user]++
	return true
}
