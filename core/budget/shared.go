package budget

import "sync"

// minSharedBytes is the minimum size of a buffer that is tracked as shared. The pool counts a buffer of at least this
// size only once, no matter how many accounts hold it. A smaller buffer is counted once per account, because tracking
// its holders would cost too much CPU time.
const minSharedBytes = 8 << 10

// sharedBuffers counts the holders of large buffers, which it identifies by address.
type sharedBuffers struct {
	mu      sync.Mutex
	holders map[*byte]int
}

// add changes the number of holders of b and returns the new number.
func (s *sharedBuffers) add(b []byte, n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.holders == nil {
		s.holders = make(map[*byte]int)
	}
	n += s.holders[&b[0]]
	s.holders[&b[0]] = n
	if n == 0 {
		delete(s.holders, &b[0])
	}
	return n
}

// Hold adds the size of buffer b, plus overhead bytes, to the account's usage. Other accounts may hold the same buffer,
// as when a message has many subscribers. The pool counts a large shared buffer only once.
//
// Every call to Hold needs a matching call to Release. That is true even if the account has been closed in between,
// because the pool still counts the account as a holder of a shared buffer.
func (a *Account) Hold(b []byte, overhead int) {
	if a != nil && len(b) >= minSharedBytes && a.pool.shared.add(b, 1) > 1 {
		a.pool.add(-int64(len(b)))
	}
	a.Add(len(b) + overhead)
}

// Release undoes Hold.
func (a *Account) Release(b []byte, overhead int) {
	a.Add(-len(b) - overhead)
	if a != nil && len(b) >= minSharedBytes && a.pool.shared.add(b, -1) > 0 {
		a.pool.add(int64(len(b)))
	}
}
