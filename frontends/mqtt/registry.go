package mqtt

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/plugins"
)

// registry locks client IDs, so that only one connection or background task at a time works on a session. Each user
// has separate client IDs, so an ID here is a state.SessionKey. The zero value is ready to use.
type registry struct {
	mu     sync.Mutex
	claims map[string]*claim
	online atomic.Int64 // number of client IDs that are locked by connections
}

// An evictable is a connection that holds a client ID. When a new connection logs in with the same ID, the registry
// calls evict to close the old one. evict must not block.
type evictable interface{ evict() }

// claim is the lock on one client ID.
type claim struct {
	id    string
	token chan struct{} // the lock itself: send to lock the ID, and receive to unlock it
	refs  int           // number of goroutines that hold or wait for this lock
	// tickets counts the login attempts with this client ID, which gives each attempt a number. If several attempts are
	// waiting for the lock, only the one with the highest number succeeds.
	tickets uint64
	holder  evictable // nil unless a connection holds the ID
}

// claim locks a client ID for conn. If another connection holds the ID, claim closes that connection and waits for it
// to unlock the ID.
//
// It fails if a newer login has the ID, or asks for it during the wait.
func (r *registry) claim(id string, conn evictable) (*claim, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.claims[id]; c != nil && superseded(conn, c.holder) {
		return nil, errSuperseded
	}
	c := r.refLocked(id)
	c.tickets++
	holder := c.holder
	ticket := c.tickets
	r.mu.Unlock()
	if holder != nil {
		holder.evict()
	}
	c.token <- struct{}{}
	r.mu.Lock()
	if c.tickets != ticket {
		r.releaseLocked(c)
		return nil, errTakenOver
	}
	c.holder = conn
	r.online.Add(1)
	return c, nil
}

// tryClaim locks a client ID for a background task. It returns nil if the ID is locked or a login is waiting for it.
func (r *registry) tryClaim(id string) *claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.claims[id] != nil {
		return nil
	}
	c := r.refLocked(id)
	c.token <- struct{}{}
	return c
}

// seize locks a client ID on behalf of an operator. It disconnects any client that is using the ID.
func (r *registry) seize(id string) *claim {
	r.mu.Lock()
	c := r.refLocked(id)
	r.mu.Unlock()
	for {
		if holder, ok := r.holder(id).(plugins.Conn); ok {
			holder.Close(plugins.ErrClosedByOperator)
		}
		select {
		case c.token <- struct{}{}:
			return c
		// If the lock is still taken after a short wait, a new connection may have locked the ID first. Loop to
		// disconnect that connection too.
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// holder returns the connection that holds a client ID, or nil.
func (r *registry) holder(id string) evictable {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.claims[id]; c != nil {
		return c.holder
	}
	return nil
}

func (r *registry) refLocked(id string) *claim {
	if r.claims == nil {
		r.claims = make(map[string]*claim)
	}
	if r.claims[id] == nil {
		r.claims[id] = &claim{id: id, token: make(chan struct{}, 1)}
	}
	r.claims[id].refs++
	return r.claims[id]
}

func (r *registry) release(c *claim) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.releaseLocked(c)
}

func (r *registry) releaseLocked(c *claim) {
	if c.holder != nil {
		c.holder = nil
		r.online.Add(-1)
	}
	<-c.token
	c.refs--
	if c.refs == 0 {
		delete(r.claims, c.id)
	}
}
