package retained

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/storage"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// bodyBytes is the size of the test messages. Each user's quota holds two of them.
const bodyBytes = 10_000

type fixture struct {
	*Store
	t      *testing.T
	config Config
}

// run calls test with a Store on empty storage, in fake time.
func run(t *testing.T, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		db, _, err := storage.Open(storage.Options{
			Dir:     "data",
			FS:      vfs.NewMem(),
			Logger:  slog.New(slog.DiscardHandler),
			Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 1 << 20},
		})
		check(t, err)
		t.Cleanup(func() { check(t, db.Close()) })
		life := lifecycle.New(slog.New(slog.DiscardHandler), nil)
		clk := clock.New(clock.Options{Logger: life.Log})
		seq := commit.NewSequencer(commit.Config{Life: life, Clock: clk, Events: new(event.Bus), FirstSeq: 1})
		life.Background("commit", func() { seq.Run(db) })
		t.Cleanup(func() {
			life.Close()
			seq.Close()
			life.Wait()
			seq.Drain()
		})
		f := &fixture{t: t, config: Config{Index: db, Sequencer: seq, Clock: clk, Life: life}}
		f.restart()
		test(t, f)
	})
}

// restart replaces the Store and all that it has counted.
func (f *fixture) restart() {
	policy := &quota.Policy{Default: quota.Limits{quota.RetainedBytes: bodyBytes * 5 / 2}}
	f.config.Quotas = &quota.Ledger{Source: func() *quota.Policy { return policy }}
	f.config.Discards = discard.NewCounter(f.config.Life.Log, nil)
	f.config.Space = new(budget.Space)
	f.config.TopicMemory = new(budget.Counter)
	f.Store = New(f.config)
}

// set returns an update whose message expires at the given time, or never if that is 0.
func (f *fixture) set(user, topic string, expiresAt int64) Update {
	m := &message.Message{Body: make([]byte, bodyBytes)}
	rec := message.AppendRecord(nil, m, message.ID{1}, bodyBytes, f.clock.Now(), expiresAt)
	return Update{Topic: topic, Record: rec, User: user}
}

func (f *fixture) apply(updates ...Update) error {
	check(f.t, f.LoadUsage(updates[0].User))
	batch, err := f.seq.Begin()
	check(f.t, err)
	defer f.seq.End()
	if err := f.Admit(batch, updates); err != nil {
		return err
	}
	f.Write(batch, updates)
	return nil
}

func (f *fixture) expect(filter, after string, want ...string) {
	f.t.Helper()
	var got []string
	q := Query{Filter: filter, After: after, Rights: func() *access.Rights { return nil }}
	err := f.Visit(f.t.Context(), q, func(topic string, _ *message.Stored) bool {
		got = append(got, topic)
		return true
	})
	if err != nil || !slices.Equal(got, want) {
		f.t.Errorf("topics of %q after %q = %q, %v; want %q", filter, after, got, err, want)
	}
}

func (f *fixture) expectCharged(user string, want int64) {
	f.t.Helper()
	if got := f.config.Quotas.Used(user, quota.RetainedBytes) / bodyBytes; got != want {
		f.t.Errorf("%s is charged for %d messages, want %d", user, got, want)
	}
}

func TestVisitSelectsTopics(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		for _, topic := range []string{"a", "a/b", "a/b/c", "ab"} {
			check(t, f.apply(f.set(topic, topic, 0)))
		}
		f.expect("a/#", "", "a", "a/b", "a/b/c")
		f.expect("+", "a", "ab")
		f.expect("a/b", "", "a/b")
		f.expect("a/b", "a/b")
	})
}

func TestVisitWaitsForPublishInProgress(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		var p Publish
		f.BeginPublish(&p)
		var reader sync.WaitGroup
		reader.Go(func() { f.expect("a", "", "a") })
		check(t, f.apply(f.set("ann", "a", 0)))
		p.End()
		reader.Wait()
	})
}

func TestQuotaRefusesAllUpdatesUnlessOptional(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		check(t, f.apply(f.set("bob", "a", 0)))
		third := f.set("ann", "c", 0)
		if err := f.apply(f.set("ann", "a", 0), f.set("ann", "b", 0), third); !errors.Is(err, quota.ErrQuota) {
			t.Errorf("three messages: error %v, want ErrQuota", err)
		}
		f.expect("#", "", "a")
		f.expectCharged("ann", 0)
		f.expectCharged("bob", 1)

		third.Optional = true
		check(t, f.apply(f.set("ann", "a", 0), f.set("ann", "b", 0), third))
		f.expect("#", "", "a", "b")
		f.expectCharged("ann", 2)
		f.expectCharged("bob", 0)
	})
}

func TestUsageIsCountedAgainAfterRestart(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		check(t, f.apply(f.set("ann", "a", 0), f.set("ann", "b", 0)))
		f.restart()
		check(t, f.LoadUsage("ann"))
		f.expectCharged("ann", 2)
		check(t, f.apply(Update{Topic: "a"}))
		_, err := f.Delete([]string{"b"})
		check(t, err)
		f.expectCharged("ann", 0)
		f.expect("#", "")
	})
}

func TestSweepRefundsExpiredMessages(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		check(t, f.apply(f.set("ann", "a", f.clock.Now()+1000), f.set("ann", "b", 0)))
		time.Sleep(2 * time.Second)
		f.expect("#", "", "b")
		f.expectCharged("ann", 2)
		f.Sweep()
		f.expectCharged("ann", 1)
	})
}

func TestExpirySparesReplacedMessage(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		scanned := f.seq.DurableBatch()
		check(t, f.apply(f.set("ann", "a", 0)))
		check(t, f.drop("a", scanned))
		f.expect("a", "", "a")
		check(t, f.drop("a", f.seq.DurableBatch()))
		f.expect("a", "")
	})
}

func TestWatchSeesOnlyUnconditionalUpdatesOfItsTopic(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		w, stop := f.Watch("a")
		defer stop()
		check(t, f.apply(Update{Topic: "a", Conditional: true}, Update{Topic: "b"}))
		if w.Changed() {
			t.Error("the watch saw a conditional update or another topic")
		}
		check(t, f.apply(Update{Topic: "a"}))
		if !w.Changed() {
			t.Error("the watch missed an update")
		}
	})
}
