package budget

import (
	"cmp"
	"fmt"
	"sync"

	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/internal/fairshare"
)

const (
	// counterStep is the granularity of an [Entry], in bytes. Its size is rounded down to a multiple of counterStep, so
	// that most changes need no lock.
	counterStep = 1 << 10
	// minShare is how much a payer may use even if others have left less, until the Counter is over capacity by a quarter.
	minShare = 64 << 10
	// unlimitedRoom is the room in a Counter without a limit. It fits in a 32-bit int.
	unlimitedRoom = 1 << 30
)

// Counter limits the memory for one purpose, such as message groups. It counts memory that outlasts connections,
// whereas an Account belongs to a connection. A Counter is safe for concurrent use.
//
// Each [Payer], usually a user, may use up to three quarters of the capacity that the other payers leave free. For
// example, if the capacity is 10 MB and others use 2 MB, the payer may use 6 MB. Likewise, one [Entry] may use three
// quarters of what is left of its user's share. Users who can write to one queue of a user thus cannot block the others.
// The same rule limits what a payer borrows through all Counters of a [Pool] together.
type Counter struct {
	Capacity int    // in bytes; 0 means no limit
	Purpose  string // names the memory in errors
	// Pool counts the refusals, and may be nil. If it is from [NewSharedPool], the capacity is also limited to what the
	// Counter can borrow there, and the Counter must be emptied or closed.
	Pool *Pool
	// Private is memory outside the Pool, in bytes. If set, it replaces the minimum that the Pool guarantees.
	Private int

	mu     sync.Mutex
	bytes  int // sum of usage.bytes
	total  int // sum of usage.counted
	payers map[Payer]usage
	loan   int64
	closed bool
}

type usage struct {
	bytes int
	// counted is the part of bytes that was within the largest share. A payer can exceed that by loading stored data,
	// which must not take the shares of others.
	counted int
}

func (c *Counter) borrows() bool { return c.Pool != nil && c.Pool.lender != nil }

// minimum returns the capacity that c has without a loan.
func (c *Counter) minimum() int64 { return cmp.Or(int64(c.Private), c.Pool.lender.counterMinimum) }

// beyondMinimum returns by how much a payer's usage exceeds the largest share of the minimum. It can be negative.
func (c *Counter) beyondMinimum(used int) int { return used - int(fairshare.OfTotal(c.minimum())) }

func (c *Counter) capacityLocked() int {
	if !c.borrows() {
		return c.Capacity
	}
	l := c.Pool.lender
	return int(min(int64(c.Capacity), c.minimum()+c.loan+l.available()))
}

// CurrentCapacity returns c.Capacity, or less if other uses have borrowed the shared memory.
func (c *Counter) CurrentCapacity() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.capacityLocked()
}

// resizeLoanLocked borrows enough for the current usage and a reserve. Without the reserve, a payer could exhaust the
// other uses of the shared memory, and so take back the room that its share of this one leaves for other payers.
//
// The usage has just changed by n bytes of p. The reserve grows only with that change, and only as far as p may borrow,
// so that p cannot borrow through a reserve that others refill.
func (c *Counter) resizeLoanLocked(p Payer, n int) {
	if !c.borrows() {
		return
	}
	l := c.Pool.lender
	total := int64(c.bytes)
	reserve := min(total/3, c.minimum()) // a share of three quarters leaves a third of its size to others
	want := max(0, total+reserve-c.minimum())
	if c.closed {
		want = 0
	}
	if want > c.loan {
		// Twice n covers the new bytes and their reserve.
		more := min(2*int64(max(0, n)), l.spareFor(p, c.Pool.maxCapacity))
		want = min(want, max(0, total-c.minimum(), c.loan+more))
	}
	c.loan = l.resize(c.loan, want)
}

// chargeLenderLocked reports a change in p's usage to the lender.
func (c *Counter) chargeLenderLocked(p Payer, before, after int) {
	if c.borrows() && !c.closed {
		c.Pool.lender.charge(p, max(0, c.beyondMinimum(after))-max(0, c.beyondMinimum(before)))
	}
}

// Close returns the memory that c has borrowed. Later calls borrow nothing.
func (c *Counter) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for p, u := range c.payers {
		c.chargeLenderLocked(p, u.bytes, 0)
	}
	c.closed = true
	c.resizeLoanLocked(Payer{}, 0)
}

// ErrMemoryShare means that a payer has used its share of a [Counter]. It wraps quota.ErrQuota.
var ErrMemoryShare = fmt.Errorf("%w", quota.ErrQuota)

// Payer is the party to which a [Counter] charges memory: a user, or a queue that has no creator to charge.
type Payer struct{ User, Queue string }

// String names the payer in errors.
func (p Payer) String() string {
	if p.Queue != "" {
		return fmt.Sprintf("queue %q", p.Queue)
	}
	return fmt.Sprintf("user %.100q", p.User)
}

// Room returns how many more bytes p may use. The result is negative if p is over its share.
func (c *Counter) Room(p Payer) int {
	if c.Capacity == 0 {
		return unlimitedRoom
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	used := c.payers[p].bytes
	capacity := c.capacityLocked()
	room := fairshare.RoomInRemainder(used, int64(capacity-c.total)) // p's share of the current capacity
	if c.borrows() {
		l := c.Pool.lender
		borrowed := l.borrowedBy(p)
		withoutLoan := -int64(c.beyondMinimum(used))   // what is left of p's share of the guaranteed minimum
		mayBorrow := l.spareFor(p, c.Pool.maxCapacity) // without causing a shortage for other users' connections
		room = min(room, max(mayBorrow, withoutLoan))

		// If other uses have taken the shared memory, the reserve is for the payers who hold little of it. A payer must
		// leave an eighth of what it holds: reserve-room >= (held+room)/8, solved for room.
		reserve := c.minimum() + c.loan - int64(c.bytes)
		held := int64(max(used, borrowed))
		room = max(room, (8*reserve-held)/9)

		// Even with the reserve, p stays within its shares of all lendable memory and of the configured capacity.
		ofLendable := max(fairshare.RoomInRemainder(borrowed, l.unlent.Load()), withoutLoan)
		ofConfigured := fairshare.RoomInRemainder(used, int64(c.Capacity-c.total))
		room = min(room, ofLendable, ofConfigured)
	}
	// Whatever the others use, p may have minShare, until the Counter is over capacity by a quarter.
	guaranteed := min(minShare-used, capacity+capacity/4-c.total)
	return max(int(room), guaranteed)
}

// Overdrawn reports whether p alone uses more than the whole capacity.
func (c *Counter) Overdrawn(p Payer) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Capacity > 0 && c.payers[p].bytes > c.capacityLocked()
}

// Admit returns the result of Refuse if p has no room for n more bytes. It does not add them.
func (c *Counter) Admit(p Payer, n int) error {
	if n > 0 && n > c.Room(p) {
		return c.Refuse(p)
	}
	return nil
}

// Refuse counts a refused request, and returns the result of Exhausted.
func (c *Counter) Refuse(p Payer) error {
	_ = c.Pool.Refuse()
	return c.Exhausted(p)
}

// Exhausted returns an error that wraps ErrMemoryShare and names p and the purpose.
func (c *Counter) Exhausted(p Payer) error {
	return fmt.Errorf("%w: %v has used its share of node.memory_limit for %s", ErrMemoryShare, p, c.Purpose)
}

// Add charges n bytes to p, even if that exceeds the limit. A negative n releases memory.
func (c *Counter) Add(p Payer, n int) {
	if n == 0 || c.Capacity == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.payers == nil {
		c.payers = make(map[Payer]usage)
	}
	u := c.payers[p]
	capacity := c.capacityLocked()
	bytes := u.bytes + n
	counted := min(bytes, max(u.counted, fairshare.OfTotal(capacity))) // an excess must not reduce others' shares
	c.chargeLenderLocked(p, u.bytes, bytes)
	c.bytes += n
	c.total += counted - u.counted
	c.payers[p] = usage{bytes, counted}
	c.resizeLoanLocked(p, n)
	if bytes == 0 {
		delete(c.payers, p)
	}
}

// Entry holds the memory that a [Counter] counts for one object, such as a queue. It is not safe for concurrent use.
type Entry struct{ bytes int }

// Allows reports whether e may grow to n bytes.
//
// Besides fitting in p's share, a large entry must leave room for its user's other entries; see Counter.
func (c *Counter) Allows(e *Entry, p Payer, n int) bool {
	more := n - n%counterStep - e.bytes
	if more <= 0 {
		return true
	}
	left := c.Room(p) - more
	onlyEntry := p.Queue != "" // the payer is the queue itself, not a user with other queues
	withinShare := onlyEntry || n <= minShare || int64(n) <= fairshare.OfRemainder(left)
	return left >= 0 && withinShare
}

// Grow records that e holds at least n bytes, even if that exceeds the limit.
func (c *Counter) Grow(e *Entry, p Payer, n int) { c.Set(e, p, max(n, e.bytes)) }

// Set records that e holds n bytes, even if that exceeds the limit. The payer can change only while e is empty.
func (c *Counter) Set(e *Entry, p Payer, n int) {
	n -= n % counterStep
	c.Add(p, n-e.bytes)
	e.bytes = n
}
