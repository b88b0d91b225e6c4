package core_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

const dormantName = "session/q"

// idleSubscriber consumes the queue dormantName as a frontend does.
type idleSubscriber struct {
	*node
	t          *testing.T
	owner      *core.Owner
	attachment *core.Attachment
	watch      *core.Watch
	woken      chan struct{}
}

// testIdleSubscriber runs a test with a subscriber that waits on an empty memory queue, and on a stored one.
func testIdleSubscriber(t *testing.T, test func(*testing.T, *idleSubscriber)) {
	for _, kind := range []settings.QueueKind{settings.KindMemory, settings.KindStandard} {
		t.Run(fmt.Sprint(kind), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := &node{t: t, fs: vfs.NewCrashableMem()}
				n.tune = func(o *core.Options) { o.ReservedQueuePrefixes = []string{"session/"} }
				n.open()
				defer func() { n.close() }()
				s := &idleSubscriber{node: n, t: t, owner: n.client.NewOwner(), woken: make(chan struct{}, 1)}
				s.subscribe(kind)
				test(t, s)
				synctest.Wait()
				s.must(core.Audit(n.engine))
			})
		})
	}
}

func (s *idleSubscriber) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *idleSubscriber) subscribe(kind settings.QueueKind) {
	var err error
	if kind == settings.KindMemory {
		_, err = s.client.DeclareMemory(dormantName, settings.QueueConfig{Kind: kind}, s.owner, nil)
	} else {
		_, _, err = s.client.Declare(s.t.Context(), dormantName, settings.DefaultQueueConfig(kind))
	}
	s.must(err)
	s.must(s.client.Bind(s.t.Context(), core.Binding{Queue: dormantName, Filter: "news"}))
	s.attachment, err = s.client.Attach(dormantName, core.AttachOptions{})
	s.must(err)
	s.attachment.SetPrefetch(10)
	s.watch = core.NewWatch(func() { s.woken <- struct{}{} })
	s.expect("")
}

func (s *idleSubscriber) receive() ([]core.Delivery, error) {
	o := core.ReceiveOptions{Max: 1, Owner: s.owner, Watch: s.watch, Attachment: s.attachment}
	return s.client.Receive(s.t.Context(), dormantName, o, nil)
}

// expect receives the message with the given body, or nothing if the body is empty.
func (s *idleSubscriber) expect(body string) (receipt core.Receipt) {
	s.t.Helper()
	deliveries, err := s.receive()
	s.must(err)
	got := ""
	for _, d := range deliveries {
		got, receipt = string(d.Body), d.Receipt
	}
	if got != body {
		s.t.Fatalf("received %q, want %q", got, body)
	}
	return receipt
}

func (s *idleSubscriber) publish(body string) {
	if _, err := s.client.Publish(s.t.Context(), dormantName, []core.Message{{Body: []byte(body)}}, nil); err != nil {
		s.t.Error(err)
	}
}

func (s *idleSubscriber) acknowledge(r core.Receipt) {
	s.t.Helper()
	errs, err := s.client.Settle(s.t.Context(), dormantName, []core.Settlement{{Receipt: r}}, nil)
	s.must(err)
	s.must(errs[0])
}

// idle lets several sweeps pass, and checks whether the queue is dormant afterward.
func (s *idleSubscriber) idle(wantDormant bool) {
	s.t.Helper()
	time.Sleep(5*time.Minute + time.Second)
	if got := core.Dormant(s.engine, dormantName); got != wantDormant {
		s.t.Fatalf("dormant = %v, want %v", got, wantDormant)
	}
}

func TestSubscribingLeavesAMemoryQueueDormant(t *testing.T) {
	testIdleSubscriber(t, func(t *testing.T, s *idleSubscriber) {
		_, err := s.client.Queue(t.Context(), dormantName)
		s.must(err)
		s.attachment.AwaitEarlier()
		s.engine.Troubled(nil, 10)
		if got, want := core.Dormant(s.engine, dormantName), s.attachment.InMemory(); got != want {
			t.Errorf("dormant = %v, want %v", got, want)
		}
	})
}

func TestDormantQueueWakesItsSubscriber(t *testing.T) {
	testIdleSubscriber(t, func(t *testing.T, s *idleSubscriber) {
		s.must(s.client.Purge(t.Context(), dormantName))
		for _, body := range []string{"a", "b", "c"} {
			s.idle(true)
			s.publish(body)
			<-s.woken
			receipt := s.expect(body)
			s.expect("")
			s.idle(false) // the message is in flight
			s.acknowledge(receipt)
		}
		s.idle(true)
		st, err := s.client.Stats(t.Context(), dormantName)
		if err != nil || st.Enqueued != 3 || st.Messages != 0 || st.Waiters != 1 || st.Consumers != 1 {
			t.Errorf("got %+v, %v; want 3 enqueued, no messages, and 1 waiting consumer", st, err)
		}
		if c := s.engine.Counters(dormantName); c.Published != 3 || c.Acknowledged != 3 {
			t.Errorf("got the counters %+v, want 3 published and acknowledged", c)
		}
	})
}

func TestDemandLeavesAQueueDormant(t *testing.T) {
	testIdleSubscriber(t, func(t *testing.T, s *idleSubscriber) {
		s.idle(true)
		all, err := s.client.Demand(t.Context(), "")
		s.must(err)
		if got, want := len(all) == 1 && all[0].Waiting, !s.attachment.InMemory(); got != want {
			t.Errorf("got the demand %+v, want a waiting consumer only for a stored queue", all)
		}
		if !core.Dormant(s.engine, dormantName) {
			t.Error("the queue is active")
		}
	})
}

func TestDeletingADormantQueueWakesItsSubscriber(t *testing.T) {
	testIdleSubscriber(t, func(t *testing.T, s *idleSubscriber) {
		s.idle(true)
		if s.attachment.InMemory() {
			s.must(s.owner.Release(nil))
		} else {
			s.must(s.client.Delete(t.Context(), dormantName))
		}
		<-s.woken
		if _, err := s.receive(); err != core.ErrNoQueue {
			t.Errorf("got %v, want ErrNoQueue", err)
		}
	})
}

func TestCanceledWatchOfADormantQueueIsNotWoken(t *testing.T) {
	testIdleSubscriber(t, func(t *testing.T, s *idleSubscriber) {
		s.idle(true)
		s.watch.Cancel()
		s.publish("a")
		synctest.Wait()
		if len(s.woken) > 0 {
			t.Error("the watch was woken")
		}
		s.expect("a")
	})
}

func TestDormantQueueLosesNothingInACrash(t *testing.T) {
	testIdleSubscriber(t, func(t *testing.T, s *idleSubscriber) {
		if s.attachment.InMemory() {
			return
		}
		s.publish("old")
		<-s.woken
		s.acknowledge(s.expect("old"))
		s.expect("")
		s.idle(true)
		s.publish("new")
		s.expect("new")
		s.crash()
		got, err := s.client.Receive(t.Context(), dormantName, core.ReceiveOptions{Max: 10}, nil)
		if err != nil || len(got) != 1 || string(got[0].Body) != "new" || !got[0].Redelivered {
			t.Errorf("got %d messages, %v; want only the new one, as redelivered", len(got), err)
		}
	})
}

func TestSubscriberGetsEveryMessageWhileItsQueueKeepsFallingDormant(t *testing.T) {
	testIdleSubscriber(t, func(_ *testing.T, s *idleSubscriber) {
		var others sync.WaitGroup
		for i := range 300 {
			others.Go(func() { core.Trim(s.engine) })
			others.Go(func() { s.publish(fmt.Sprint(i)) })
			<-s.woken
			others.Go(func() { core.Trim(s.engine) })
			s.acknowledge(s.expect(fmt.Sprint(i)))
			s.expect("")
			others.Wait()
		}
	})
}
