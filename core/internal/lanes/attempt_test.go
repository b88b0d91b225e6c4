package lanes

import (
	"testing"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

func TestAttemptCacheRejectsExpiredOrChangedAttempts(t *testing.T) {
	table := NewLeaseTable()
	var cache AttemptCache
	add := func(id string, s change.Seq) int32 {
		i, le := table.Add(s)
		table.Hold(le, LeaseInFlight)
		cache.Add(&table, id, []message.Receipt{{Ref: change.Ref{Seq: s}}}, 1000)
		return i
	}
	i := add("id", 1)
	if cache.Find(&table, "id", 999) == nil || cache.Find(&table, "id", 1000) != nil {
		t.Error("a receive attempt ID must be remembered until exactly its expiry time")
	}
	table.Schedule(i, 500)
	if cache.Find(&table, "id", 0) != nil {
		t.Error("the receive attempt ID is still remembered after its message's visibility timeout changed")
	}
	add("next", 2)
	if len(cache) != 1 {
		t.Errorf("the cache holds %d attempts, but only one can be replayed", len(cache))
	}
}
