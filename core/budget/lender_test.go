package budget

import (
	"log/slog"
	"testing"
)

const sharedBytes = 64 * mib

func sharingPool() (*Pool, []*Counter) {
	p := NewSharedPool(sharedBytes, 20*mib, slog.New(slog.DiscardHandler))
	var counters []*Counter
	for range sharingCounters {
		counters = append(counters, &Counter{Capacity: sharedBytes, Pool: p})
	}
	return p, counters
}

// fill charges the user until the counter refuses, and returns the total.
func fill(c *Counter, user string) (bytes int) {
	const step = 16 << 10
	for ; c.Admit(Payer{User: user}, step) == nil; bytes += step {
		c.Add(Payer{User: user}, step)
	}
	return bytes
}

func TestCounterBorrowsFreeMemoryAndReturnsIt(t *testing.T) {
	_, c := sharingPool()
	alone := fill(c[0], "ann")
	if alone < sharedBytes/2 {
		t.Fatalf("one user got %d of %d free bytes", alone, sharedBytes)
	}
	c[0].Add(Payer{User: "ann"}, -alone)
	if got := fill(c[1], "ann"); got != alone {
		t.Errorf("after a release, another counter got %d bytes, want %d", got, alone)
	}
	c[1].Close()
	c[1].Add(Payer{User: "ann"}, mib)
	if got := fill(c[2], "ann"); got != alone {
		t.Errorf("after Close, another counter got %d bytes, want %d", got, alone)
	}
}

func TestOneUserCannotTakeAnyUseFromOthers(t *testing.T) {
	p, counters := sharingPool()
	total := 0
	for range 3 {
		for _, c := range counters {
			total += fill(c, "eve")
		}
	}
	p.Open(int(p.capacity()), func() {})
	for i, c := range counters {
		got := fill(c, "ann")
		if got < mib/4 {
			t.Errorf("counter %d has only %d bytes for another user", i, got)
		}
		total += got
	}
	if left := int(p.capacity()); left < sharedBytes/accountMinimumParts || total+left > sharedBytes {
		t.Errorf("counters hold %d of %d bytes, and leave %d for accounts", total, sharedBytes, left)
	}
}

func TestBorrowingCausesNoShortageForAccounts(t *testing.T) {
	p, counters := sharingPool()
	ann := p.Open(19*mib, func() {})
	for _, user := range []string{"a", "b", "c", "d"} {
		fill(counters[0], user)
	}
	counters[1].Add(Payer{User: "eve"}, 2*sharedBytes) // as when stored data is loaded
	if ann.OverShare() {
		t.Errorf("the accounts' capacity fell to %d bytes", p.capacity())
	}
	if got := fill(counters[1], "ann"); got < mib/4 || !counters[1].Overdrawn(Payer{User: "eve"}) {
		t.Errorf("another user got %d bytes; want eve overdrawn, and room for others", got)
	}
}

// gibPool returns the pool of a node with 1 GiB, and its counters for stored subscriptions and leases.
func gibPool() (p *Pool, stored, leases *Counter) {
	p = NewSharedPool(610*mib, 205*mib, slog.New(slog.DiscardHandler))
	return p, &Counter{Capacity: 512 * mib, Pool: p}, &Counter{Capacity: 128 * mib, Pool: p}
}

func TestOneUserLeavesMostOfTheAccountsCapacity(t *testing.T) {
	p, stored, leases := gibPool()
	for _, c := range []*Counter{stored, &p.connections, leases} {
		if got := fill(c, "eve"); got < 14*mib {
			t.Errorf("the user got %d bytes, want its share of the minimum", got)
		}
	}
	if got := p.capacity() / mib; got < 180 {
		t.Errorf("the accounts' capacity fell to %d MiB", got)
	}
}

func TestShortageIsRefusedToTheUserWhoCausesIt(t *testing.T) {
	for _, held := range []int{15 * mib, 30 * mib, 100 * mib} {
		p, stored, leases := gibPool()
		p.connections.Add(Payer{User: "ann"}, held)
		fill(stored, "eve")
		fill(leases, "eve")
		p.Open(int(p.capacity()), func() {}).SetUser("eve")
		if got := fill(&p.connections, "ann"); got < 2*mib {
			t.Errorf("a user with %d MiB got only %d more bytes", held/mib, got)
		}
		if got := fill(&p.connections, "bob"); got < mib {
			t.Errorf("a third user got only %d bytes", got)
		}
	}
}

func TestOneUserFitsOfflineSessionsAndConnections(t *testing.T) {
	p, stored, _ := gibPool()
	ann := Payer{User: "ann"}
	stored.Add(ann, 240*mib)
	p.connections.Add(ann, 6000*17<<10)
	if s, c := stored.Room(ann), p.connections.Room(ann); s <= 0 || c <= 0 {
		t.Errorf("got room for %d bytes of sessions and %d of connections", s, c)
	}
}

func TestLoadedStateIsNotLentAgain(t *testing.T) {
	_, stored, leases := gibPool()
	stored.Add(Payer{User: "eve"}, 477*mib)
	if got := leases.CurrentCapacity() / mib; got != 19 {
		t.Errorf("another counter has %d MiB, want its minimum", got)
	}
}

// openMiB opens n accounts of 1 MiB for the user, and returns the one that would be evicted first.
func openMiB(p *Pool, user string, n int64) (newest *Account) {
	for range n {
		newest = p.Open(mib, func() {})
		newest.SetUser(user)
	}
	return newest
}

// borrowedPool returns a pool in which the user's loans have reduced the accounts' capacity from 205 to under 190 MiB.
func borrowedPool(user string) *Pool {
	p, stored, leases := gibPool()
	for _, c := range []*Counter{stored, &p.connections, leases} {
		fill(c, user)
	}
	return p
}

func TestLoansCountTowardEviction(t *testing.T) {
	p := borrowedPool("eve")
	ann, eve := openMiB(p, "ann", 100), p.Open(95*mib, func() {})
	eve.SetUser("eve")
	p.reclaimLocked()
	if ann.Evicted() || !eve.Evicted() {
		t.Errorf("ann evicted = %v, eve evicted = %v; want only the borrower evicted", ann.Evicted(), eve.Evicted())
	}
}

func TestLoansReduceOnlyTheBorrowersShare(t *testing.T) {
	p := borrowedPool("eve")
	openMiB(p, "bob", 150)
	ann, eve := openMiB(p, "ann", 24), openMiB(p, "eve", 15)
	if ann.OverShare() || !eve.OverShare() {
		t.Errorf("OverShare is %v for ann and %v for eve, want it only for the borrower", ann.OverShare(), eve.OverShare())
	}
	for range 500 {
		if err := p.Open(1<<10, func() {}).LogIn("ann", 1<<10); err != nil {
			t.Fatal(err)
		}
	}
}

func TestIdleBorrowerIsNotBlamedForBuffers(t *testing.T) {
	p := borrowedPool("ann")
	ann := openMiB(p, "ann", 2)
	for _, user := range "abcdefghij" {
		openMiB(p, string(user), 20)
	}
	p.reclaimLocked()
	if ann.Evicted() || ann.OverShare() || p.Stats().Evicted == 0 {
		t.Errorf("ann evicted = %v, over share = %v, %+v; want only others affected", ann.Evicted(), ann.OverShare(), p.Stats())
	}
}

func TestBorrowerCannotGetAFleetEvicted(t *testing.T) {
	const devices, fixed, buffer = 12_000, 17 << 10, 17 << 10
	for _, reconnects := range []int{0, 10} {
		p, stored, leases := gibPool()
		stored.Add(Payer{User: "ann"}, 29*mib)
		connect := func() *Account {
			a := p.Open(fixed, func() {})
			if err := a.LogIn("ann", fixed); err != nil {
				t.Fatal(err)
			}
			a.Keep(buffer)
			return a
		}
		for range devices {
			connect()
		}
		for range 1 + reconnects {
			for _, c := range []*Counter{stored, &p.connections, leases} {
				c.Add(Payer{User: "ann"}, -min(fixed, c.payers[Payer{User: "ann"}].bytes))
				c.Add(Payer{User: "ann"}, fixed)
				fill(c, "eve")
			}
		}
		eve := p.Open(int(p.capacity()-p.used.Load())+4*mib, func() {})
		eve.SetUser("eve")
		p.reclaimLocked()
		if n := p.Stats().Evicted; n != 1 || !eve.Evicted() {
			t.Errorf("after %d reconnects, %d MiB of buffers caused %d evictions, want only their own", reconnects, eve.used.Load()/mib, n)
		}
	}
}
