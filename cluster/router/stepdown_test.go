package router_test

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
)

// lease is the primary lease of shard 1.
type lease struct {
	lost   atomic.Bool
	missed atomic.Int64 // how often the engine has found the lease invalid
	gate   sync.RWMutex // while it is locked, the shard serves no calls
}

func (l *lease) valid() bool {
	l.gate.RLock()
	defer l.gate.RUnlock()
	if l.lost.Load() {
		l.missed.Add(1)
		return false
	}
	return true
}

func newLeasedFixture(t *testing.T) (*fixture, *lease) {
	l := new(lease)
	return newFixture(t, 2, func(o *core.Options) {
		if o.Shard == 1 {
			o.LeaseValid = l.valid
		}
	}), l
}

// loseLease invalidates the lease of shard 1, runs start, and waits until shard 0 has given up its link. The function
// start must make a call to shard 1.
func (f *fixture) loseLease(l *lease, start func()) {
	f.t.Helper()
	l.lost.Store(true)
	start()
	f.eventually("shard 1 refuses a call", func() bool { return l.missed.Load() > 0 })
	f.AwaitLink(0, 1, false)
}

// failOver replaces the primary of shard 1.
func (f *fixture) failOver(l *lease) {
	f.Shard(1).Router.Leave() // waits for the old link to end
	f.Stop(1)
	l.lost.Store(false)
	f.Start(1)
}

func TestCallsRefusedByAStoppingPrimaryWaitForTheNext(t *testing.T) {
	for _, name := range []string{"send", "delete", "transaction", "count"} {
		t.Run(name, func(t *testing.T) {
			f, l := newLeasedFixture(t)
			f.declare("q", standard(1))
			f.send(0, "q", "first")
			handles, c := f.handles(0, f.receive(0, "q", 1)...), f.Client(0)
			tx := f.stage(c, sendStep("q", ""))
			test := map[string]struct {
				call   func() error
				stored int64
			}{
				"send":        {func() error { return f.trySend(0, "q", "", "m") }, 2},
				"delete":      {func() error { return errors.Join(f.trySettle(0, "q", core.SettleDelete, handles...)...) }, 0},
				"transaction": {func() error { _, err := tx.Commit(t.Context()); return err }, 2},
				"count":       {func() error { _, err := c.Stats(t.Context(), "q"); return err }, 1},
			}[name]
			result := make(chan error, 1)
			f.loseLease(l, func() { go func() { result <- test.call() }() })
			f.failOver(l)
			f.must(<-result)
			f.wantStored("q", 0, test.stored)
		})
	}
}

func TestRepeatedSendsKeepTheirOrderAndContent(t *testing.T) {
	f, l := newLeasedFixture(t)
	f.declare("q", fifo(1))
	c, want := f.Client(0), numbered("m", 40)
	c.Chain = new(core.PublishChain)
	var results []<-chan error
	send := func(bodies []string) {
		for _, body := range bodies {
			buffer := []byte(body)
			results = append(results, publishOne(c, "q", core.Message{Body: buffer, Group: "g"}))
			clear(buffer)
		}
	}
	sent := make(chan struct{})
	f.loseLease(l, func() {
		f.Network.Pause(0, 1)
		go func() {
			defer close(sent)
			send(want[:20])
		}()
		time.Sleep(20 * time.Millisecond) // several sends should be in flight together
		f.Network.Heal(0, 1)
	})
	l.lost.Store(false) // the same primary renews its lease
	<-sent
	send(want[20:])
	for _, result := range results {
		f.must(<-result)
	}
	if got := f.consume(0, "q", len(want)); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRefusedSendFailsIfNoPrimaryFollows(t *testing.T) {
	f, l := newLeasedFixture(t)
	f.declare("q", standard(1))
	l.lost.Store(true)
	f.wantError(f.trySend(0, "q", "", "m"), core.ErrShardUnavailable)
	l.lost.Store(false)
	f.AwaitLink(0, 1, true)
	f.send(0, "q", "later")
	f.wantStored("q", 0, 1)
}

func TestSendOfAnInterruptedClientIsNotRepeated(t *testing.T) {
	f, l := newLeasedFixture(t)
	f.declare("q", standard(1))
	f.send(1, "q", "held")
	c := f.Client(0)
	c.Connection().OnInterrupt(func(error) {})
	_, err := c.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Owner: c.NewOwner(), Wait: time.Minute}, nil)
	f.must(err)
	var result <-chan error
	f.loseLease(l, func() { result = publishOne(c, "q", core.Message{}) })
	f.eventually("the client loses its lease", c.Connection().Interrupted)
	f.failOver(l)
	f.wantError(<-result, core.ErrShardUnavailable)
	f.wantStored("q", 0, 1)
}

func TestRepeatedSendsStopAtTheFirstRefusal(t *testing.T) {
	f, l := newLeasedFixture(t)
	f.declare("q", standard(1))
	c := f.Client(0)
	c.Chain = new(core.PublishChain)
	var results []<-chan error
	f.loseLease(l, func() {
		l.gate.Lock()
		defer l.gate.Unlock()
		results = append(results, publishOne(c, "q", core.Message{Priority: core.MaxPriority + 1}))
		for range 3000 { // so many that the first one's refusal arrives while the others are being repeated
			results = append(results, publishOne(c, "q", core.Message{Body: make([]byte, 1000)}))
		}
	})
	f.failOver(l)
	for i, result := range results {
		if <-result == nil {
			t.Fatalf("send %d was stored after the first send was refused", i)
		}
	}
	f.wantStored("q", 0, 0)
}

func TestSendIsNotRepeatedAfterItsCredentialHasEnded(t *testing.T) {
	f, l := newLeasedFixture(t)
	f.declare("q", standard(1))
	var revoked atomic.Bool
	ann := f.Shard(0).Engine.Client(core.Principal{Name: "ann", Valid: func() bool { return !revoked.Load() }})
	bob := f.Shard(0).Engine.Client(core.Principal{Name: "bob", Expires: 1})
	var results []<-chan error
	f.loseLease(l, func() {
		l.gate.Lock()
		defer l.gate.Unlock()
		results = append(results, publishOne(ann, "q", core.Message{}), publishOne(bob, "q", core.Message{}))
	})
	revoked.Store(true)
	f.failOver(l)
	for _, result := range results {
		if <-result == nil {
			t.Error("the send was repeated")
		}
	}
	f.wantStored("q", 0, 0)
}

func TestSlowCallDoesNotDelayTheNextLinkForever(t *testing.T) {
	l := new(lease)
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		s.holdCommits(1)
		slow := s.startSend(0, "q", core.Message{})
		l.lost.Store(true)
		refused := s.startSend(0, "q", core.Message{})
		l.lost.Store(false) // the same primary renews its lease, so it keeps the link open
		time.Sleep(2 * routertest.Patience)
		if len(slow) == 0 {
			s.t.Fatal("the old link is still waiting for the slow send")
		}
		s.wantError(<-slow, core.ErrOutcomeUnknown)
		s.releaseCommits(1)
		s.must(<-refused)
		s.wantStored("q", 0, 2)
	}, func(o *core.Options) {
		if o.Shard == 1 {
			o.LeaseValid = l.valid
		}
	})
}
