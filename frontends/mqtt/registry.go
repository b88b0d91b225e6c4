package mqtt

import (
	"sync"
	"sync/atomic"
)

// registry grants each client ID to one holder at a time. The zero value is ready to use.
type registry struct {
	mu     sync.Mutex
	claims map[string]*claim
	online atomic.Int64 // client IDs held by a connection
}

// An evictable is a connection that can be closed, without blocking, for a session takeover.
type evictable interface{ evict() }

// claim is the lock on one client ID.
type claim struct {
	id      string
	token   chan struct{} // semaphore that contains a value while the ID is held
	refs    int           // reference count: the holder plus all waiters
	tickets uint64        // counts login attempts; only the latest succeeds
	holder  evictable     // nil unless a connection holds the ID
	user    string        // the holder's user name
}

// claim acquires a client ID, evicting the current holder and waiting for it to release the ID. It fails if
// the holder is a different user, or if a newer connection asks for the ID in the meantime.
func (r *registry) claim(id, user string, conn evictable) (*claim, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.claims[id]; c != nil && c.holder != nil && c.user != user {
		return nil, errClientIDOwned
	}
	c := r.refLocked(id)
	c.tickets++
	holder, ticket := c.holder, c.tickets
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
	c.holder, c.user = conn, user
	r.online.Add(1)
	return c, nil
}

// tryClaim acquires a client ID for background work. It returns nil if the ID has a holder or waiters.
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
	if c.refs--; c.refs == 0 {
		delete(r.claims, c.id)
	}
}
