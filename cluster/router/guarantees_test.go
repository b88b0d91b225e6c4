package router_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// simulation is a fixture that runs on fake time. No link stalls unless the test causes it, and synctest.Wait returns
// only when all shards are idle. A test can therefore show that something does not happen.
type simulation struct {
	*fixture
	holds []atomic.Pointer[chan struct{}] // by shard; see holdCommits
}

func simulate(t *testing.T, shards int, test func(*simulation), tune ...func(*core.Options)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &simulation{holds: make([]atomic.Pointer[chan struct{}], shards+1)} // a test may add a shard
		s.fixture = &fixture{routertest.New(t, shards, append(tune, func(o *core.Options) {
			o.Committer = heldCommitter{o.Committer, &s.holds[o.Shard]}
		})...), t}
		for shard := range shards {
			s.awaitLinks(shard, true)
			defer s.releaseCommits(shard)
		}
		test(s)
	})
}

// heldCommitter is like gatedCommitter, but waits on a channel, because fake time stops while a goroutine waits for a mutex.
type heldCommitter struct {
	change.Committer
	hold *atomic.Pointer[chan struct{}]
}

func (h heldCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	if released := h.hold.Load(); released != nil {
		<-*released
	}
	h.Committer.Submit(c, done)
}

// holdCommits keeps a shard from committing until releaseCommits is called. The shard still responds to pings.
func (s *simulation) holdCommits(shard int) { s.holds[shard].Store(new(make(chan struct{}))) }

func (s *simulation) releaseCommits(shard int) {
	if released := s.holds[shard].Swap(nil); released != nil {
		close(*released)
	}
}

// startSend begins to send a batch, and returns the channel that receives the result.
func (s *simulation) startSend(via int, queue string, msgs ...core.Message) <-chan error {
	s.t.Helper()
	result := make(chan error, 1)
	s.must(s.Client(via).PublishAsync(queue, msgs, func(_ []core.Published, err error) { result <- err }))
	synctest.Wait()
	return result
}

func TestSendIsAcknowledgedOnlyAfterTheOwningShardCommits(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		s.holdCommits(1)
		result := s.startSend(0, "q", core.Message{})
		time.Sleep(10 * time.Second)
		if len(result) > 0 {
			s.t.Fatalf("the send ended before its commit, with the error %v", <-result)
		}
		s.releaseCommits(1)
		s.must(<-result)
		s.wantStored("q", 0, 1)
	})
}

func TestOffloadedSendWithUnknownOutcomeIsNotRepeated(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		// One slow commit and four waiting sends make the local partition count as overloaded.
		s.holdCommits(0)
		slow := s.startSend(0, "q", core.Message{})
		time.Sleep(time.Second)
		s.releaseCommits(0)
		s.must(<-slow)
		s.holdCommits(0)
		for range 4 {
			s.startSend(0, "q", core.Message{})
		}
		s.Network.DropFrames(0, 1, 1, true)
		result := s.startSend(0, "q", core.Message{})
		s.releaseCommits(0)
		s.wantError(<-result, core.ErrOutcomeUnknown)
		synctest.Wait()
		s.wantStored("q", 5, 1)
	})
}

func TestStandardSendTakesTheLeastBusyPartition(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("q", standard(1, 2))
		s.declare("busy", standard(1))
		s.holdCommits(1)
		s.startSend(0, "busy", core.Message{})
		for range 6 {
			s.startSend(0, "q", core.Message{})
		}
		s.releaseCommits(1)
		synctest.Wait()
		s.wantStored("q", 0, 0, 6)
	})
}

func TestStandardSendAvoidsALinkWithoutCredit(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("q", standard(1, 2))
		s.declare("large", standard(1))
		s.declare("busy", standard(2))
		// The link to shard 1 has the fewest pending calls, but its only call uses up the credit of 8 MiB.
		s.Network.Pause(0, 1)
		s.startSend(0, "large", slices.Repeat([]core.Message{{Body: make([]byte, 200<<10)}}, 45)...)
		s.holdCommits(2)
		s.startSend(0, "busy", core.Message{})
		s.startSend(0, "busy", core.Message{})
		result := s.startSend(0, "q", core.Message{})
		s.releaseCommits(2)
		s.must(<-result)
		s.wantStored("q", 0, 0, 1)
	})
}

func TestFIFOSendIsNotDivertedFromAFullPartition(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		cfg := fifo()
		cfg.MaxMessages = 2
		s.declare("q", cfg)
		group := s.groupOn("q", 1)
		s.must(s.trySend(0, "q", group, "first"))
		for via := range 2 {
			s.wantError(s.trySend(via, "q", group, "second"), core.ErrQueueFull)
		}
		s.wantStored("q", 0, 1)
	})
}

func TestPartitionedFIFOQueueKeepsDeduplicatingByGroup(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", fifo())
		s.wantError(s.configure(1, "q", func(c *settings.QueueConfig) { c.DedupScope = settings.DedupQueue }), core.ErrCrossShard)
	})
}

func TestSequenceNumbersRiseWithinAGroup(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("q", fifo())
		group, last := s.groupOn("q", 2), core.Seq(0)
		for i, body := range numbered("m", 6) {
			if i == 3 {
				s.stop(2)
				s.restart(2)
			}
			out, err := s.Client(i%3).Publish(s.t.Context(), "q", []core.Message{{Body: []byte(body), Group: group}}, nil)
			s.must(err)
			if out[0].Seq <= last {
				s.t.Fatalf("message %d has the sequence number %d, after %d", i, out[0].Seq, last)
			}
			last = out[0].Seq
		}
	})
}

// calls returns the number of calls that a shard has made on its current links.
func (s *simulation) calls(from int) (n int) {
	synctest.Wait()
	for _, l := range s.Shard(from).Router.Links() {
		n += int(l.Calls)
	}
	return n
}

func TestRouterDoesNotPrefetch(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("q", standard(1, 2))
		s.send(1, "q", "a", "b", "c")
		s.send(2, "q", "d", "e", "f")
		s.receive(0, "q", 1)
		s.connect(0).take("q", nil)
		time.Sleep(time.Second)
		if n := s.local(1, "q").InFlight + s.local(2, "q").InFlight; n != 2 {
			s.t.Errorf("%d messages are leased, want 2", n)
		}
	})
}

func TestMessageWakesOneRemoteWaiterAtATime(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		woken := make(chan int, 16)
		for i := range 4 {
			watch := core.NewWatch(func() { woken <- i })
			defer watch.Cancel()
			_, err := s.Client(0).Receive(s.t.Context(), "q", core.ReceiveOptions{Max: 1, Watch: watch}, nil)
			s.must(err)
			if i == 0 {
				watch.Cancel() // this waiter has left, and must not get the wakeup
			}
		}
		synctest.Wait()
		s.send(1, "q", "a")
		// No waiter receives, so the wakeup passes to the next one after 250 ms.
		for _, want := range []int{1, 2} {
			time.Sleep(200 * time.Millisecond)
			if n := len(woken); n != 1 || <-woken != want {
				s.t.Fatalf("got %d wakeups, want only the one of waiter %d", n, want)
			}
		}
		if n := s.local(1, "q").InFlight; n != 0 {
			s.t.Errorf("%d messages are leased without a receive", n)
		}
	})
}

func TestPartitionIsAskedUntilItIsEmptyAndAgainOnANewLink(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		s.send(1, "q", "a", "b")
		c, watch := s.connect(0), core.NewWatch(func() {})
		defer watch.Cancel()
		receive := func(wantMessages, wantCalls int) {
			s.t.Helper()
			before := s.calls(0)
			got, err := c.Receive(s.t.Context(), "q", core.ReceiveOptions{Max: 1, Owner: c.owner, Watch: watch}, nil)
			if calls := s.calls(0) - before; err != nil || len(got) != wantMessages || calls != wantCalls {
				s.t.Fatalf("got %d messages with %d calls (error %v), want %d with %d", len(got), calls, err, wantMessages, wantCalls)
			}
			if len(got) > 0 {
				s.must(c.acknowledge("q", got...))
			}
		}
		receive(1, 1)
		receive(1, 1)
		receive(0, 1)
		receive(0, 0) // the watch is waiting on the partition

		s.Network.Cut(0, 1)
		s.send(1, "q", "c") // the wakeup is lost
		s.AwaitLink(0, 1, false)
		s.Network.Heal(0, 1)
		s.AwaitLink(0, 1, true)
		receive(1, 1)
	})
}

// attend lets long polls on each of the shards receive steadily from their own partition.
func (s *simulation) attend(queue string, shards ...int) {
	for range 11 {
		time.Sleep(50 * time.Millisecond)
		for _, shard := range shards {
			s.send(shard, queue, "m")
			s.consume(shard, queue, 1)
		}
	}
}

// poll is like fixture.poll, but first lets earlier receives cancel their remote watches, which count as waiters.
func (s *simulation) poll(via int, queue string, shards ...int) <-chan []core.Delivery {
	synctest.Wait()
	return s.fixture.poll(via, queue, shards...)
}

func TestLongPollWatchesAfterABurst(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		for i := range 40 {
			s.send(i%2, "q", "m")
			s.consume(i%2, "q", 1)
		}
		s.poll(0, "q", 0)
		synctest.Wait()
		if n := s.local(1, "q").Waiters; n != 1 {
			s.t.Errorf("shard 1 has %d waiters, want 1", n)
		}
	})
}

func TestLongPollsDoNotWatchAttendedPartitions(t *testing.T) {
	simulate(t, 4, func(s *simulation) {
		s.declare("q", standard())
		s.attend("q", 1, 2, 3, 0)
		before := s.calls(0)
		for range 10 {
			result := s.poll(0, "q", 0)
			synctest.Wait()
			s.send(0, "q", "m")
			<-result
		}
		if calls := s.calls(0) - before; calls != 3 {
			s.t.Errorf("10 long polls made %d calls, want one to each other shard", calls)
		}

		s.send(1, "q", "short")
		if got, err := s.shortPoll(0, "q"); err != nil || len(got) != 1 {
			s.t.Errorf("a short poll got %d messages and error %v, want the message", len(got), err)
		}

		result := s.poll(0, "q", 0)
		synctest.Wait()
		s.send(1, "q", "left behind")
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		if len(result) == 0 || len(<-result) != 1 {
			s.t.Error("the long poll did not get the message of a partition whose consumers have left")
		}
	})
}

func TestRepeatedReceivesOfALongPollShareOneTimer(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		var wakeups atomic.Int32
		watch := core.NewWatch(func() { wakeups.Add(1) })
		for range 2 {
			s.attend("q", 1, 0)
			for range 10 {
				_, err := s.Client(0).Receive(s.t.Context(), "q", core.ReceiveOptions{Max: 1, Watch: watch}, nil)
				s.must(err)
			}
			time.Sleep(time.Second)
			watch.Cancel()
			if n := wakeups.Swap(0); n != 1 {
				s.t.Errorf("the watch fired %d times, want once", n)
			}
		}
	})
}

func TestLongPollWatchesUnlessBothPartitionsAreAttended(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		for attended, queue := range []string{"local", "remote"} {
			s.declare(queue, standard())
			s.attend(queue, attended)
			s.poll(0, queue, 0)
			synctest.Wait()
			if n := s.local(1, queue).Waiters; n != 1 {
				s.t.Errorf("with only the %s partition attended, shard 1 has %d waiters, want 1", queue, n)
			}
		}
	})
}

func TestOnlyTheOwningShardVerifiesAHandle(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("q", standard(2))
		s.send(2, "q", "a")
		receipt := s.receive(1, "q", 1)[0].Receipt
		for via := range 2 {
			forged := s.Shard(via).Engine.ReceiptKey().AppendHandle(nil, receipt)
			s.wantError(s.trySettle(via, "q", core.SettleDelete, string(forged))[0], core.ErrBadReceipt)
		}
		s.wantStored("q", 0, 0, 1)
	})
}

func TestReceiveAttemptIsReplayedWhileAnotherPartitionIsDown(t *testing.T) {
	simulate(t, 4, func(s *simulation) {
		s.declare("q", fifo())
		o := core.ReceiveOptions{Max: 1, AttemptID: "x"}
		s.must(s.trySend(0, "q", s.groupOn("q", 3), "first"))
		first, err := s.Client(0).Receive(s.t.Context(), "q", o, nil)
		s.must(err)
		s.must(s.trySend(0, "q", s.groupOn("q", 1), "second"))
		s.stop(2)
		for range 8 { // one of the receives starts at another shard
			again, err := s.Client(1).Receive(s.t.Context(), "q", o, nil)
			if err != nil || len(again) != 1 || again[0].Receipt != first[0].Receipt {
				s.t.Fatalf("the retry returned %+v and error %v, want the receipt %+v", again, err, first[0].Receipt)
			}
		}
	})
}

func TestRedriveToPartitionedFIFOQueueNeedsTheSameShards(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("target", fifo())
		s.declare("fewer", fifo(0, 1))
		s.declare("same", fifo())
		_, err := s.Client(1).StartMove(s.t.Context(), core.MoveOptions{Source: "fewer", Destination: "target"})
		s.wantError(err, core.ErrCrossShard)
		s.must(s.trySend(0, "same", s.groupOn("target", 2), "a"))
		s.startMove(1, core.MoveOptions{Source: "same", Destination: "target"})
		s.awaitMove(1, "same", core.MoveCompleted)
		s.wantStored("target", 0, 0, 1)
	})
}

func TestOrderPriorityAndFairnessHoldWithinEachPartition(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		// The last message overtakes the others because of its priority, or because its group gets a turn.
		for i, test := range []struct {
			kind  settings.QueueKind
			first core.Message
			last  core.Message
			want  string
		}{
			{settings.KindStandard, core.Message{}, core.Message{}, "abcd"},
			{settings.KindPriority, core.Message{Priority: 1}, core.Message{Priority: 9}, "dabc"},
			{settings.KindStandard, core.Message{Group: "noisy"}, core.Message{Group: "quiet"}, "adbc"},
		} {
			queue, cfg := fmt.Sprint("q", i), standard(1, 2)
			cfg.Kind = test.kind
			s.declare(queue, cfg)
			for _, shard := range []int{1, 2} {
				for n, m := range []core.Message{test.first, test.first, test.first, test.last} {
					m.Body, m.Origin = []byte{byte(shard), "abcd"[n]}, core.OriginSQS
					s.must(<-s.startSend(shard, queue, m))
				}
			}
			got := map[byte]string{}
			for range 8 {
				body := s.consume(0, queue, 1)[0]
				got[body[0]] += body[1:]
			}
			if got[1] != test.want || got[2] != test.want {
				s.t.Errorf("case %d: got the orders %v, want %s from each shard", i, got, test.want)
			}
		}
	})
}

func TestSizeLimitIsDividedAmongPartitions(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		cfg, body := standard(), string(make([]byte, 1000))
		cfg.MaxBytes = 4500
		s.declare("q", cfg)
		s.send(0, "q", body, body, body, body)
		s.wantStored("q", 2, 2)
		s.wantError(s.trySend(0, "q", "", body), core.ErrQueueFull)
	})
}

func TestQueueIsNotChangedOrDeletedWithoutTheHomeShard(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		s.send(1, "q", "a")
		s.stop(0)
		s.wantError(s.configure(1, "q", func(c *settings.QueueConfig) { c.Delay = time.Minute }), core.ErrShardUnavailable)
		s.wantError(s.Client(1).Delete(s.t.Context(), "q"), core.ErrShardUnavailable)
		if q, err := s.Client(1).Queue(s.t.Context(), "q"); err != nil || q.Config.Delay != 0 {
			s.t.Errorf("got the delay %v and error %v, want an unchanged queue", q.Config.Delay, err)
		}
		s.restart(0)
		s.wantStored("q", 0, 1)
	})
}

func TestSlowPurgeMissesItsDeadline(t *testing.T) {
	// Shard 2 reads its ACL while it prepares the purge. Meanwhile, the deadline of shard 1 passes.
	var slow atomic.Bool
	slowACL := func(o *core.Options) {
		usertest.Of(o).Access = func() *access.Policy {
			if o.Shard == 2 && slow.Swap(false) {
				time.Sleep(10 * time.Second)
			}
			return nil
		}
	}
	simulate(t, 3, func(s *simulation) {
		s.declare("q", standard(1, 2))
		s.send(1, "q", "a")
		s.send(2, "q", "b")
		slow.Store(true)
		s.wantError(s.Shard(0).Engine.Client(core.Principal{Name: "ann"}).Purge(s.t.Context(), "q"), core.ErrOutcomeUnknown)
		time.Sleep(time.Minute) // the purge must not be repeated
		s.wantStored("q", 0, 1, 0)
	}, slowACL)
}

func TestDrainingShardRefusesASenderWithAnOldPlacement(t *testing.T) {
	simulate(t, 4, func(s *simulation) {
		s.declare("q", standard(2, 3))
		s.send(2, "q", "keeps the shard from retiring")
		s.Network.Cut(0, 1) // shard 1 does not learn of the drain
		s.AwaitLink(0, 1, false)
		s.must(s.tryDrain(0, 2))
		s.wantPlacement(1, "q", []int{2, 3}, []int{2, 3})
		s.send(1, "q", numbered("m", 4)...)
		for range 4 {
			s.must(s.tryCommit(1, sendStep("q", "")))
		}
		s.wantStored("q", 0, 0, 1, 8)
	})
}
