package budget

import (
	"sync"
	"sync/atomic"
)

const (
	counterMinimumParts = 32 // each Counter is guaranteed one such part of the shared memory
	accountMinimumParts = 8  // the accounts together are guaranteed one such part
	// sharingCounters is the number of Counters for which a minimum is set aside: those for connections, stored
	// subscriptions, message groups and leases.
	sharingCounters = 4
)

// lender owns the memory that a [Pool]'s accounts and Counters share. Each of these uses has a guaranteed minimum, and
// can borrow the rest. A loan is never recalled, so one use cannot take memory that another already holds.
//
// Counters borrow explicitly. The usage of accounts changes too often for that. They may use whatever is not lent, and
// the lender does not lend what they are using.
type lender struct {
	counterMinimum, accountMinimum int64
	accounts                       *atomic.Int64 // the usage of the accounts
	unlent                         atomic.Int64  // excludes the minimums

	mu       sync.Mutex      // taken after Counter.mu
	borrowed map[Payer]int   // each payer's usage beyond its share of the minimums, in all Counters
	users    map[Payer]*user // a copy of Pool.users, because Counters cannot take Pool.mu
}

func newLender(total int64, accounts *atomic.Int64) *lender {
	l := &lender{
		counterMinimum: total / counterMinimumParts,
		accountMinimum: total / accountMinimumParts,
		accounts:       accounts,
	}
	l.borrowed = make(map[Payer]int)
	l.users = make(map[Payer]*user)
	l.unlent.Store(total - sharingCounters*l.counterMinimum - l.accountMinimum)
	return l
}

// forAccounts returns how much memory the accounts may use in total.
func (l *lender) forAccounts() int64 { return l.accountMinimum + l.unlent.Load() }

// available returns how much more a Counter can borrow.
func (l *lender) available() int64 { return l.availableOf(l.unlent.Load()) }

// availableOf leaves the accounts room to grow by a quarter.
func (l *lender) availableOf(unlent int64) int64 {
	used := l.accounts.Load()
	return max(0, unlent-max(0, used+used/4-l.accountMinimum))
}

// resize changes a loan to the wanted size, as far as memory is available, and returns the new size.
func (l *lender) resize(loan, want int64) int64 {
	for {
		unlent := l.unlent.Load()
		more := min(want-loan, l.availableOf(unlent))
		if more == 0 || l.unlent.CompareAndSwap(unlent, unlent-more) {
			return loan + more
		}
	}
}

// charge records that p has borrowed n more bytes.
func (l *lender) charge(p Payer, n int) {
	if n == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.borrowed[p] += n
	if l.borrowed[p] == 0 {
		delete(l.borrowed, p)
	}
}

// setUser records the accounts of the named user, or removes the record if u is nil. The lender may be nil.
func (l *lender) setUser(name string, u *user) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if u == nil {
		delete(l.users, Payer{User: name})
	} else {
		l.users[Payer{User: name}] = u
	}
}

// spareFor returns how much p can borrow and still leave the accounts twice what other users hold in them, or
// maxCapacity if that is less. To cause a shortage, p must then hold more than those users, and so is evicted first.
func (l *lender) spareFor(p Payer, maxCapacity int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	others := l.accounts.Load()
	if u := l.users[p]; u != nil {
		others -= u.used.Load()
	}
	return max(0, l.forAccounts()-min(maxCapacity, 2*others))
}

func (l *lender) borrowedBy(p Payer) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.borrowed[p]
}
