package budget

import "sync"

// ledgerStep is the granularity of the counts in a [Ledger]. The Ledger rounds each Entry's count down to a multiple of
// ledgerStep, so it needs its lock only when the rounded count changes. As a result, an Entry may always hold fewer
// than ledgerStep objects, because such a count rounds to zero.
const ledgerStep = 128

// Ledger limits the number of objects of one kind, such as message groups. It counts objects that belong to queues,
// whereas an Account belongs to a connection. A Ledger is safe for concurrent use.
//
// Each [Owner], usually a user, may use up to three quarters of the capacity that the other owners leave free. For
// example, if the capacity is 10,000 and others use 2,000, the owner may use 6,000.
type Ledger struct {
	// Capacity is the maximum number of objects. Zero means no limit.
	Capacity int

	mu     sync.Mutex
	total  int
	owners map[Owner]int
}

// Owner is the party to which a [Ledger] charges a queue's objects. Normally, User names the queue's creator. If the
// creator is unknown, Queue is set instead, and the queue counts as an owner of its own.
type Owner struct{ User, Queue string }

// Entry holds the number of objects that a [Ledger] counts for one queue. It is not safe for concurrent use.
type Entry struct{ objects int }

// Allows reports whether e may grow to n objects.
func (l *Ledger) Allows(e *Entry, o Owner, n int) bool {
	more := n - n%ledgerStep - e.objects
	if more <= 0 || l.Capacity == 0 {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.owners[o]+more <= 3*(l.Capacity-l.total-more)
}

// Grow records that e holds at least n objects, even if that exceeds the limit.
func (l *Ledger) Grow(e *Entry, o Owner, n int) { l.Set(e, o, max(n, e.objects)) }

// Set records that e holds n objects, even if that exceeds the limit. The owner of an entry must not change.
func (l *Ledger) Set(e *Entry, o Owner, n int) {
	more := n - n%ledgerStep - e.objects
	if more == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.owners == nil {
		l.owners = make(map[Owner]int)
	}
	e.objects += more
	l.total += more
	if l.owners[o] += more; l.owners[o] == 0 {
		delete(l.owners, o)
	}
}
