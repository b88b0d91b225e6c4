package destination_test

import (
	"runtime"
	"testing"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
)

// A transaction is charged for one copy of each send. Further copies, even short-lived ones, would be unaccounted memory.
func TestLongTransactionAllocatesEachSendOnce(t *testing.T) {
	tx, err := newNode(t).connect("", "").Begin()
	must(t, err)
	defer tx.End()
	send := destination.Outgoing{Targets: []destination.Target{{Queue: "q"}}}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range core.MaxTxOps {
		must(t, tx.Send(send, 0, 0))
	}
	runtime.ReadMemStats(&after)
	if got, limit := (after.TotalAlloc-before.TotalAlloc)/core.MaxTxOps, 2*uint64(unsafe.Sizeof(send)); got >= limit {
		t.Errorf("allocated %d bytes per send, want less than %d", got, limit)
	}
}
