package budget

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

const mib = 1 << 20

// withPool runs a test with a pool of 80 MiB. The test creates accounts by calling open(). Each account closes itself
// when evicted.
func withPool(t *testing.T, test func(t *testing.T, p *Pool, open func(user string, bytes int) *Account)) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool(80*mib, slog.New(slog.DiscardHandler))
		go p.Run(t.Context())
		test(t, p, func(user string, bytes int) (a *Account) {
			a = p.Open(0, func() { a.Close() })
			a.SetUser(user)
			a.Add(bytes)
			return a
		})
	})
}

func TestEvictsNewestConnectionsOfLargestUser(t *testing.T) {
	withPool(t, func(t *testing.T, p *Pool, open func(string, int) *Account) {
		oldest := open("eve", mib)
		for range 70 {
			open("eve", mib)
		}
		largest := open("ann", 20*mib)
		time.Sleep(2 * evictAfter)
		if s := p.Stats(); largest.Evicted() || oldest.Evicted() || s.Evicted != 21 || s.Used != 70*mib {
			t.Errorf("ann evicted = %v, eve's oldest connection evicted = %v, stats = %+v; want only eve's 21 newest evicted", largest.Evicted(), oldest.Evicted(), s)
		}
	})
}

func TestShortageDelaysOnlyLargeAllocationsOfLargeUsers(t *testing.T) {
	withPool(t, func(t *testing.T, p *Pool, open func(string, int) *Account) {
		full, eve, ann := open("eve", 81*mib), open("eve", 0), open("ann", 0)
		if !eve.TryReserve(SmallBytes) || !ann.TryReserve(mib) || eve.TryReserve(mib) {
			t.Fatal("want only eve's large allocation to fail")
		}
		time.AfterFunc(evictAfter/2, func() { full.Add(-10 * mib) })
		err := eve.Reserve(t.Context(), mib)
		time.Sleep(time.Minute)
		if s := p.Stats(); err != nil || s.Evicted != 0 {
			t.Errorf("after a brief shortage, Reserve returned %v with stats %+v; want no error and no evictions", err, s)
		}
	})
}

func TestCeilingEvictsAtOnceAndBoundsTheWait(t *testing.T) {
	withPool(t, func(t *testing.T, p *Pool, open func(string, int) *Account) {
		ann, stuck := open("ann", mib), p.Open(101*mib, func() {})
		synctest.Wait()
		if !stuck.Evicted() {
			t.Error("the account above the ceiling was not evicted")
		}
		if !open("", 0).TryReserve(SmallBytes) {
			t.Error("a new connection cannot read a small request")
		}
		if err := ann.Reserve(t.Context(), 0); !errors.Is(err, ErrExhausted) || ann.Evicted() || p.Stats().Refused != 1 {
			t.Errorf("Reserve returned %v, %+v; want one refusal and one eviction", err, p.Stats())
		}
	})
}

func TestSharedBufferCountsOnce(t *testing.T) {
	withPool(t, func(t *testing.T, p *Pool, open func(string, int) *Account) {
		b := make([]byte, mib)
		var all []*Account
		for i := range 200 {
			all = append(all, open("ann", 0))
			all[i].Hold(Queued, b, 0)
		}
		for _, a := range all {
			if used := p.Stats().Used; used != mib {
				t.Fatalf("%d bytes are used, want %d", used, mib)
			}
			a.Release(Queued, b, 0)
			a.Close()
			a.Add(mib)
		}
		if s := p.Stats(); s.Used != 0 || len(p.users)+len(p.shared.refs) != 0 {
			t.Errorf("closed accounts left state behind: %+v", s)
		}
	})
}

func TestEvictionEndsTheWaitForMemory(t *testing.T) {
	withPool(t, func(t *testing.T, p *Pool, _ func(string, int) *Account) {
		first, second := p.Open(0, func() {}), p.Open(81*mib, func() {})
		done := make(chan error)
		go func() { done <- first.Reserve(t.Context(), mib) }()
		synctest.Wait()
		began := time.Now()
		if err := second.Reserve(t.Context(), mib); !errors.Is(err, ErrExhausted) || time.Since(began) > 2*evictAfter {
			t.Errorf("Reserve returned %v after %v, want ErrExhausted as soon as the account is evicted", err, time.Since(began))
		}
		second.Close()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestEvictsNearlyEmptyAccountsLast(t *testing.T) {
	withPool(t, func(t *testing.T, p *Pool, open func(string, int) *Account) {
		for range 81 * mib / SmallBytes {
			open("ann", SmallBytes)
		}
		newest := open("ann", 500)
		time.Sleep(2 * evictAfter)
		if s := p.Stats(); newest.Evicted() || s.Used > s.Limit {
			t.Errorf("the nearly empty account evicted = %v, stats = %+v; want the shortage ended without it", newest.Evicted(), s)
		}
	})
}
