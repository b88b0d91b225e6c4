package core_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

const smallStoreBytes = 8 << 20

// smallStore is a node whose store has smallStoreBytes. The test says how much of it is used.
type smallStore struct {
	*aclNode
	used       atomic.Int64
	subscriber string // may read news/#, to which bob publishes
}

// withSmallStore runs a test without an ACL, with one user, and with a subscriber that may not publish.
func withSmallStore(t *testing.T, test func(*testing.T, *smallStore), tunes ...func(*core.Options)) {
	for name, subscriber := range map[string]string{"no ACL": "", "one user": "bob", "reader": "ann"} {
		t.Run(name, func(t *testing.T) {
			s := &smallStore{subscriber: subscriber}
			tune := func(o *core.Options) {
				o.Space = func() (int64, int64) { return s.used.Load(), max(smallStoreBytes-s.used.Load(), 0) }
				for _, tune := range tunes {
					tune(o)
				}
			}
			withUsers(t, tune, func(t *testing.T, n *aclNode) {
				s.aclNode = n
				if subscriber == "" {
					n.policy.Store(nil)
					n.restart()
				}
				test(t, s)
			})
		})
	}
}

// subscribe creates the offline sessions NAME0, NAME1 and so on for the topic news/NAME.
func (s *smallStore) subscribe(name string, count int) {
	var declares sync.WaitGroup
	for i := range count {
		declares.Go(func() {
			cfg := settings.ImplicitQueueConfig("", true)
			s.ok(s.declare(s.subscriber, fmt.Sprint("session/", name, i), cfg, core.Binding{Filter: "news/" + name}))
		})
	}
	declares.Wait()
}

// offer publishes a message that takes the given space in the store.
func (s *smallStore) offer(name string, body int, space int64) error {
	err := s.publish("bob", "news/"+name, core.Message{Body: make([]byte, body)})
	if err == nil {
		s.used.Add(space)
	}
	return err
}

// flood calls offer until it is refused, and returns the number of accepted messages.
func (s *smallStore) flood(name string, body int, space int64) (accepted int64) {
	s.t.Helper()
	for s.used.Load() < smallStoreBytes/10*9 {
		if err := s.offer(name, body, space); err != nil {
			s.fails(err, core.ErrCopyRefused, "share of the store")
			s.conceals(err, "session/"+name)
			return accepted
		}
		accepted++
	}
	s.t.Fatalf("the sessions of %s have filled the store", name)
	return 0
}

// servesBystanders checks that a queue of the publisher and another offline session still get messages.
func (s *smallStore) servesBystanders() {
	s.t.Helper()
	s.subscribe("bystander", 1)
	s.ok(s.declare("bob", "b-q", settings.QueueConfig{}))
	for range 5 {
		s.ok(s.offer("bystander", 100, 164))
		s.ok(s.send("bob", "b-q", core.Message{Body: make([]byte, 100_000)}))
	}
	s.ok(s.as("bob").Purge(context.Background(), "b-q"))
	s.discarded(discard.Overflow, 0)
}

func (s *smallStore) names(want ...string) {
	s.t.Helper()
	time.Sleep(2 * time.Second)
	var got []string
	for _, b := range s.engine.OfflineBacklogs() {
		got = append(got, b.Name)
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("the largest offline backlogs are %q, want %q", got, want)
	}
}

func TestAbandonedSessionRefusesOnlyItsPublishes(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		const size = 100_000
		s.subscribe("gone", 1)
		s.ok(s.offer("gone", size, size))
		s.names()
		for range 10 {
			s.ok(s.offer("gone", size, size))
		}
		s.names("session/gone0")

		s.holds("session/gone0", 11+s.flood("gone", size, size))
		if used := s.used.Load(); used < smallStoreBytes/10*7 {
			t.Errorf("refused with only %d of %d bytes used", used, smallStoreBytes)
		}
		s.servesBystanders()

		s.restart()
		s.fails(s.offer("gone", size, size), core.ErrCopyRefused)
		s.servesBystanders()
		s.names("session/gone0")

		s.ok(s.as("operator").Delete(t.Context(), "session/gone0"))
		s.names()
		s.subscribe("gone", 1)
		s.ok(s.offer("gone", size, size)) // even before the store has freed the space
	})
}

func TestAbandonedSessionKeepsWillsUnlessTheyFloodTheStore(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		const size, willSize = 100_000, 10_000
		s.subscribe("gone", 1)
		accepted := s.flood("gone", size, size)
		publishWills := func(count int) {
			for range count {
				m := core.Message{Body: make([]byte, willSize)}
				will := core.TopicPublish{Topic: "news/gone", SkipFull: true, Messages: []core.Message{m}}
				_, err := s.as("bob").PublishTopic(t.Context(), will, nil)
				s.ok(err)
			}
		}
		publishWills(10)
		s.used.Store(smallStoreBytes / 100 * 95) // other queues have taken most of the rest
		publishWills(10)
		s.holds("session/gone0", accepted+20)

		publishWills(100)
		stats, err := s.as("operator").Stats(t.Context(), "session/gone0")
		s.ok(err)
		if taken := (int64(stats.Messages) - accepted - 10) * willSize; taken > smallStoreBytes-s.used.Load() {
			t.Errorf("a flood of wills took %d bytes, which is more than was free", taken)
		}
	})
}

func TestSmallerSessionOutlastsManyAbandonedOnes(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		const sessions, size = 15, 2000
		s.subscribe("fleet", sessions)
		each := s.flood("fleet", 400, sessions*464) * 464
		s.subscribe("sleeper", 1)
		if got := s.flood("sleeper", size, size) * size; got < each/2 {
			t.Errorf("a session was refused at %d bytes, beside abandoned ones of %d", got, each)
		}
		s.servesBystanders()
	})
}

func TestOfflineSessionsHaveAShareOfAnUnmeasuredDatabase(t *testing.T) {
	const size, share = 100_000, 2 << 20
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		s.subscribe("gone", 1)
		for range 3 {
			s.ok(s.offer("gone", size, size))
		}
		s.names("session/gone0")
		if held := (3 + s.flood("gone", size, size)) * size; held < share-size || held > share+size {
			t.Errorf("refused at %d bytes, want about %d", held, share)
		}
		s.restart()
		s.fails(s.offer("gone", size, size), core.ErrCopyRefused)
		s.servesBystanders()

		c := s.as(s.subscriber)
		_, err := c.Receive(t.Context(), "session/gone0", core.ReceiveOptions{Max: 1, Owner: c.NewOwner()}, nil)
		s.ok(err)
		s.ok(s.offer("gone", size, size))
	}, func(o *core.Options) { o.OfflineBytes = share })
}

func TestSessionsAbandonedOneAfterAnotherLeaveSpace(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		for _, name := range []string{"a", "b", "c", "d", "e", "f", "g"} {
			s.subscribe(name, 1)
			s.flood(name, 30_000, 30_000)
			s.restart()
		}
		s.servesBystanders()
	})
}

func TestSessionsAbandonedTogetherHaveOneShare(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		const sessions, size = 20, 20_000
		for i := range sessions {
			s.subscribe(fmt.Sprint(i, "-"), 1)
		}
		for i := 0; s.offer(fmt.Sprint(i%sessions, "-"), size, size) == nil; i++ {
			if s.used.Load() > smallStoreBytes/10*8 {
				t.Fatal("the sessions have more than one share")
			}
		}
		s.restart()
		s.fails(s.offer("0-", size, size), core.ErrCopyRefused)
		s.servesBystanders()
	})
}

func TestSessionsAreChargedOnceForASharedBody(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		const size = 100_000
		s.subscribe("fleet", 30)
		s.used.Store(smallStoreBytes / 10 * 6) // other data
		for range 5 {
			s.ok(s.offer("fleet", size, 0))
		}
		s.used.Store(5 * size)
		s.holds("session/fleet7", 5+s.flood("fleet", size, size))
		s.servesBystanders()
		s.restart()
		s.fails(s.offer("fleet", 2*size, size), core.ErrCopyRefused)
		s.servesBystanders()
	})
}

func TestBroadcastsToAbandonedSessionsAreRefused(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		const size = 450 // too small to be shared
		s.subscribe("fleet", fleetSize)
		accepted := s.flood("fleet", size, fleetSize*(size+64))
		s.holds("session/fleet7", accepted)
		s.servesBystanders()
		s.restart()
		s.fails(s.offer("fleet", size, 0), core.ErrCopyRefused)
		s.names("session/fleet0", "session/fleet1", "session/fleet10")
	})
}

func TestConnectedSubscriberOutlastsAnAbandonedSession(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		const size = 100_000
		s.subscribe("gone", 1)
		s.subscribe("slow", 1)
		s.flood("gone", size, size)
		s.ok(s.offer("slow", size, size))
		c := s.as(s.subscriber)
		owner := c.NewOwner()
		_, err := c.Receive(t.Context(), "session/slow0", core.ReceiveOptions{Max: 1, Owner: owner}, nil)
		s.ok(err)
		for range 7 {
			s.ok(s.offer("slow", size, size))
		}
		s.ok(owner.Release(nil))
		s.fails(s.offer("slow", size, size), core.ErrCopyRefused)
	})
}

func TestSessionAtItsChosenLimitRefusesNothing(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		cfg := settings.QueueConfig{MaxMessages: 3, Overflow: settings.OverflowDropOldest}
		s.ok(s.declare("operator", "session/limited", cfg, core.Binding{Filter: "news/x"}))
		for range 3 {
			s.ok(s.offer("x", 100_000, 0))
		}
		s.used.Store(smallStoreBytes - 1000)
		s.ok(s.offer("x", 100_000, 0))
	})
}

func TestAbandonedQueueOfATopicRefusesItsPublishes(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		name := map[string]string{"": "any", "ann": "a-q", "bob": "b-q"}[s.subscriber]
		s.ok(s.declare(s.subscriber, name, settings.QueueConfig{}, core.Binding{Filter: "news/x"}))
		synctest.Wait()
		var accepted int64
		for !errors.Is(s.offer("x", 100_000, 100_000), core.ErrCopyRefused) {
			accepted++
			if s.used.Load() > smallStoreBytes/10*8 {
				t.Fatal("the queue has more than its share")
			}
		}
		s.holds(name, accepted)
	})
}

func TestDelayedCopiesForAnAbandonedSessionAreRefusedToTheSender(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		if s.subscriber == "" {
			s.subscriber = "ann"
		}
		s.subscribe("gone", 1)
		s.subscribe("other", 1)
		defer core.DeferCopies(s.engine, s.subscriber)()
		var accepted int64
		for ; s.offer("gone", 100_000, 100_000) == nil; accepted++ {
			time.Sleep(time.Second)
			if s.used.Load() > smallStoreBytes/10*8 {
				t.Fatal("the session has more than its share")
			}
		}
		s.ok(s.offer("other", 100, 100))
		time.Sleep(2 * time.Second)
		s.holds("session/gone0", accepted)
		s.holds("session/other0", 1)
	})
}
