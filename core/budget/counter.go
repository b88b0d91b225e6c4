package budget

import "sync"

// counterStep is the granularity of the counts in a [Counter]. The Counter rounds each Entry's count down to a multiple of
// counterStep, so it needs its lock only when the rounded count changes. As a result, an Entry may always hold fewer
// than counterStep objects, because such a count rounds to zero.
const counterStep = 128

// Counter limits the number of objects of one kind, such as message groups. It counts objects that belong to queues,
// whereas an Account belongs to a connection. A Counter is safe for concurrent use.
//
// Each [Payer], usually a user, may use up to three quarters of the capacity that the other payers leave free. For
// example, if the capacity is 10,000 and others use 2,000, the payer may use 6,000.
type Counter struct {
	// Capacity is the maximum number of objects. Zero means no limit.
	Capacity int

	mu     sync.Mutex
	total  int
	payers map[Payer]int
}

// Payer is the party to which a [Counter] charges a queue's objects. Normally, User names the queue's creator. If the
// creator is unknown, Queue is set instead, and the queue counts as a payer of its own.
type Payer struct{ User, Queue string }

// Entry holds the number of objects that a [Counter] counts for one queue. It is not safe for concurrent use.
type Entry struct{ objects int }

// Allows reports whether e may grow to n objects.
func (c *Counter) Allows(e *Entry, p Payer, n int) bool {
	more := n - n%counterStep - e.objects
	if more <= 0 || c.Capacity == 0 {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.payers[p]+more <= 3*(c.Capacity-c.total-more)
}

// Grow records that e holds at least n objects, even if that exceeds the limit.
func (c *Counter) Grow(e *Entry, p Payer, n int) { c.Set(e, p, max(n, e.objects)) }

// Set records that e holds n objects, even if that exceeds the limit. The payer of an entry must not change.
func (c *Counter) Set(e *Entry, p Payer, n int) {
	more := n - n%counterStep - e.objects
	if more == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.payers == nil {
		c.payers = make(map[Payer]int)
	}
	e.objects += more
	c.total += more
	if c.payers[p] += more; c.payers[p] == 0 {
		delete(c.payers, p)
	}
}
