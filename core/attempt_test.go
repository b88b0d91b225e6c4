package core_test

import (
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// Retrying a receive with the same attempt ID normally returns the same messages. A purge must discard the ID, even
// while the first receive is still in progress. The retry then counts as a new receive.
func TestPurgeDiscardsPendingReceiveAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewCrashableMem()}
		n.open()
		defer n.close()
		ctx := t.Context()
		if _, _, err := n.client.Declare(ctx, "q", settings.DefaultQueueConfig(settings.KindFIFO)); err != nil {
			t.Fatal(err)
		}
		send := func(id string) {
			if _, err := n.client.Publish(ctx, "q", []core.Message{{Body: []byte(id), Group: "g", DedupID: id}}, nil); err != nil {
				t.Error(err)
			}
		}
		receive := func() int {
			got, err := n.client.Receive(ctx, "q", core.ReceiveOptions{Max: 1, AttemptID: "attempt"}, nil)
			if err != nil {
				t.Error(err)
			}
			return len(got)
		}
		send("a")
		n.gate.hold()
		go receive()
		synctest.Wait()
		go func() {
			if err := n.client.Purge(ctx, "q"); err != nil {
				t.Error(err)
			}
		}()
		synctest.Wait()
		n.gate.release()
		synctest.Wait()
		send("b")
		if receive() != 1 {
			t.Error("the retried attempt returned no message")
		}
	})
}

func TestReceiveAttemptBelongsToItsUser(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	ctx, ann, bob := t.Context(), n.engine.Client(core.Principal{Name: "ann"}), n.engine.Client(core.Principal{Name: "bob"})
	_, _, err := ann.Declare(ctx, "q", settings.DefaultQueueConfig(settings.KindFIFO))
	if err == nil {
		_, err = ann.Publish(ctx, "q", []core.Message{{Group: "g", DedupID: "1"}}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	for i, c := range []*core.Client{ann, bob, ann} {
		if got, err := c.Receive(ctx, "q", core.ReceiveOptions{AttemptID: "1"}, nil); err != nil || (len(got) == 1) != (c == ann) {
			t.Errorf("receive %d by %s returned %d messages (%v)", i, c.Principal().Name, len(got), err)
		}
	}
}
