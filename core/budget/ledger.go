package budget

import "sync"

// ledgerStep is the unit, in objects, in which a [Ledger] counts. An entry may always hold fewer objects than this, and
// takes the ledger's lock only once per step.
const ledgerStep = 128

// Ledger limits a kind of object that belongs to a queue instead of a connection, such as message groups. One owner may
// take three quarters of the capacity that the other owners leave. It is safe for concurrent use.
type Ledger struct {
	Capacity int // in objects; 0 means no limit

	mu     sync.Mutex
	total  int
	owners map[Owner]int
}

// Owner identifies a user or, if the user is unknown, a single queue.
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
