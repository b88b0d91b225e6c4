package budget

import (
	"log/slog"
	"net"
	"testing"
)

func addressNumber(n byte) net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, n)} }

func TestPendingAccountsEvictOnlyTheHeaviestAddress(t *testing.T) {
	const capacity = 8 << 20
	for name, size := range map[string]int{"many small": 8 << 10, "few large": 2 << 20} {
		t.Run(name, func(t *testing.T) {
			p := NewPool(capacity, slog.New(slog.DiscardHandler))
			user := p.Admit(capacity/2, addressNumber(1), func() { t.Error("a logged-in client was evicted") })
			user.SetUser("")
			for range 20 {
				p.Admit(8<<10, addressNumber(2), func() { t.Error("a login from another address was evicted") })
			}
			closed := int64(0)
			for range 2000 {
				p.Admit(8<<10, addressNumber(1), func() { closed++ }).Add(size)
				if used := p.Stats().Used; used > capacity || used < capacity/2 {
					t.Fatalf("%d of %d bytes are in use", used, capacity)
				}
			}
			if closed == 0 || closed != p.Stats().Evicted {
				t.Errorf("closed %d connections and counted %d", closed, p.Stats().Evicted)
			}
			if !user.TryReserve(1<<20) || user.OverShare() {
				t.Error("pending accounts hold up a logged-in client")
			}
			p.trimPending()
			if p.Stats().Used > capacity {
				t.Error("pending accounts did not make room for a logged-in client")
			}
		})
	}
}

func TestLoginsFitDuringAShortage(t *testing.T) {
	const capacity = 8 << 20
	p := NewPool(capacity, slog.New(slog.DiscardHandler))
	hog := p.Open(capacity+1, func() {})
	a := p.Admit(512<<10, addressNumber(1), func() { t.Error("the login was evicted") })
	var share Reservation
	if !NewLimit(1).TryResize(&share, a, 100) {
		t.Error("a pending account depends on a limit that others can fill")
	}
	a.SetUser("ann")
	a.Close()
	hog.Close()
	if p.Stats().Used != 0 {
		t.Errorf("%d bytes remain in use", p.Stats().Used)
	}
}
