package core_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// This file holds regression tests for bugs found by the crash model.

// onNode runs f in a synctest bubble, on a node with a queue named "q".
func onNode(t *testing.T, n *node, f func(t *testing.T, n *node)) {
	synctest.Test(t, func(t *testing.T) {
		n.t, n.fs = t, vfs.NewCrashableMem()
		n.open()
		if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		f(t, n)
		n.close()
	})
}

func publish(t *testing.T, n *node, msgs ...core.Message) {
	t.Helper()
	if _, err := n.client.Publish(t.Context(), "q", msgs, nil); err != nil {
		t.Fatal(err)
	}
}

func text(s string) core.Message { return core.Message{Body: []byte(s)} }

func take(t *testing.T, n *node, o core.ReceiveOptions) []core.Delivery {
	t.Helper()
	ds, err := n.client.Receive(t.Context(), "q", o, nil)
	if err != nil {
		t.Fatal(err)
	}
	return ds
}

// Releasing a session's Owner must not overwrite a queue's stored state with outdated values. The risk arises when:
//  1. The queue is evicted from memory, but the Owner still points to the old queue object.
//  2. The queue is reloaded as a new object and changed.
//  3. The Owner is released.
func TestReleaseOwnerIgnoresEvictedQueue(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		publish(t, n, text("first"))
		o := n.client.NewOwner()
		ds := take(t, n, core.ReceiveOptions{Max: 1, Owner: o})
		if _, err := n.client.Settle(t.Context(), "q", []core.Settlement{{Receipt: ds[0].Receipt}}, nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Minute) // long enough to evict the idle queue
		publish(t, n, text("a"), text("b"), text("c"))
		if err := o.Release(nil); err != nil {
			t.Fatal(err)
		}
		n.close()
		n.open()
		st, err := n.client.Stats(t.Context(), "q")
		if err != nil || st.Messages != 3 || st.Bytes != 3 {
			t.Errorf("Stats = %+v, %v; want 3 messages with 3 bytes in total", st, err)
		}
	})
}

// A session receives a message and the node crashes, so the message is flagged as redelivered. The flag must survive a
// later clean restart.
func TestRedeliveredFlagSurvivesCleanRestart(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		publish(t, n, text("a"))
		if ds := take(t, n, core.ReceiveOptions{Max: 1, Owner: n.client.NewOwner()}); len(ds) != 1 || ds[0].Redelivered {
			t.Fatalf("received %+v, want one message that is not flagged as redelivered", ds)
		}
		n.crash()
		n.close()
		n.open()
		if ds := take(t, n, core.ReceiveOptions{Max: 1, Visibility: time.Minute}); len(ds) != 1 || !ds[0].Redelivered {
			t.Errorf("got %+v, want a redelivery", ds)
		}
	})
}

// Each queue stores a watermark: a sequence number above that of every message delivered to a session. After a crash,
// messages below the watermark are flagged as redelivered. A delivery must wait until the watermark is durable, or the
// message could return after a crash without the flag.
//
// Here, one receive has raised the watermark, but that write has not committed yet. A second receive relies on the same
// new watermark, so it must also wait for the commit.
func TestSessionsWaitForPendingWatermark(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		publish(t, n, text("a"), text("b"))
		n.gate.hold()
		var got sync.WaitGroup
		acked := 0
		var mu sync.Mutex
		for range 2 {
			got.Go(func() {
				_, err := n.client.Receive(context.Background(), "q", core.ReceiveOptions{Max: 1, Owner: n.client.NewOwner()}, nil)
				mu.Lock()
				defer mu.Unlock()
				acked++
				if err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		mu.Lock()
		if acked > 0 {
			t.Errorf("%d messages were delivered before the queue's watermark was written to disk, want 0", acked)
		}
		mu.Unlock()
		n.gate.release()
		got.Wait()
	})
}

// If a session is already waiting, the commit that stores a message also raises the watermark. The delivery then needs
// no commit of its own, and the message is still flagged as redelivered after a crash.
func TestWaitingSessionNeedsNoWatermarkCommit(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		o := core.ReceiveOptions{Max: 1, Owner: n.client.NewOwner(), Watch: core.NewWatch(func() {})}
		take(t, n, o)
		publish(t, n, text("a"))
		n.gate.hold() // a receive that waits for a commit now deadlocks, which fails the test
		if ds := take(t, n, o); len(ds) != 1 || ds[0].Redelivered {
			t.Errorf("received %+v, want one message that is not flagged as redelivered", ds)
		}
		n.gate.release()
		n.crash()
		if ds := take(t, n, core.ReceiveOptions{Max: 1, Visibility: time.Minute}); len(ds) != 1 || !ds[0].Redelivered {
			t.Errorf("got %+v, want a redelivery", ds)
		}
	})
}

// A waiting session must not make the watermark cover a whole backlog of messages that were never delivered.
func TestWaitingSessionDoesNotFlagBacklogAsRedelivered(t *testing.T) {
	tier.NoRace(t)
	const backlog, maxFlagged = 10_000, 4096 + 1024 // see ADR 8
	onNode(t, new(node), func(t *testing.T, n *node) {
		take(t, n, core.ReceiveOptions{Max: 1, Owner: n.client.NewOwner(), Watch: core.NewWatch(func() {})})
		publish(t, n, slices.Repeat([]core.Message{text("a")}, backlog)...)
		n.crash()
		flagged := 0
		for received := 0; received < backlog; {
			ds := take(t, n, core.ReceiveOptions{Max: 100, Visibility: time.Minute})
			if len(ds) == 0 {
				t.Fatalf("received only %d of %d messages", received, backlog)
			}
			received += len(ds)
			flagged += len(slices.DeleteFunc(ds, func(d core.Delivery) bool { return !d.Redelivered }))
		}
		if flagged > maxFlagged {
			t.Errorf("%d messages are flagged as redelivered, want at most %d", flagged, maxFlagged)
		}
	})
}

// A message group's lane record must be written even if one Change holds both the group's first message and a purge.
//
// After a purge, the background task that deletes the old messages finds each group through its lane record. Without
// that record, the group's messages would never be deleted.
func TestPurgeReapsLaneCreatedInSameChange(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		var mu sync.Mutex
		var put []core.Ref
		n.gate.mu.Lock()
		n.gate.seen = func(c *change.Change) {
			mu.Lock()
			defer mu.Unlock()
			for i := range c.Edits {
				if c.Edits[i].Kind == change.EditPutMessage {
					put = append(put, c.Edits[i].Ref)
				}
			}
		}
		n.gate.mu.Unlock()
		grouped := text("b")
		grouped.Group = "g"
		n.gate.hold()
		// The first send starts a commit, which the gate blocks. The second send therefore stays in the next Change,
		// together with the purge below.
		for _, m := range []core.Message{text("a"), grouped} {
			if err := n.client.PublishAsync("q", []core.Message{m}, func([]core.Published, error) {}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		purged := make(chan error, 1)
		go func() { purged <- n.client.Purge(context.Background(), "q") }()
		synctest.Wait()
		n.gate.release()
		if err := <-purged; err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		if len(put) != 2 {
			t.Errorf("%d messages were stored, want 2", len(put))
		}
		for _, r := range put {
			if rec, err := n.db.Message(r); rec != nil || err != nil {
				t.Errorf("message %v is still stored: %q, %v", r, rec, err)
			}
		}
	})
}

// slowPages is a Store that is slow to read delayed messages.
type slowPages struct {
	core.Store
	take time.Duration
}

// Delayed implements core.Store.
func (s slowPages) Delayed(q core.QID, due uint64, seq core.Seq, dueEnd uint64, visit func(uint64, core.Seq, []byte) bool) error {
	err := s.Store.Delayed(q, due, seq, dueEnd, visit)
	time.Sleep(s.take)
	return err
}

// The queue must deliver delayed message "b" despite this race:
//   - A receive is reading a page of delayed messages from storage.
//   - During the read, "b" is sent and becomes due, so the page does not contain it.
//   - The queue's timer has already fired, because a lease expired.
func TestMessageDueDuringPageReadIsDelivered(t *testing.T) {
	slow := &node{tune: func(o *core.Options) { o.Store = slowPages{o.Store, 50 * time.Millisecond} }}
	onNode(t, slow, func(t *testing.T, n *node) {
		a, b := text("a"), text("b")
		a.Delay, b.Delay = 100*time.Millisecond, 10*time.Millisecond
		publish(t, n, text("leased"))
		take(t, n, core.ReceiveOptions{Max: 1, Visibility: 110 * time.Millisecond})
		publish(t, n, a)
		time.Sleep(100 * time.Millisecond)
		got := map[string]bool{}
		receive := func() {
			ds, err := n.client.Receive(context.Background(), "q", core.ReceiveOptions{Max: 10, Visibility: time.Minute}, nil)
			if err != nil {
				t.Error(err)
			}
			for _, d := range ds {
				got[string(d.Body)] = true
			}
		}
		var reading sync.WaitGroup
		reading.Go(receive)
		synctest.Wait() // the receive is now blocked in the slow storage read
		publish(t, n, b)
		reading.Wait()
		time.Sleep(time.Second)
		for range 3 { // a receive may return only the cached messages, so try several times
			receive()
		}
		if !got["a"] || !got["b"] || !got["leased"] {
			t.Errorf("received the bodies %v, want \"leased\", \"a\" and \"b\"", got)
		}
	})
}

// A delayed message becomes due while a Receive call with a selector is reading a page from storage. The call must
// search the queue again. If it waited instead, no later event would wake it.
func TestSelectorFindsMessageDueDuringPageRead(t *testing.T) {
	slow := &node{tune: func(o *core.Options) { o.Store = slowPages{o.Store, 50 * time.Millisecond} }}
	onNode(t, slow, func(t *testing.T, n *node) {
		a, b := text("a"), text("b")
		a.Delay, b.Delay = 100*time.Millisecond, 120*time.Millisecond
		publish(t, n, a, b)
		for _, want := range []string{"a", "b"} {
			got := take(t, n, core.ReceiveOptions{Max: 1, Visibility: time.Minute, Wait: 20 * time.Second, Selector: parse(t, "colour IS NULL")})
			if len(got) != 1 || string(got[0].Body) != want {
				t.Fatalf("got %+v, want %s", got, want)
			}
		}
	})
}

// A queue's cursor marks where its undelivered messages start. After a crash, delivered messages can lie beyond it:
//   - Message "a" goes to a session, but the node crashes before recording that. The cursor stays at "a".
//   - The deliveries of "b", "c" and "d" were recorded.
//
// When the leases of "b", "c" and "d" expire, the queue must keep all three messages in memory. It must do so even
// though this test limits the queue to one such message (SetMaxReturned). If the queue forgot a message, it would later
// read that message again at the cursor, treat it as new, and lose its receive count.
func TestReturnedBeyondTheCursorKeepsItsCount(t *testing.T) {
	few := &node{opened: func(e *core.Engine) { core.SetMaxReturned(e, 1) }}
	onNode(t, few, func(t *testing.T, n *node) {
		publish(t, n, text("a"), text("b"), text("c"), text("d"))
		take(t, n, core.ReceiveOptions{Max: 1, Owner: n.client.NewOwner()})
		ds := take(t, n, core.ReceiveOptions{Max: 3, Visibility: time.Second})
		if len(ds) != 3 {
			t.Fatalf("received %+v, want 3 messages", ds)
		}
		for _, d := range ds { // extending a lease makes the engine store its delivery record immediately
			extend := core.Settlement{Receipt: d.Receipt, Action: core.SettleExtend, Delay: time.Second}
			if errs, err := n.client.Settle(t.Context(), "q", []core.Settlement{extend}, nil); err != nil || errs[0] != nil {
				t.Fatal(errs, err)
			}
		}
		n.crash()
		if _, err := n.client.Stats(t.Context(), "q"); err != nil { // loads the queue
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		want := map[string]uint32{"a": 1, "b": 2, "c": 2, "d": 2}
		for range 10 {
			for _, d := range take(t, n, core.ReceiveOptions{Max: 10, Visibility: time.Minute}) {
				body := string(d.Body)
				if d.State.Receives != want[body] {
					t.Errorf("%s: receive count = %d, want %d", body, d.State.Receives, want[body])
				}
				delete(want, body)
			}
		}
		if len(want) > 0 {
			t.Errorf("expected messages were not delivered: %v", want)
		}
	})
}

func TestRedeliveriesCountReleasesButNotRestarts(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		publish(t, n, text("a"))
		receive := func() core.Delivery {
			return take(t, n, core.ReceiveOptions{Max: 1, Owner: n.client.NewOwner()})[0]
		}
		for range 3 {
			release := []core.Settlement{{Receipt: receive().Receipt, Action: core.SettleRelease}}
			if _, err := n.client.Settle(t.Context(), "q", release, nil); err != nil {
				t.Fatal(err)
			}
		}
		for range 5 {
			receive()
			n.close()
			n.open()
		}
		if state := receive().State; state.Redeliveries() != 4 {
			t.Errorf("%+v has %d redeliveries, want 3 for the releases and 1 for all restarts", state, state.Redeliveries())
		}
	})
}
