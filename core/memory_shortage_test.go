package core_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
)

func TestStalledSubscribersShrinkInsteadOfBeingEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, pool := t.Context(), budget.NewPool(32<<20, slog.New(slog.DiscardHandler))
		go pool.Run(ctx)
		n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) { o.Memory = pool }}
		n.open()
		defer n.close()
		const subscribers = 9
		for i := range subscribers {
			owner := n.client.NewOwner()
			owner.Account = pool.Open(0, func() {})
			cfg := settings.QueueConfig{Kind: settings.KindMemory, Overflow: settings.OverflowDropOldest}
			q, err := n.client.DeclareMemory(fmt.Sprint("q", i), cfg, owner, nil)
			if err == nil {
				err = n.client.Bind(ctx, core.Binding{Filter: "t", Queue: q.Name})
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		publish := func(mebibytes int) {
			for range mebibytes {
				p := core.TopicPublish{Topic: "t", Messages: []core.Message{{Body: make([]byte, 1<<20)}}}
				if _, err := n.client.PublishTopic(ctx, p, nil); err != nil {
					t.Fatal(err)
				}
				synctest.Wait() // the pool shrinks the backlogs in its own goroutine
				if st := pool.Stats(); st.Used > st.Limit {
					t.Fatalf("the buffers caused a shortage: %+v", st)
				}
			}
		}
		wantMessages := func(least, most int64) {
			t.Helper()
			time.Sleep(2 * time.Second)
			if evicted := pool.Stats().Evicted; evicted > 0 {
				t.Fatalf("%d connections were evicted", evicted)
			}
			for i := range subscribers {
				if st, err := n.client.Stats(ctx, fmt.Sprint("q", i)); err != nil || st.Messages < least || st.Messages > most {
					t.Errorf("queue %d has %d messages (%v), want %d to %d", i, st.Messages, err, least, most)
				}
			}
		}

		publish(26)
		wantMessages(26, 26)

		other := pool.Open(10<<20, func() {}) // needs memory while nothing is published
		wantMessages(15, 18)
		other.Close()

		publish(40)
		wantMessages(15, 30)
	})
}

// shortage is a node whose clients share 32 MiB.
type shortage struct {
	*node
	pool        *budget.Pool
	closed      atomic.Int32 // subscribers that their overflow policy has closed
	wantEvicted int64
}

func withShortage(t *testing.T, run func(*testing.T, *shortage)) {
	synctest.Test(t, func(t *testing.T) {
		s := &shortage{pool: budget.NewPool(32<<20, slog.New(slog.DiscardHandler))}
		go s.pool.Run(t.Context())
		s.node = &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) { o.Memory = s.pool }}
		s.open()
		defer s.close()
		run(t, s)
		time.Sleep(2 * time.Second)
		if st := s.pool.Stats(); st.Evicted != s.wantEvicted || st.Used > st.Limit {
			t.Errorf("the backlogs caused a shortage: %+v", st)
		}
	})
}

func (s *shortage) declareMemory(queue, user string, overflow settings.Overflow) *core.Owner {
	owner := s.client.NewOwner()
	owner.Account = s.pool.Open(0, func() {})
	owner.Account.SetUser(user)
	cfg := settings.QueueConfig{Kind: settings.KindMemory, Overflow: overflow}
	if _, err := s.client.DeclareMemory(queue, cfg, owner, func() { s.closed.Add(1) }); err != nil {
		s.t.Fatalf("%v", err)
	}
	return owner
}

// fill sends messages of 1 MiB, and returns how many the queue has refused.
func (s *shortage) fill(queue string, messages int) (refused int) {
	for range messages {
		_, err := s.client.Publish(context.Background(), queue, []core.Message{{Body: make([]byte, 1<<20)}}, nil)
		if errors.Is(err, core.ErrQueueFull) {
			refused++
		} else if err != nil {
			s.t.Fatalf("%v", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
	return refused
}

func (s *shortage) length(queue string) int64 {
	st, err := s.client.Stats(context.Background(), queue)
	if err != nil {
		s.t.Fatalf("%v", err)
	}
	return st.Messages
}

func TestLargestBacklogAppliesItsOverflowPolicy(t *testing.T) {
	policies := []settings.Overflow{settings.OverflowDropOldest, settings.OverflowReject, settings.OverflowClose}
	for _, slow := range policies {
		for _, bursty := range policies {
			withShortage(t, func(t *testing.T, s *shortage) {
				s.declareMemory("slow", "ann", slow)
				s.declareMemory("burst", "ann", bursty)
				s.fill("burst", 2)
				refused := s.fill("slow", 50)
				s.fill("burst", 2)
				if (refused > 0) != (slow != settings.OverflowDropOldest) {
					t.Errorf("policy %v refused %d messages", slow, refused)
				}
				if closed := s.closed.Load(); (closed > 0) != (slow == settings.OverflowClose) {
					t.Errorf("policy %v closed %d subscribers", slow, closed)
				}
				if got := s.length("burst"); got != 4 {
					t.Errorf("beside policy %v, a burst with policy %v kept %d of 4 messages", slow, bursty, got)
				}
			})
		}
	}
}

func TestBacklogsOfManyUsersGiveWay(t *testing.T) {
	withShortage(t, func(t *testing.T, s *shortage) {
		for i := range 20 {
			name := fmt.Sprint("device", i)
			s.declareMemory(name, name, settings.OverflowDropOldest)
			s.fill(name, 3)
		}
		if s.length("device0") == 0 {
			t.Error("the newest message was dropped")
		}
	})
}

func TestSmallBacklogsOfOneUserDoNotShrinkThoseOfAnother(t *testing.T) {
	withShortage(t, func(t *testing.T, s *shortage) {
		s.declareMemory("burst", "bob", settings.OverflowDropOldest)
		s.fill("burst", 3)
		for i := range 20 {
			s.declareMemory(fmt.Sprint("q", i), "ann", settings.OverflowDropOldest)
			s.fill(fmt.Sprint("q", i), 2)
		}
		if got := s.length("burst"); got != 3 {
			t.Errorf("bob kept %d of 3 messages", got)
		}
	})
}

func TestPrefetchedBacklogGivesWayButCanBeAcknowledged(t *testing.T) {
	withShortage(t, func(t *testing.T, s *shortage) {
		owner := s.declareMemory("q", "ann", settings.OverflowDropOldest)
		receive := func() []core.Delivery {
			got, err := s.client.Receive(t.Context(), "q", core.ReceiveOptions{Owner: owner, Max: 10}, nil)
			if err != nil {
				t.Fatal(err)
			}
			return got
		}
		var batch []core.Settlement
		for range 50 {
			s.fill("q", 1)
			batch = append(batch, core.Settlement{Receipt: receive()[0].Receipt, Action: core.SettleDelete})
		}
		batch[0].Action = core.SettleRelease
		batch[1].Action = core.SettleDeadLetter
		batch[49].Action = core.SettleRelease
		errs, err := s.client.Settle(t.Context(), "q", batch, nil)
		if err := errors.Join(append(errs, err)...); err != nil {
			t.Fatal(err)
		}
		again := receive()
		if len(again) != 1 || again[0].Seq != batch[49].Receipt.Ref.Seq || len(again[0].Body) != 1<<20 || s.length("q") != 1 {
			t.Errorf("%d messages were redelivered and %d remain, want only the newest", len(again), s.length("q"))
		}
	})
}

func TestSubscriberIsNotClosedForAShortageThatNoBacklogCauses(t *testing.T) {
	withShortage(t, func(t *testing.T, s *shortage) {
		s.declareMemory("q", "", settings.OverflowClose)
		s.fill("q", 3)
		offender := s.pool.Open(35<<20, func() {})
		time.Sleep(time.Second)
		offender.Close()
		s.wantEvicted = 1
		if s.closed.Load() > 0 || s.length("q") != 3 {
			t.Error("the subscriber gave way")
		}
	})
}
