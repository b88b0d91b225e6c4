package mqtt

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/plugins"
)

func newTestStore(t *testing.T) *sessionStore {
	p := New()
	return newSessionStore(plugins.BrokerFor(p, frontendtest.NewEngine(t, frontendtest.WithPlugins(p))), &p.config, discardLogger())
}

func openSession(t *testing.T, store *sessionStore, user string) (s *session, resumed bool) {
	t.Helper()
	s = store.newSession(store.client, "a")
	resumed, err := s.open(user, &wire.Connect{Version: wire.V5, SessionExpiry: 60})
	must(t, err)
	return s, resumed
}

func TestSessionBelongsToItsUserUntilExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newTestStore(t)
		for _, want := range []bool{false, true} {
			s, resumed := openSession(t, store, "ann")
			equal(t, "resumed", resumed, want)
			must(t, s.close(nil, false, nil))
		}
		_, err := store.newSession(store.client, "a").open("bob", &wire.Connect{Clean: true})
		equal[error](t, "error for another user", err, errClientIDOwned)
		time.Sleep(time.Minute)
		_, resumed := openSession(t, store, "bob")
		equal(t, "resumed after expiry", resumed, false)
	})
}

func TestRegisteredReplayIsResumedExactlyOnce(t *testing.T) {
	ctx, store := t.Context(), newTestStore(t)
	s, _ := openSession(t, store, "ann")
	must(t, s.declareQueue(ctx))
	_, err := store.client.PublishTopic(ctx, core.TopicPublish{Topic: "t", Retain: true, Messages: []core.Message{{Body: []byte("x")}}}, nil)
	must(t, err)
	sub, subs := state.Sub{Filter: "#", QoS: 1}, &subscriptions{}
	subs.put(sub)
	must(t, (&replayer{session: s}).register(ctx, []subscribeRequest{{Sub: sub}}))
	for range 2 {
		p := replayer{session: s, subs: subs}
		must(t, p.resume(ctx, state.Queue(s.key), ""))
		p.wait()
		stats, err := store.client.Stats(ctx, state.Queue(s.key))
		must(t, err)
		equal(t, "queued copies", stats.Messages, 1)
	}
}

type evictionCounter struct{ atomic.Int32 }

func (e *evictionCounter) evict() { e.Add(1) }

func TestRegistryGrantsClientIDToNewestConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r registry
		var holder evictionCounter
		held, err := r.claim("a", "ann", &holder)
		must(t, err)
		equal(t, "tryClaim of a held ID", r.tryClaim("a"), nil)
		errs := make([]error, 3)
		for i, user := range []string{"bob", "ann", "ann"} {
			go func() { _, errs[i] = r.claim("a", user, &evictionCounter{}) }()
			synctest.Wait()
			equal(t, "evictions", holder.Load(), int32(i))
		}
		r.release(held)
		synctest.Wait()
		equal(t, "results", errs, []error{errClientIDOwned, errTakenOver, nil})
		equal(t, "online", r.online.Load(), 1)
	})
}

func TestOnlyEarliestTimerOfANameFires(t *testing.T) {
	q := newTimers()
	for _, at := range []int64{30, 10, 20} {
		q.add(timer{at: at, name: "a"})
	}
	_, sleep := q.pop(4)
	equal(t, "sleep", sleep, 6*time.Millisecond)
	first, _ := q.pop(100)
	equal(t, "first timer", first.at, 10)
	_, sleep = q.pop(100)
	equal(t, "sleep with only stale timers", sleep, maxTimerSleep)
}
