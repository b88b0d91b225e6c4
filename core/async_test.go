package core_test

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// Asynchronous settlements and transactions complete in commit order, and only once they are durable.
func TestAsyncOperationsCompleteInCommitOrder(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	ctx := t.Context()
	if _, _, err := n.client.Declare(ctx, "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	msgs := []core.Message{{Body: []byte("a")}, {Body: []byte("b")}}
	if _, err := n.client.Publish(ctx, "q", msgs, nil); err != nil {
		t.Fatal(err)
	}
	got, err := n.client.Receive(ctx, "q", core.ReceiveOptions{Max: 2, Owner: n.client.NewOwner()}, nil)
	if err != nil || len(got) != 2 {
		t.Fatalf("Receive returned %d messages, error %v; want 2 messages", len(got), err)
	}

	completed := make(chan string, 10)
	report := func(what string) func([]error, error) {
		return func(errs []error, err error) { completed <- what + " " + errors.Join(append(errs, err)...).Error() }
	}
	ok := func(what string) func([]error, error) {
		return func(errs []error, err error) {
			if err = errors.Join(append(errs, err)...); err != nil {
				t.Errorf("%s: %v", what, err)
			}
			completed <- what
		}
	}
	del := func(d core.Delivery) []core.Settlement {
		return []core.Settlement{{Receipt: d.Receipt, Action: core.SettleDelete}}
	}
	n.gate.hold()
	if err := n.client.SettleAsync("q", del(got[0]), core.CommitNow, ok("first")); err != nil {
		t.Fatal(err)
	}
	if err := n.client.SettleAsync("q", del(got[0]), core.CommitNow, ok("first again")); err != nil {
		t.Fatal(err)
	}
	tx := n.client.Begin()
	if err := errors.Join(tx.Publish("q", msgs[0]), tx.Settle("q", del(got[1])[0])); err != nil {
		t.Fatal(err)
	}
	if err := tx.CommitAsync(func(p []core.Published, err error) { ok("transaction")(nil, err) }); err != nil {
		t.Fatal(err)
	}
	select {
	case what := <-completed:
		t.Errorf("%s completed before it was durable", what)
	default:
	}
	n.gate.release()
	for _, want := range []string{"first", "first again", "transaction"} {
		if what := <-completed; what != want {
			t.Errorf("operations completed out of order: got %q, want %q", what, want)
		}
	}
	if err := n.client.SettleAsync("q", del(got[0]), core.CommitNow, ok("nothing to do")); err != nil || <-completed != "nothing to do" {
		t.Errorf("deleting an already deleted message did not complete successfully (error %v)", err)
	}
	release := del(got[0])
	release[0].Action = core.SettleRelease
	if err := n.client.SettleAsync("q", release, core.CommitNow, report("gone:")); err != nil || <-completed != "gone: "+core.ErrNoMessage.Error() {
		t.Errorf("releasing a deleted message did not complete with ErrNoMessage (error %v)", err)
	}
	if err := n.client.SettleAsync("none", release, core.CommitNow, report("no queue")); !errors.Is(err, core.ErrNoQueue) {
		t.Errorf("SettleAsync on a missing queue returned %v, want ErrNoQueue", err)
	}
	if err := n.client.Begin().CommitAsync(func([]core.Published, error) { completed <- "empty" }); err != nil || <-completed != "empty" {
		t.Errorf("an empty transaction did not complete (error %v)", err)
	}
}
