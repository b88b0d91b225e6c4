package budget

import (
	"log/slog"
	"testing"
	"testing/synctest"
)

func TestOneUserCannotFillALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool, limit := NewPool(1<<30, slog.New(slog.DiscardHandler)), NewLimit(100)
		as := func(user string) *Account {
			a := pool.Open(0, nil)
			a.SetUser(user)
			return a
		}
		var first, waiting, other Reservation
		if !limit.TryResize(&first, as("ann"), 75) || limit.TryResize(&waiting, as("ann"), 1) {
			t.Fatal("ann's claims were not limited to exactly 75 of the 100 bytes")
		}
		granted := make(chan bool)
		go func() { granted <- limit.Resize(t.Context(), &waiting, as("ann"), 50) }()
		synctest.Wait()
		if limit.TryResize(&other, as("bob"), 26) || !limit.TryResize(&other, as("bob"), 25) {
			t.Error("bob could not claim exactly the remaining 25 bytes while ann was waiting for memory")
		}
		limit.TryResize(&first, nil, 0)
		if !<-granted {
			t.Error("the waiting claim did not get the memory that was released")
		}
		limit.TryResize(&waiting, nil, 0)
		limit.TryResize(&other, nil, 0)
		if len(limit.users) > 0 || !limit.TryResize(&first, nil, 100) {
			t.Error("released claims still hold memory")
		}
	})
}
