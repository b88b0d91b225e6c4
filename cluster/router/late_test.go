package router_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// newSilenceable starts n shards. Locking the mutex holds back the responses of shard 1.
func newSilenceable(t *testing.T, n int) (*fixture, *sync.RWMutex) {
	silent := new(sync.RWMutex)
	return newFixture(t, n, func(o *core.Options) {
		if o.Shard == 1 {
			o.ConfirmLease = func() error {
				silent.RLock()
				defer silent.RUnlock()
				return nil
			}
		}
	}), silent
}

func TestReceiveWaitsForTheOnlyPartitionIfItIsSlow(t *testing.T) {
	f, silent := newSilenceable(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", "a")
	silent.Lock()
	var resuming sync.WaitGroup
	defer resuming.Wait()
	resuming.Go(func() {
		defer silent.Unlock()
		f.AwaitLink(0, 1, false)
		// A receive that had been abandoned would be repeated, and could return this message too.
		f.send(1, "q", "b")
	})
	if got, err := f.shortPoll(0, "q"); err != nil || len(got) != 1 || string(got[0].Body) != "a" {
		t.Errorf("got %d messages and error %v, want only the response to the first call", len(got), err)
	}
}

func TestSubscriberDoesNotOvertakeItsLateDeliveries(t *testing.T) {
	f, silent := newSilenceable(t, 2)
	f.declare("q", standard())
	f.send(1, "q", "a", "b")
	c, watch := f.connect(0), core.NewWatch(func() {})
	defer watch.Cancel()
	receive := func(ctx context.Context) []core.Delivery {
		got, _ := c.Receive(ctx, "q", core.ReceiveOptions{Max: 1, Owner: c.owner, Watch: watch}, nil)
		return got
	}
	silent.Lock()
	ctx, giveUp := context.WithCancel(t.Context())
	giveUp()
	receive(ctx)
	f.eventually("the message is leased", func() bool { return f.local(1, "q").InFlight == 1 })
	watch.Cancel() // as a subscriber does when it has no room
	time.AfterFunc(50*time.Millisecond, silent.Unlock)
	var got []core.Delivery
	f.eventually("a message arrives", func() bool {
		got = receive(t.Context())
		return len(got) > 0
	})
	if string(got[0].Body) != "a" {
		t.Errorf("got %q first, want a", got[0].Body)
	}
}

func TestLateResponseDoesNotReleaseAReplayedAttempt(t *testing.T) {
	f, silent := newSilenceable(t, 2)
	f.declare("q", fifo(1))
	f.must(f.trySend(1, "q", "g", "a"))
	o := core.ReceiveOptions{Max: 1, AttemptID: "x"}
	silent.Lock()
	ctx, giveUp := context.WithCancel(t.Context())
	giveUp()
	_, _ = f.Client(0).Receive(ctx, "q", o, nil)
	f.eventually("the message is leased", func() bool { return f.local(1, "q").InFlight == 1 })
	time.Sleep(20 * time.Millisecond) // the shard records the attempt after the lease
	var retried []core.Delivery
	f.eventually("the retry gets the message", func() bool {
		retried, _ = f.Client(1).Receive(t.Context(), "q", o, nil)
		return len(retried) == 1
	})
	silent.Unlock()
	for range 2 { // the second call follows the late response, and anything that the response has caused
		if got, err := f.shortPoll(0, "q"); err != nil || len(got) > 0 {
			t.Fatalf("got %d messages and error %v while the retry holds the message", len(got), err)
		}
	}
	f.must(f.trySettle(0, "q", core.SettleDelete, f.handles(1, retried...)...)[0])
}

// A queue can gain its first partition on another shard while a long poll is starting. The race is narrow, so the test
// repeats it.
func TestLongPollThatIsStartingSeesANewPartition(t *testing.T) {
	f := newFixture(t, 2)
	for i := range 50 {
		name := fmt.Sprint("q", i)
		f.declare(name, standard(0))
		var sender sync.WaitGroup
		sender.Go(func() {
			_, err := f.Client(0).Configure(t.Context(), name, func(cfg *settings.QueueConfig) error {
				cfg.Shards = settings.ShardSet{List: []int{1}}
				return nil
			})
			if err == nil {
				err = f.trySend(1, name, "", "m")
			}
			if err != nil {
				t.Error(err)
			}
		})
		f.consume(0, name, 1)
		sender.Wait()
	}
}
