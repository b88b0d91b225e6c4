package budget

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

// deliveryPool returns a pool of 64 MiB, and a function that opens an account in it.
func deliveryPool() (*Pool, func(user string) *Account) {
	p := NewPool(64<<20, slog.New(slog.DiscardHandler))
	return p, func(user string) *Account {
		a := p.Open(0, func() {})
		a.SetUser(user)
		return a
	}
}

func TestUnreadOutputDelaysOnlyItsUsersLargeMessages(t *testing.T) {
	_, open := deliveryPool()
	stalled, same := open("ann"), open("ann")
	stalled.AddOutput(48 << 20)
	if same.MaySend(1<<20) || !same.MaySend(SmallBytes) {
		t.Error("want only the user's large message to wait")
	}
	stalled.Add(15 << 20)
	if !open("bob").MaySend(1<<20) || !same.MaySend(guaranteedOutput) {
		t.Error("another user's message or a tiny one has to wait")
	}
	stalled.Close()
	stalled.AddOutput(-1 << 20)
	if !same.MaySend(30 << 20) {
		t.Error("a message waits for a closed connection")
	}
}

func TestDeliveriesDoNotWaitForMemoryThatOnlyTheyCanFree(t *testing.T) {
	_, open := deliveryPool()
	a := open("ann")
	a.Add(63 << 20) // a memory queue
	if !a.MaySend(16<<20) || !a.MayCopy(16<<20) || !a.MayLease(1000) {
		t.Error("a delivery waits although no other one holds memory")
	}
}

func TestOutputOfManyUsersStaysWithinThePool(t *testing.T) {
	for _, size := range []int{32 << 10, 1 << 20} {
		p, open := deliveryPool()
		for i := range 3000 {
			if a := open(fmt.Sprint(i)); a.MaySend(size) {
				a.AddOutput(size)
			}
		}
		if s := p.Stats(); s.Used > s.Capacity || s.Used < s.Capacity/2 {
			t.Errorf("messages of %d bytes use %d of %d", size, s.Used, s.Capacity)
		}
	}
}

func TestOneConnectionAtATimeMayFinishItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, open := deliveryPool()
		a, b := open("ann"), open("ann")
		a.AddLeases(25 << 20)
		b.AddLeases(25 << 20)
		if a.MayLease(guaranteedLeases) || !a.MayLease(0) || !open("bob").MayLease(1000) {
			t.Error("want only ann's consumers with many leases to wait")
		}
		claim := func(by, want *Account) {
			t.Helper()
			by.ClaimLeaseTurn()
			if a.MayLease(1000) != (want == a) || b.MayLease(1000) != (want == b) {
				t.Fatal("the wrong account has the turn")
			}
		}
		claim(a, a)
		claim(b, a)
		time.Sleep(minLeaseTurn)
		claim(b, b)
		b.AddLeases(4 << 20)
		time.Sleep(minLeaseTurn)
		claim(a, b) // the pool has no room for a second batch
		b.AddLeases(-5 << 20)
		claim(a, a)
		a.AddLeases(5 << 20)
		time.Sleep(time.Minute)
		claim(b, b) // a never acknowledges
	})
}

func TestUnacknowledgedCopiesDoNotBlockOthersForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, open := deliveryPool()
		stalled, first, second := open("ann"), open("ann"), open("ann")
		stalled.Add(40 << 20)
		stalled.CountCopies(40 << 20)
		since := time.Now()
		if first.MayCopy(1<<20) || first.MayCopyOverdue(since) {
			t.Fatal("a large copy does not wait")
		}
		time.Sleep(maxCopyWait)
		if !first.MayCopyOverdue(since) || second.MayCopyOverdue(since) {
			t.Fatal("want exactly one overdue copy to proceed")
		}
		time.Sleep(overdueCopyInterval)
		if !second.MayCopyOverdue(since) {
			t.Error("the second copy still waits")
		}
	})
}

func TestConsumerThatOnlyPollsGetsTheLeaseTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, open := deliveryPool()
		a := open("ann")
		a.AddLeases(50 << 20)
		if a.AdmitLease(guaranteedLeases) {
			t.Fatal("the first poll did not have to wait")
		}
		time.Sleep(MaxRetryPause)
		if !a.AdmitLease(guaranteedLeases) {
			t.Error("a later poll did not get the turn")
		}
	})
}
