package router_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/settings"
)

// subscriber is a push consumer's session with one ranked subscription.
type subscriber struct {
	*core.Attachment
	f           *fixture
	queue       string
	client      *core.Client
	owner       *core.Owner
	watch       *core.Watch
	woken       chan struct{}
	interrupted atomic.Bool
}

func (f *fixture) subscribe(via int, queue string, o core.AttachOptions) *subscriber {
	f.t.Helper()
	s := &subscriber{f: f, queue: queue, client: f.Client(via), woken: make(chan struct{}, 1)}
	s.client.Connection().OnInterrupt(func(error) { s.interrupted.Store(true) })
	s.owner, s.watch = s.client.NewOwner(), core.NewWatch(func() {
		select {
		case s.woken <- struct{}{}:
		default:
		}
	})
	var err error
	o.Ranked = true
	s.Attachment, err = s.client.Attach(queue, o)
	f.must(err)
	return s
}

func (s *subscriber) poll() ([]core.Delivery, error) {
	return s.client.Receive(s.f.t.Context(), s.queue, core.ReceiveOptions{Max: 1, Owner: s.owner, Watch: s.watch, Attachment: s.Attachment}, nil)
}

// next receives again each time the watch fires, until it gets a message or an error.
func (s *subscriber) next() (string, error) {
	for {
		if out, err := s.poll(); err != nil {
			return "", err
		} else if len(out) > 0 {
			return string(out[0].Body), nil
		}
		select {
		case <-s.woken:
		case <-time.After(time.Minute):
			return "", context.DeadlineExceeded
		}
	}
}

func (s *subscriber) want(body string) {
	s.f.t.Helper()
	if got, err := s.next(); got != body {
		s.f.t.Fatalf("received %q, error %v; want %q", got, err, body)
	}
}

func (s *subscriber) wantNothing() {
	s.f.t.Helper()
	if out, err := s.poll(); len(out) > 0 || err != nil {
		s.f.t.Fatalf("received %d messages, error %v; want nothing", len(out), err)
	}
}

func (s *subscriber) pause() {
	s.watch.Cancel()
	s.Pause()
}

func (s *subscriber) leave() (last bool) {
	s.watch.Cancel()
	s.f.must(s.owner.Release(nil))
	return s.Close()
}

func (f *fixture) awaitSubscribers(shard int, queue string, n int) {
	f.t.Helper()
	f.eventually("the partition has the expected subscribers", func() bool { return f.Shard(shard).Engine.Subscribers(queue).All == n })
}

func (f *fixture) setShards(queue string, shards ...int) {
	f.t.Helper()
	f.must(f.configure(core.HomeShard, queue, func(cfg *settings.QueueConfig) { cfg.Shards = settings.ShardSet{List: shards} }))
}

func TestExclusiveSubscribersOnSeveralShardsTakeTurns(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	f.send(2, "q", "a", "b")
	exclusive := core.AttachOptions{Exclusive: true}
	first, second, third := f.subscribe(1, "q", exclusive), f.subscribe(0, "q", exclusive), f.subscribe(2, "q", exclusive)
	second.wantNothing()
	third.wantNothing()
	first.want("a")
	if first.leave() {
		t.Error("the first of three subscribers was reported as the last")
	}
	third.wantNothing()
	second.want("a")
	second.leave()
	third.want("a")
	if !third.leave() {
		t.Error("the last subscriber was not reported")
	}
}

func TestExclusiveSubscriberIsInterruptedBeforeItsSuccessorReceives(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	f.send(2, "q", "a", "b")
	first, second := f.subscribe(1, "q", core.AttachOptions{Exclusive: true}), f.subscribe(0, "q", core.AttachOptions{Exclusive: true})
	first.want("a")
	f.Network.Pause(1, 2)
	second.want("a")
	if !first.interrupted.Load() {
		t.Error("two exclusive subscribers are active")
	}
}

func TestExclusiveSubscriberReturnsAsStandby(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	first, second := f.subscribe(1, "q", core.AttachOptions{Exclusive: true}), f.subscribe(0, "q", core.AttachOptions{Exclusive: true})
	f.Network.Cut(1, 2)
	f.AwaitLink(1, 2, false)
	f.send(2, "q", "a", "b")
	second.want("a")
	f.Network.Heal(1, 2)
	f.AwaitLink(1, 2, true)
	first.wantNothing()
	second.leave()
	first.want("a")
}

func TestPriorityHoldsAcrossShards(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	f.send(2, "q", "a", "b", "c")
	low, high := f.subscribe(0, "q", core.AttachOptions{}), f.subscribe(1, "q", core.AttachOptions{Priority: 1})
	low.wantNothing()
	high.pause()
	low.want("a")
	high.want("b")
	low.wantNothing()
}

func TestIdleSubscriberIsAttachedAgainAfterFailover(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	high := f.subscribe(1, "q", core.AttachOptions{Priority: 1})
	high.pause()
	f.stop(2)
	f.restart(2)
	f.awaitSubscribers(2, "q", 1)
	f.send(2, "q", "a")
	f.subscribe(0, "q", core.AttachOptions{}).want("a")
	high.leave()
	f.awaitSubscribers(2, "q", 1)
}

func TestSubscriberOnAnotherShardKeepsIdleQueue(t *testing.T) {
	f := newFixture(t, 2)
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.IdleExpiry, cfg.Prefetch = time.Second, 7
	f.must(f.tryDeclare(0, "internal/attached", cfg))
	s := f.subscribe(1, "internal/attached", core.AttachOptions{})
	if got := s.Prefetch(); got != 7 {
		t.Errorf("got prefetch %d, want 7", got)
	}
	f.must(f.tryDeclare(0, "unused", cfg))
	exists := func(name string) bool {
		_, err := f.Client(0).Queue(t.Context(), name)
		return err == nil
	}
	f.eventually("the unused queue expires", func() bool { return !exists("unused") })
	if !exists("internal/attached") {
		t.Fatal("the queue expired although it has a subscriber")
	}
	s.leave()
	f.eventually("the queue expires", func() bool { return !exists("internal/attached") })
}

func TestPartitionedQueueRefusesExclusiveAndPrioritySubscribers(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1, 2))
	f.declare("q.fifo", fifo(1, 2))
	for _, queue := range []string{"q", "q.fifo"} {
		for via := range 3 {
			for _, o := range []core.AttachOptions{{Ranked: true, Exclusive: true}, {Ranked: true, Priority: -1}} {
				_, err := f.Client(via).Attach(queue, o)
				f.wantError(err, core.ErrCrossShard)
			}
		}
		f.awaitSubscribers(1, queue, 0)
	}
}

func TestExclusiveSubscribersEndWhenQueueBecomesPartitioned(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(0))
	var ending sync.WaitGroup
	for via := range 3 {
		s := f.subscribe(via, "q", core.AttachOptions{Exclusive: true})
		s.wantNothing()
		ending.Go(func() {
			if _, err := s.next(); !errors.Is(err, core.ErrCrossShard) {
				t.Errorf("subscriber on shard %d: got %v, want ErrCrossShard", via, err)
			}
		})
	}
	f.setShards("q", 0, 1)
	ending.Wait()
}

func TestSubscriberFollowsNewPartition(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(0))
	s, idle := f.subscribe(0, "q", core.AttachOptions{}), f.subscribe(0, "q", core.AttachOptions{})
	s.wantNothing()
	f.setShards("q", 1)
	f.send(1, "q", "a")
	s.want("a")
	f.awaitSubscribers(1, "q", 1)
	if s.leave() {
		t.Error("a subscriber was reported as the last, but another is attached to the old partition")
	}
	if !idle.leave() {
		t.Error("the last subscriber was not reported")
	}
}

func TestOneOfConcurrentSubscribersIsLastOnPartitionedQueue(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	for range 20 {
		var last atomic.Bool
		var leaving sync.WaitGroup
		for _, s := range []*subscriber{f.subscribe(1, "q", core.AttachOptions{}), f.subscribe(2, "q", core.AttachOptions{})} {
			leaving.Go(func() { last.CompareAndSwap(false, s.Close()) })
		}
		leaving.Wait()
		if !last.Load() {
			t.Fatal("no subscriber was reported as the last")
		}
	}
	s := f.subscribe(1, "q", core.AttachOptions{})
	f.stop(2)
	if s.leave() {
		t.Error("a subscriber was reported as the last while a partition was down")
	}
}

// eventLog collects the events of one shard that concern consumers.
type eventLog chan event.Event

func (l eventLog) Observe(e event.Event) { l <- e }
func (eventLog) EventKinds() []string {
	return []string{event.ConsumerStarted, event.NoConsumer}
}

func TestEventsCountSubscribersOfOtherShards(t *testing.T) {
	logs := []eventLog{make(eventLog, 10), make(eventLog, 10), make(eventLog, 10)}
	f := newFixture(t, 3, func(o *core.Options) { o.Observers = []event.Observer{logs[o.Shard]} })
	f.declare("q", standard(2))
	f.declare("unread", standard(2))
	for via, log := range logs {
		s := f.subscribe(via, "q", core.AttachOptions{})
		s.client.Connected(event.Peer{}).SetSubscriptions([]event.Consumer{{Queue: "q"}})
		if e := <-log; e.Consumers != via+1 {
			t.Errorf("shard %d reported %d consumers, want %d", via, e.Consumers, via+1)
		}
		if via == 0 {
			f.send(2, "q", "has a consumer")
			f.send(2, "unread", "has none")
			if e := <-logs[2]; e.Queue != "unread" {
				t.Errorf("got event %s for queue %s, want the first for queue unread", e.Kind, e.Queue)
			}
		}
	}
}

func TestEachSubscriberCountsOnOneShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1, 2))
	f.must(f.tryDeclare(0, "internal/q", settings.DefaultQueueConfig(settings.KindStandard)))
	for _, queue := range []string{"q", "internal/q"} {
		total := 0
		for via := range 3 {
			f.subscribe(via, queue, core.AttachOptions{})
		}
		for shard := range 3 {
			total += f.Shard(shard).Engine.Consumers(queue)
		}
		if total != 3 {
			t.Errorf("the shards count %d consumers of %s, want 3", total, queue)
		}
	}
}
