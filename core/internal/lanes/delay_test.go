package lanes

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// The delays of many message groups can end at once, in any order. The queue holds its lock while it wakes these
// groups, and must finish quickly. Otherwise, commits would block on the lock and stall all other queues.
func TestManyGroupsWakeAtOnce(t *testing.T) {
	tier.NoRace(t)
	const groups = 300_000
	dp := newTestDispatcher(settings.KindFIFO)
	awake := make(chan struct{})
	go func() {
		defer close(awake)
		for i := range groups {
			dp.lanes.sleep(&Lane{Place: change.Place{Kind: change.PlaceGroup, N: uint64(i)}, AtTail: true, Count: 1}, change.Seq(i), int64(i*7919%groups))
		}
		dp.Advance(groups)
	}()
	select {
	case <-awake:
	case <-time.After(20 * time.Second): // normally takes under a second
		t.Fatal("timed out while the queue processed the message groups whose delay had ended")
	}
	if n := len(dp.lanes.sleeping); n != 0 {
		t.Errorf("%d message groups are still waiting for their delay to end, want 0", n)
	}
}
