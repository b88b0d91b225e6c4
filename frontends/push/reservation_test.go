package push

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/leasemq/broker/core/budget"
)

// On a busy machine, every consumer can get its reservation before the first one encodes its message.
func TestReservedBatchesFitWhileAllAreEncoded(t *testing.T) {
	const capacity, size, consumers = 64 << 20, 1 << 20, 80
	for _, users := range []int{1, 2, 8, 20, consumers} {
		pool := budget.NewPool(capacity, slog.New(slog.DiscardHandler))
		granted := 0
		for i := range consumers {
			account := pool.Open(0, func() {})
			t.Cleanup(account.Close)
			account.SetUser(fmt.Sprint("user-", i%users))
			if new(batchMemory).grant(account, size) {
				granted++
			}
		}
		if granted == 0 || 2*granted*size > capacity {
			t.Errorf("%d users got %d reservations, want 1 to %d", users, granted, capacity/size/2)
		}
	}
}
