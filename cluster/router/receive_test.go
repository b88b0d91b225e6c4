package router_test

import (
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
)

func TestOneConsumerEmptiesFourShards(t *testing.T) {
	f := newFixture(t, 4)
	f.declare("q", standard())
	var want []string
	for shard, prefix := range []string{"a", "b", "c", "d"} {
		f.send(shard, "q", numbered(prefix, 25)...)
		want = append(want, numbered(prefix, 25)...)
	}
	f.wantStored("q", 25, 25, 25, 25)
	if got := slices.Sorted(slices.Values(f.consume(2, "q", 100))); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	f.wantStored("q", 0, 0, 0, 0)
}

// poll starts a long poll for one message, and returns once it is waiting on the given shards.
func (f *fixture) poll(via int, queue string, shards ...int) <-chan []core.Delivery {
	before := map[int]int{}
	for _, shard := range shards {
		before[shard] = f.local(shard, queue).Waiters
	}
	result, c := make(chan []core.Delivery, 1), f.Client(via)
	var running sync.WaitGroup
	f.t.Cleanup(running.Wait)
	running.Go(func() {
		out, _ := c.Receive(f.t.Context(), queue, core.ReceiveOptions{Max: 1, Wait: time.Hour}, nil)
		result <- out
	})
	f.eventually("the poll is waiting", func() bool {
		return !slices.ContainsFunc(shards, func(shard int) bool { return f.local(shard, queue).Waiters <= before[shard] })
	})
	return result
}

func TestLongPollLeasesFromOnePartition(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	result := f.poll(0, "q", 0, 1, 2)
	var sending sync.WaitGroup
	for shard := range 3 {
		sending.Go(func() { f.send(shard, "q", "m") })
	}
	sending.Wait()
	if got := <-result; len(got) != 1 {
		t.Fatalf("the poll returned %d messages, want 1", len(got))
	}
	f.eventually("no watch is left", func() bool {
		return f.local(0, "q").Waiters+f.local(1, "q").Waiters+f.local(2, "q").Waiters == 0
	})
	for _, d := range slices.Concat(f.receive(1, "q", 1), f.receive(1, "q", 1)) {
		if d.State.Receives != 1 || d.Redelivered {
			t.Errorf("a message that the poll did not return has been received %d times", d.State.Receives)
		}
	}
}

// The sender starts each round just as the consumer finds the queue empty.
func TestNoWakeupIsLost(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1, 2))
	next := make(chan struct{})
	var sending sync.WaitGroup
	defer sending.Wait()
	defer close(next)
	sending.Go(func() {
		for i := 0; ; i++ {
			if _, open := <-next; !open {
				return
			}
			if err := f.trySend(1+i%2, "q", "", "m"); err != nil {
				t.Error(err)
			}
		}
	})
	for range 300 {
		next <- struct{}{}
		f.consume(0, "q", 1)
	}
}

func TestLongPollSurvivesTheRestartOfAPartition(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard())
	result := f.poll(0, "q", 0, 1)
	f.stop(1)
	f.Start(1)
	f.send(1, "q", "a")
	if got := <-result; len(got) != 1 {
		t.Errorf("the poll returned %d messages, want 1", len(got))
	}
}

// A watch that never receives stands for a frozen router whose link is still up.
func TestUnusedWakeupIsPassedOn(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	fired := make(chan struct{}, 8)
	watch := core.NewWatch(func() { fired <- struct{}{} })
	defer watch.Cancel()
	_, err := f.Client(0).Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Watch: watch}, nil)
	f.must(err)
	result := f.poll(1, "q", 1)
	f.send(1, "q", "a")
	<-fired
	if got := <-result; len(got) != 1 {
		t.Errorf("the second waiter got %d messages, want 1", len(got))
	}
}

func TestEveryEighthReceiveStartsAtAnotherShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	for shard := range 3 {
		f.send(shard, "q", numbered("m", 40)...)
	}
	for range 32 {
		f.consume(0, "q", 1)
	}
	f.wantStored("q", 12, 38, 38)
}

func (f *fixture) shortPoll(via int, queue string) ([]core.Delivery, error) {
	return f.Client(via).Receive(f.t.Context(), queue, core.ReceiveOptions{Max: 10}, nil)
}

func TestPollIsEmptyOnlyIfEveryReachablePartitionIs(t *testing.T) {
	f := newFixture(t, 4)
	f.declare("q", standard(1, 2, 3))
	f.stop(1)
	for i := range 20 {
		f.send(2+i%2, "q", "m")
		// A busy machine can make a shard stall, and a stalled shard is skipped.
		if got, err := f.shortPoll(0, "q"); err != nil || len(got) == 0 && f.Shard(0).Router.Reaches(2+i%2) {
			t.Fatalf("got %d messages and error %v, want a message", len(got), err)
		}
	}
	f.stop(2)
	_, err := f.shortPoll(0, "q")
	f.must(err)
	f.stop(3)
	_, err = f.shortPoll(0, "q")
	f.wantError(err, core.ErrShardUnavailable)
}

func TestSilentPartitionIsSkippedAndItsLateDeliveriesAreReleased(t *testing.T) {
	f, silent := newSilenceable(t, 2)
	f.declare("q", standard())
	f.send(1, "q", "a")
	silent.Lock()
	got, err := f.shortPoll(0, "q")
	leased := f.local(1, "q").InFlight
	silent.Unlock()
	if len(got) != 0 || err != nil || leased != 1 {
		t.Fatalf("got %d messages and error %v with %d leased, want an empty result and one lease", len(got), err, leased)
	}
	if d := f.receive(1, "q", 1)[0]; d.State.Receives != 1 || d.Redelivered {
		t.Errorf("the message has been received %d times (redelivered: %v), want once", d.State.Receives, d.Redelivered)
	}
}

func TestReceiptHandleWorksOnEveryNode(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	var handles []string
	for shard := range 3 {
		f.send(shard, "q", "m")
		handles = append(handles, f.handles(1, f.receive(1, "q", 1)...)...)
	}
	if len(handles[0]) != message.ReceiptHandleBytes {
		t.Errorf("a handle of shard 0 has %d bytes, want the original format", len(handles[0]))
	}

	// The shard number is signed, and follows the 42 bytes of the original format.
	raw, err := base64.StdEncoding.DecodeString(handles[1])
	f.must(err)
	for _, shard := range []byte{0, 2, 9} {
		raw[43] = shard
		f.wantError(f.trySettle(0, "q", core.SettleDelete, base64.StdEncoding.EncodeToString(raw))[0], core.ErrBadReceipt)
	}
	f.wantStored("q", 1, 1, 1)

	f.stop(2)
	errs := f.trySettle(0, "q", core.SettleDelete, append(handles, "junk")...)
	f.must(errors.Join(errs[:2]...))
	f.wantError(errs[2], core.ErrShardUnavailable)
	f.wantError(errs[3], core.ErrBadReceipt)
	f.restart(2)
	f.wantStored("q", 0, 0, 1)
	f.must(f.trySettle(0, "q", core.SettleDelete, handles[2])[0])
	f.wantStored("q", 0, 0, 0)
}

func TestReceiveAttemptIsReplayedOnAnotherNode(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", fifo())
	receive := func(via int) []core.Delivery {
		out, err := f.Client(via).Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Wait: time.Minute, AttemptID: "x"}, nil)
		f.must(err)
		return out
	}
	f.must(f.trySend(0, "q", f.groupOn("q", 2), "first"))
	first := receive(0)
	f.must(f.trySend(0, "q", f.groupOn("q", 1), "second"))
	if again := receive(1); len(again) != 1 || again[0].Receipt != first[0].Receipt {
		t.Errorf("the retry returned %+v, want the receipt %+v", again, first[0].Receipt)
	}
}

func TestSelectorAppliesOnAnotherShard(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	for _, color := range []string{"red", "blue"} {
		m := core.Message{Body: []byte(color), Attributes: []core.Attribute{{Name: "color", Value: []byte(color)}}}
		_, err := f.Client(0).Publish(t.Context(), "q", []core.Message{m}, nil)
		f.must(err)
	}
	blue, err := selector.Parse("color = 'blue'")
	f.must(err)
	got, err := f.Client(0).Receive(t.Context(), "q", core.ReceiveOptions{Max: 10, Wait: time.Minute, Selector: blue}, nil)
	if err != nil || len(got) != 1 || string(got[0].Body) != "blue" {
		t.Errorf("got %d messages and error %v, want only the blue one", len(got), err)
	}
}

func TestMessagesWithoutRoomReturnUncounted(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", "a", "b", "c")
	o := core.ReceiveOptions{Max: 10, Wait: time.Minute, Grant: func(int64) bool { return false }}
	if got, err := f.Client(0).Receive(t.Context(), "q", o, nil); err != nil || len(got) != 1 {
		t.Fatalf("got %d messages and error %v, want only the first", len(got), err)
	}
	if d := f.receive(0, "q", 1)[0]; string(d.Body) != "b" || d.State.Receives != 1 {
		t.Errorf("got %q after %d receives, want b after 1", d.Body, d.State.Receives)
	}
}

func TestReceiveWithoutALeaseDeliversEveryMessageThatItCounts(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", "a", "b", "c")
	o := core.ReceiveOptions{
		Max: 10, Wait: time.Minute, Visibility: core.Immediately,
		GrantFirst: true, Grant: func(int64) bool { return false },
	}
	if got, err := f.Client(0).Receive(t.Context(), "q", o, nil); err != nil || len(got) != 3 {
		t.Fatalf("got %d messages and error %v, want all three", len(got), err)
	}
}

func TestLargeMessageStaysOnItsShardUntilThereIsRoom(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", strings.Repeat("x", 100<<10))
	o := core.ReceiveOptions{
		Wait: time.Minute, Visibility: core.Immediately,
		GrantFirst: true, Grant: func(int64) bool { return false },
	}
	if _, err := f.Client(0).Receive(t.Context(), "q", o, nil); !errors.Is(err, core.ErrNotGranted) {
		t.Fatalf("got error %v without room, want core.ErrNotGranted", err)
	}
	o.Grant = func(int64) bool {
		if d := f.receive(1, "q", 1)[0]; d.State.Receives != 1 {
			t.Errorf("the receive count is %d, want 1", d.State.Receives)
		}
		return true
	}
	if _, err := f.Client(0).Receive(t.Context(), "q", o, nil); !errors.Is(err, core.ErrNotGranted) {
		t.Fatalf("got error %v after another consumer took the message, want core.ErrNotGranted", err)
	}
}

func TestReplayNeedsRoomForAllItsMessages(t *testing.T) {
	const size = 50 << 10
	f := newFixture(t, 2)
	f.declare("q", fifo())
	for _, id := range []string{"a", "b", "c"} {
		m := core.Message{Body: make([]byte, size), Group: f.groupOn("q", 1), DedupID: id}
		_, err := f.Client(1).Publish(t.Context(), "q", []core.Message{m}, nil)
		f.must(err)
	}
	first, err := f.Client(1).Receive(t.Context(), "q", core.ReceiveOptions{Max: 10, Wait: time.Minute, AttemptID: "x"}, nil)
	f.must(err)
	replay := func(via int, room int64) ([]core.Delivery, error) {
		o := core.ReceiveOptions{Max: 10, AttemptID: "x", GrantFirst: true}
		o.Grant = func(bytes int64) bool {
			room -= bytes
			return room >= 0
		}
		return f.Client(via).Receive(t.Context(), "q", o, nil)
	}
	for via := range 2 {
		_, err := replay(via, 2*size)
		f.wantError(err, core.ErrNotGranted)
		again, err := replay(via, 4*size)
		f.must(err)
		if !slices.EqualFunc(first, again, func(a, b core.Delivery) bool { return a.Receipt == b.Receipt }) {
			t.Errorf("the replay through shard %d returned other receipts", via)
		}
	}
}

func TestReceiveWithoutALeaseOrRoomStaysSmall(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", slices.Repeat([]string{strings.Repeat("x", 30<<10)}, 5)...)
	o := core.ReceiveOptions{
		Max: 10, Wait: time.Minute, Visibility: core.Immediately,
		GrantFirst: true, Grant: func(int64) bool { return false },
	}
	if got, err := f.Client(0).Receive(t.Context(), "q", o, nil); err != nil || len(got) != 2 {
		t.Fatalf("got %d messages and error %v, want two", len(got), err)
	}
}

func TestRoomForAnOfferAdmitsNoLargerMessage(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", strings.Repeat("x", 100<<10), strings.Repeat("x", 200<<10))
	o := core.ReceiveOptions{Wait: time.Minute, Visibility: core.Immediately, GrantFirst: true}
	o.Grant = func(int64) bool {
		f.receive(1, "q", 1) // another consumer takes the offered message
		return true
	}
	_, err := f.Client(0).Receive(t.Context(), "q", o, nil)
	f.wantError(err, core.ErrNotGranted)
}
