package core_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// While the engine drains for shutdown, a message that one session releases must not be delivered to another session.
// That session is about to end too, and would only have to release the message again.
func TestDrainStopsSessionDeliveries(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	ctx := t.Context()
	if _, _, err := n.client.Declare(ctx, "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	if _, err := n.client.Publish(ctx, "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
		t.Fatal(err)
	}
	receive := func(o *core.Owner) int {
		got, err := n.client.Receive(ctx, "q", core.ReceiveOptions{Max: 1, Owner: o}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return len(got)
	}
	first := n.client.NewOwner()
	if receive(first) != 1 {
		t.Fatal("nothing to receive")
	}
	n.engine.Drain()
	if err := first.Release(nil); err != nil {
		t.Fatal(err)
	}
	if receive(n.client.NewOwner()) != 0 {
		t.Error("a new session received the released message after Drain, want no delivery")
	}
	if receive(nil) != 1 {
		t.Error("a receive without a session returned no message after Drain, want one")
	}
}
