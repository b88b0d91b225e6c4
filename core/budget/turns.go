package budget

import "sync"

// Turns lets each user run one costly operation at a time. However many connections a user has, those operations then
// occupy one processor, and hold the memory of one operation. The zero value is ready to use.
type Turns struct {
	mu    sync.Mutex
	users map[string]*turn // users with a running or waiting operation
}

type turn struct {
	taken   chan struct{} // holds a value during a turn
	callers int           // guarded by Turns.mu
}

// Take waits for the user's turn, and returns the function that ends it. If Take has to wait, and cancel is closed
// first, the result is nil.
func (t *Turns) Take(user string, cancel <-chan struct{}) (end func()) {
	t.mu.Lock()
	u := t.users[user]
	if u == nil {
		if t.users == nil {
			t.users = make(map[string]*turn)
		}
		u = &turn{taken: make(chan struct{}, 1)}
		t.users[user] = u
		cancel = nil // the turn is free, so take it even if cancel is closed
	}
	u.callers++
	t.mu.Unlock()
	leave := func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		u.callers--
		if u.callers == 0 {
			delete(t.users, user)
		}
	}
	select {
	case u.taken <- struct{}{}:
		return func() { <-u.taken; leave() }
	case <-cancel:
		leave()
		return nil
	}
}

// TakeTurn waits until no other connection of the user does work that takes much processor time, such as decompression.
// It returns the function that ends the turn. If cancel is closed first, or p is nil, it returns without the turn.
func (p *Pool) TakeTurn(user string, cancel <-chan struct{}) (end func()) {
	if p != nil {
		if end := p.work.Take(user, cancel); end != nil {
			return end
		}
	}
	return func() {}
}
