package core_test

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
)

// A receive that dead-letters a message returns only after the message is in the dead-letter queue.
func TestReceiveWaitsForDeadLettering(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem(), gate: newGate()}
	n.open()
	defer n.close()
	ctx := t.Context()
	cfg := core.DefaultQueueConfig(core.KindStandard)
	if _, _, err := n.client.Declare(ctx, "dead", cfg); err != nil {
		t.Fatal(err)
	}
	cfg.Redelivery = core.Redelivery{MaxReceives: 1, DeadLetterQueue: "dead"}
	if _, _, err := n.client.Declare(ctx, "q", cfg); err != nil {
		t.Fatal(err)
	}
	if _, err := n.client.Publish(ctx, "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
		t.Fatal(err)
	}
	receive := func(queue string) int {
		got, err := n.client.Receive(ctx, queue, core.ReceiveOptions{Max: 1}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return len(got)
	}
	n.gate.slow(50 * time.Millisecond)
	if receive("q") != 1 || receive("q") != 0 || receive("dead") != 1 {
		t.Error("the message is not in the dead-letter queue")
	}
}
