package budget

import (
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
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
	stalled.Charge(Output, 48<<20)
	if same.MaySend(1<<20) || !same.MaySend(SmallBytes) {
		t.Error("want only the user's large message to wait")
	}
	if !same.MaySendQueued(1 << 20) {
		t.Error("a message that is in memory already waits as early as a stored one")
	}
	stalled.Add(15 << 20)
	if !open("bob").MaySend(1<<20) || !same.MaySend(guaranteedOutput) {
		t.Error("another user's message or a tiny one has to wait")
	}
	stalled.Close()
	stalled.Charge(Output, -1<<20)
	if !same.MaySend(30 << 20) {
		t.Error("a message waits for a closed connection")
	}
}

func TestDeliveriesDoNotWaitForMemoryThatOnlyTheyCanFree(t *testing.T) {
	_, open := deliveryPool()
	a := open("ann")
	a.Add(63 << 20) // such as a transaction
	if !a.MaySend(16<<20) || !a.MayPrefetch(Replay, 16<<20) || !new(LeaseGate).Admit(a, 1000) {
		t.Error("a delivery waits although no other one holds memory")
	}
}

func TestOutputOfManyUsersStaysWithinThePool(t *testing.T) {
	for _, size := range []int{32 << 10, 1 << 20} {
		p, open := deliveryPool()
		for i := range 3000 {
			if a := open(fmt.Sprint(i)); a.MaySend(size) {
				a.Charge(Output, size)
			}
		}
		if s := p.Stats(); s.Used > s.Capacity || s.Used < s.Capacity/2 {
			t.Errorf("messages of %d bytes use %d of %d", size, s.Used, s.Capacity)
		}
	}
}

func TestOneConsumerAtATimeMayFinishItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, open := deliveryPool()
		account := open("ann")
		account.Charge(Leased, 40<<20)
		a, b := new(LeaseGate), new(LeaseGate)
		if !a.Admit(account, guaranteedLeases-1) || !new(LeaseGate).Admit(open("bob"), 1000) {
			t.Error("want only ann's consumers with many leases to wait")
		}
		expect := func(g *LeaseGate, after time.Duration, want bool) {
			t.Helper()
			time.Sleep(after)
			if got := g.Admit(account, guaranteedLeases); got != want {
				t.Fatalf("Admit = %v, want %v", got, want)
			}
		}
		expect(a, 0, false)
		expect(b, 0, false)
		expect(a, MaxRetryPause, true)
		expect(b, 0, false)
		expect(b, minPermitTime, true)
		expect(a, 0, false)
		account.Charge(Leased, 10<<20)
		expect(a, minPermitTime, false) // the pool has no room for a second batch
		b.Settled(999)
		expect(a, 0, false) // b still holds what it took
		b.Settled(0)
		expect(a, 0, true)
		expect(b, 0, false)
		expect(b, maxPermitTime, true) // a never acknowledges
	})
}

func TestUnacknowledgedCopiesDoNotBlockOthersForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, open := deliveryPool()
		stalled, first, second := open("ann"), open("ann"), open("ann")
		stalled.Charge(Replay, 40<<20)
		since := time.Now()
		if first.MayPrefetch(Replay, 1<<20) || first.ReplayOverdue(since) {
			t.Fatal("a large copy does not wait")
		}
		time.Sleep(maxReplayWait)
		if !first.ReplayOverdue(since) || second.ReplayOverdue(since) {
			t.Fatal("want exactly one overdue copy to proceed")
		}
		time.Sleep(overdueReplayInterval)
		if !second.ReplayOverdue(since) {
			t.Error("the second copy still waits")
		}
	})
}

func TestWorkerThatKeepsAcknowledgingClaimsNoTurn(t *testing.T) {
	for _, job := range []time.Duration{time.Second, 30 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			_, open := deliveryPool()
			a := open("ann")
			a.Charge(Leased, 50<<20)
			var worker LeaseGate
			for !worker.Admit(a, 500) { // until its first acknowledgement, it could be a batch consumer
				time.Sleep(MaxRetryPause)
			}
			time.Sleep(job)
			for range 5 {
				worker.Settled(guaranteedLeases - 1)
				worker.Admit(a, guaranteedLeases-1)
				worker.Admit(a, 500)
				time.Sleep(job)
				if worker.Admit(a, 500) {
					t.Fatalf("a worker that acknowledges every %v got the turn", job)
				}
			}
			time.Sleep(job)
			if !worker.Admit(a, 500) {
				t.Error("a consumer that can no longer acknowledge did not get the turn")
			}
		})
	}
}

func TestDeliveriesDoNotWaitForBacklogsOrPrefetchedOutput(t *testing.T) {
	p, open := deliveryPool()
	for range 200 {
		viewer := open("ann")
		for viewer.holds(Output) < 512<<10 && viewer.MaySend(1<<10) {
			viewer.Charge(Output, 1<<10)
		}
	}
	open("ann").Charge(Queued, 20<<20)
	if !open("ann").MaySend(2<<20) || p.Stats().DeliveriesWait {
		t.Errorf("a client that has read everything has to wait: %+v", p.Stats())
	}
}

func TestOutputDelaysOthersOnlyWhileTheyWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, open := deliveryPool()
		stalled, waiting, stranger := open("ann"), open("ann"), open("bob")
		stalled.Charge(Output, 48<<20)
		stranger.Charge(Output, 1<<20)
		if stalled.MaySend(1<<20) || stalled.DelaysOthers() {
			t.Error("want the client to wait only for its own output")
		}
		retry := func(try func()) {
			for range 2 * lastingWait / MaxRetryPause {
				time.Sleep(MaxRetryPause)
				try()
			}
		}
		if waiting.MaySend(1<<20) || stalled.DelaysOthers() || !p.Stats().DeliveriesWait {
			t.Error("want a brief wait to be reported, and nobody to be blamed")
		}
		device := open("ann")
		device.Charge(Replay, 4<<20)
		retry(func() { waiting.ReplayOverdue(time.Now()) })
		if stalled.DelaysOthers() || !device.DelaysOthers() {
			t.Error("want only replays to be blamed for a waiting replay")
		}
		retry(func() { waiting.MaySend(1 << 20) })
		if !stalled.DelaysOthers() {
			t.Error("unread output is not blamed for a lasting wait")
		}
		if stranger.DelaysOthers() || waiting.DelaysOthers() {
			t.Error("a bystander is blamed")
		}
		time.Sleep(maxRefusalGap)
		if stalled.DelaysOthers() || p.Stats().DeliveriesWait {
			t.Error("the wait is still reported")
		}
	})
}

func TestSharedBodyDoesNotGetItsSubscribersEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, open := deliveryPool()
		go p.Run(t.Context())
		record := make([]byte, 1<<20)
		var viewers []*Account
		for range 300 {
			a := open("ann")
			a.Hold(Queued, record, 0)
			a.Hold(Output, record[100:], 0)
			viewers = append(viewers, a)
		}
		if used := p.Stats().Used; used != 1<<20 {
			t.Fatalf("one message uses %d bytes", used)
		}
		var others []*Account
		for range 140 {
			a := open("ann")
			a.Add(500 << 10)
			others = append(others, a)
		}
		time.Sleep(2 * evictAfter)
		if slices.ContainsFunc(viewers, (*Account).Evicted) || !slices.ContainsFunc(others, (*Account).Evicted) {
			t.Error("want only connections with memory of their own to be evicted")
		}

		for _, a := range slices.Concat(viewers, others) {
			a.Close()
		}
		for _, a := range viewers {
			a.Release(Queued, record, 0)
			a.Release(Output, record[100:], 0)
		}
		if p.Stats().Used != 0 || p.queued.Load() != 0 || p.deliveries.bytes[Output].Load() != 0 || len(p.shared.refs) != 0 {
			t.Errorf("memory remains charged: %+v", p.Stats())
		}
	})
}

// The consumers of a connection share its account. If a goroutine is descheduled while it holds the account's lock, the
// charges of all others wait for that lock before they reach the pool's total.
func TestChargesCountWhileTheyWaitToBeReported(t *testing.T) {
	_, open := deliveryPool()
	a := open("ann")
	var charging sync.WaitGroup
	defer charging.Wait()
	a.mu.Lock()
	defer a.mu.Unlock()
	charging.Go(func() { a.Charge(Output, 60<<20) })
	for a.used.Load() == 0 {
		runtime.Gosched()
	}

	if !a.NearShare() {
		t.Error("the account is not near its share")
	}
	if a.MayPrefetch(Output, 1<<20) || a.MaySend(1<<20) || new(LeaseGate).Admit(a, 1000) {
		t.Error("another message is admitted although the pool is almost full")
	}
	if !open("bob").MaySend(1 << 20) {
		t.Error("another user's message has to wait")
	}
}
