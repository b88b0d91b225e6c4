package router_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func (f *fixture) status(via int) router.Status {
	f.t.Helper()
	status, err := f.Shard(via).Router.Status(f.t.Context())
	f.must(err)
	return status
}

func (f *fixture) tryDrain(via, shard int) error {
	return f.Shard(via).Router.Drain(f.t.Context(), shard)
}

// awaitRetired waits until the shard is retired, and the queues have no partition on it, as seen by the home shard.
func (f *fixture) awaitRetired(shard int, queues ...string) {
	f.t.Helper()
	f.eventually("the shard is retired", func() bool {
		return f.status(0).Shards[shard].State == router.Retired && !slices.ContainsFunc(queues, func(name string) bool {
			q, err := f.Client(0).Queue(f.t.Context(), name)
			return err != nil || slices.Contains(q.Placement.Partitions, shard)
		})
	})
}

// wantDraining checks that the shard does not retire, although it has time to try more than once.
func (f *fixture) wantDraining(shard int) {
	f.t.Helper()
	time.Sleep(600 * time.Millisecond)
	if got := f.status(0).Shards[shard].State; got != router.Draining {
		f.t.Fatalf("shard %d is %s, want draining", shard, got)
	}
}

// deadLetterAll rejects n messages of a queue, so that they become dead letters.
func (f *fixture) deadLetterAll(via int, queue string, n int) {
	f.t.Helper()
	for n > 0 {
		got := f.receive(via, queue, n)
		f.must(errors.Join(f.trySettle(via, queue, core.SettleDeadLetter, f.handles(via, got...)...)...))
		n -= len(got)
	}
}

// declareWithDeadLetters declares the queue "q" and its dead-letter queue "dead" on all shards.
func (f *fixture) declareWithDeadLetters() {
	f.t.Helper()
	f.declare("dead", standard())
	cfg := standard()
	cfg.Redelivery.DeadLetterQueue, cfg.Redelivery.MaxReceives = "dead", 100
	f.declare("q", cfg)
}

func TestDrainedShardRetiresOnlyWhenEveryMessageIsGone(t *testing.T) {
	f := newFixture(t, 3)
	f.declareWithDeadLetters()
	f.send(2, "q", "a")
	leased := f.receive(0, "q", 1)
	f.must(f.tryDrain(1, 2))
	f.must(f.tryDrain(2, 2))
	f.send(2, "q", "b")
	if got := f.local(2, "q").Messages; got != 1 {
		t.Fatalf("the draining shard has %d messages, want only the earlier one", got)
	}
	f.consume(2, "q", 1)
	f.wantDraining(2)

	f.must(errors.Join(f.trySettle(0, "q", core.SettleDeadLetter, f.handles(0, leased...)...)...))
	f.wantDraining(2)
	status := f.status(1)
	want := []router.Backlog{{Queue: "dead", Messages: 1, Ready: 1, DeadLetters: true}}
	if got := status.Shards[2].Contents.Largest; !slices.Equal(got, want) || len(status.Problems) != 1 || !strings.Contains(status.Problems[0], `"dead"`) {
		t.Fatalf("got backlogs %+v and problems %q", got, status.Problems)
	}

	f.consume(1, "dead", 1)
	f.awaitRetired(2, "q", "dead")
	// This record is part of the frozen storage format, so its name and value must not change.
	if sealed, err := f.Client(2).Local().Record(t.Context(), "shards/sealed"); string(sealed) != "true" {
		t.Errorf("got the record %q and error %v, want true", sealed, err)
	}
	f.must(f.tryDrain(0, 2))
	f.wantError(f.Shard(0).Router.Add(t.Context(), 2), router.ErrState)
	f.declare("later", standard())
	f.send(2, "later", "c")
	f.consume(2, "later", 1)
}

// A survey misses a message if it reads the target queue before a move and the source queue after it. The test cannot
// pause a survey between two queues, so it adds up the counts in that order itself.
func TestMessageThatMovesDuringSurveysKeepsShardDraining(t *testing.T) {
	for name, moves := range map[string]int{"first survey": 1, "both surveys": 2} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 2)
			queues := []string{"a", "b", "c"} // each is the dead-letter queue of the previous one
			f.declare("c", standard())
			f.declare("b", withDeadLetters(standard(), "c"))
			f.declare("a", withDeadLetters(standard(), "b"))
			f.send(1, "a", "m")

			// Pause the shard's own attempts to retire by giving it a message that the surveys below do not count.
			f.declare("other", standard())
			f.send(1, "other", "m")
			f.must(f.tryDrain(0, 1))
			f.eventually("shard 1 is draining", func() bool { return f.status(0).Shards[1].CatalogCurrent })

			at := 0 // index of the queue that holds the message
			survey := func() (totals core.Totals, err error) {
				for i, queue := range slices.Backward(queues) {
					if i == at && at < moves {
						f.deadLetterAll(1, queue, 1)
						defer func() { at++ }()
					}
					_, readErr := f.Shard(1).Engine.Survey(t.Context(), func(a core.Activity) {
						if a.Name == queue {
							totals.Messages, totals.Enqueued = totals.Messages+a.Messages, totals.Enqueued+a.Enqueued
						}
					})
					err = errors.Join(err, readErr)
				}
				return totals, err
			}
			if sealed, err := f.Shard(1).Router.SealIfEmpty(survey); sealed || err != nil || at != moves {
				t.Fatalf("got sealed=%v and error %v after %d moves, want an unsealed shard after %d", sealed, err, at, moves)
			}
			f.consume(1, queues[at], 1)
			if sealed, err := f.Shard(1).Router.SealIfEmpty(survey); !sealed || err != nil {
				t.Fatalf("got sealed=%v and error %v for empty queues, want a sealed shard", sealed, err)
			}
		})
	}
}

func TestDelayedMessageKeepsShardDrainingAcrossRestarts(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard())
	_, err := f.Client(1).Publish(t.Context(), "q", []core.Message{{Body: []byte("a"), Delay: 10 * time.Minute}}, nil)
	f.must(err)
	f.stop(1)
	f.must(f.tryDrain(0, 1))
	f.stop(0)
	f.restart(0)
	f.restart(1)
	f.wantDraining(1)
	f.stop(0)
	f.must(f.Client(1).Local().Purge(t.Context(), "q"))
	f.stop(1)
	f.restart(1)
	f.restart(0)
	f.awaitRetired(1, "q")
}

func TestDrainIsRefusedWhileQueuesDependOnTheShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("ordered", fifo(0, 1))
	f.declare("single", standard(1))
	f.declare("pair", standard(1, 2))
	f.wantError(f.tryDrain(1, 0), router.ErrState)
	f.wantError(f.tryDrain(1, 7), router.ErrState)
	refused := func(want ...string) {
		t.Helper()
		err := f.tryDrain(2, 1)
		f.wantError(err, router.ErrState)
		for _, name := range []string{"ordered", "single", "pair"} {
			if strings.Contains(err.Error(), `"`+name+`"`) != slices.Contains(want, name) {
				t.Fatalf("got %v, want it to name %v", err, want)
			}
		}
	}
	refused("ordered", "single")
	f.declare("after", fifo(1)) // a refused drain leaves the shard usable
	f.must(f.tryDrain(0, 2))
	refused("ordered", "single", "pair")
}

func TestDrainAndDependentQueueNeverBothSucceed(t *testing.T) {
	const shards = 5
	f := newFixture(t, shards)
	for shard := 1; shard < shards; shard++ {
		var created atomic.Int32
		var running sync.WaitGroup
		for i := range 4 {
			running.Go(func() {
				time.Sleep(time.Duration(shard*(i+1)) * 20 * time.Microsecond)
				if f.tryDeclare(0, fmt.Sprint("q", shard, i), fifo(shard)) == nil {
					created.Add(1)
				}
			})
		}
		err := f.tryDrain(0, shard)
		running.Wait()
		if err == nil && created.Load() > 0 {
			t.Fatalf("shard %d is draining, but has %d FIFO queues", shard, created.Load())
		}
	}
}

func TestRetiredShardIgnoresStaleListOfShards(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		restore := s.backUp(0)
		s.must(s.tryDrain(0, 1))
		s.awaitRetired(1, "q")
		s.replace(0, restore)
		s.wantError(s.trySend(1, "q", "", "a"), core.ErrShardUnavailable)
		s.confirm(1, 0)
		s.awaitRetired(1, "q")
	})
}

// lastWarning is a log handler that keeps the message of the latest warning or error.
type lastWarning struct {
	slog.Handler
	last *atomic.Pointer[string]
}

func (lastWarning) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelWarn }
func (w lastWarning) WithAttrs([]slog.Attr) slog.Handler         { return w }
func (w lastWarning) Handle(_ context.Context, r slog.Record) error {
	w.last.Store(&r.Message)
	return nil
}

func TestStoppedRetiredShardCausesNoErrors(t *testing.T) {
	var warning atomic.Pointer[string]
	f := newFixture(t, 3, func(o *core.Options) {
		if o.Shard != 2 {
			o.Logger = slog.New(lastWarning{slog.DiscardHandler, &warning})
		}
	})
	f.declare("q", standard())
	f.must(f.tryDrain(0, 2))
	f.awaitRetired(2, "q")
	f.eventually("shard 1 knows", func() bool { return len(f.Shard(1).Router.Links()) == 1 })
	warning.Store(nil)
	f.stop(2)
	for via := range 2 {
		f.send(via, "q", "a")
		_, err := f.Client(via).Stats(t.Context(), "q")
		f.must(err)
		f.consume(1-via, "q", 1)
		if status := f.status(via); len(status.Problems) > 0 {
			t.Errorf("problems: %q", status.Problems)
		}
	}
	f.must(f.Client(1).Delete(t.Context(), "q"))
	if got := warning.Load(); got != nil {
		t.Errorf("logged %q", *got)
	}
}

func TestDeadLetterQueueCreatedOnDrainingShardBlocksRetirement(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard())
	f.send(1, "q", "a")
	f.must(f.tryDrain(0, 1))
	f.must(errors.Join(f.trySettle(1, "q", core.SettlePoison, f.handles(1, f.receive(1, "q", 1)...)...)...))
	f.wantDraining(1)
	f.eventually("the home shard can count the dead letter", func() bool {
		stats, _ := f.Client(0).Stats(t.Context(), "fallback")
		return stats.Messages == 1
	})
	f.consume(0, "fallback", 1)
	f.awaitRetired(1, "q", "fallback")
}

func TestDrainUnderLoadLosesNoMessage(t *testing.T) {
	f := newFixture(t, 3)
	f.declareWithDeadLetters()
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	var sent, deleted atomic.Int64
	defer running.Wait()
	defer stop()
	for via := range 3 {
		c := f.Client(via)
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
				if f.trySend(via, "q", "", "a") == nil {
					sent.Add(1)
				}
				// Every message passes through the dead-letter queue, so that messages keep moving between queues.
				for queue, action := range map[string]core.SettleAction{"q": core.SettleDeadLetter, "dead": core.SettleDelete} {
					got, _ := c.Receive(t.Context(), queue, core.ReceiveOptions{Max: 10}, nil)
					for _, err := range f.trySettle(via, queue, action, f.handles(via, got...)...) {
						if err == nil && action == core.SettleDelete {
							deleted.Add(1)
						}
					}
				}
			}
		})
	}
	f.eventually("messages are flowing", func() bool { return deleted.Load() > 50 })
	f.must(f.tryDrain(1, 2))
	f.awaitRetired(2, "q", "dead")
	stop()
	running.Wait()
	left := f.status(0).Shards
	if n := left[0].Contents.Messages + left[1].Contents.Messages; sent.Load() != deleted.Load()+n {
		t.Errorf("sent %d messages and deleted %d, but the remaining shards have %d", sent.Load(), deleted.Load(), n)
	}
}

// topicPolicy forwards the messages of every queue to a topic, which works only for a queue on the home shard.
type topicPolicy struct{}

func (topicPolicy) ChooseKind(settings.PolicyTarget, *settings.QueueConfig) {}
func (topicPolicy) DeadLetterQueues() []string                              { return nil }
func (topicPolicy) Apply(_ settings.PolicyTarget, cfg *settings.QueueConfig) {
	cfg.Forwarding.PublishTopic = "t"
	cfg.Inherited = append(cfg.Inherited, settings.InheritedSetting{Key: "publish_topic", Policy: ">"})
}

func TestMisplacedQueueIsReportedAndStillLeavesRetiredShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	f.Shard(0).Engine.SetPolicies(topicPolicy{})
	f.must(f.tryDrain(0, 2))
	f.awaitRetired(2, "q")
	if problems := f.status(1).Problems; len(problems) != 1 || !strings.Contains(problems[0], "publish_topic") {
		t.Errorf("got the problems %q", problems)
	}
	f.must(f.Client(0).Delete(t.Context(), "q"))
	if problems := f.status(1).Problems; len(problems) > 0 {
		t.Errorf("got the problems %q after deleting the queue", problems)
	}
}
