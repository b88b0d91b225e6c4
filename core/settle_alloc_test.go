package core_test

import (
	"runtime"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// If the buffer for a call's decisions escapes to the heap, every acknowledgement allocates it.
func TestSettleKeepsItsBufferOnTheStack(t *testing.T) {
	tier.NoRace(t)
	const calls, maxBytes = 10_000, 400
	n := &node{t: t, fs: vfs.NewMem()}
	n.open()
	defer n.close()
	c := n.engine.Client(core.Principal{Broker: true})
	if _, _, err := c.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	stale := []core.Settlement{{}} // writes nothing, so the store allocates nothing
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range calls {
		if _, err := c.Settle(t.Context(), "q", stale, nil); err != nil {
			t.Fatal(err)
		}
	}
	runtime.ReadMemStats(&after)
	if got := (after.TotalAlloc - before.TotalAlloc) / calls; got > maxBytes {
		t.Errorf("a call allocates %d bytes, want at most %d", got, maxBytes)
	}
}
