package router_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// settle lets fake time pass, so that the shards connect and exchange their stamps and definitions.
func (s *simulation) settle() { time.Sleep(2 * time.Second) }

// backUp restarts a shard. The result puts the data from before the restart in place; see replace.
func (s *simulation) backUp(shard int) (restore func()) {
	s.settle()
	s.Stop(shard)
	restore = s.Backup(shard)
	s.Start(shard)
	s.settle()
	return restore
}

// replace restarts a shard with other data. The result puts the replaced data in place again.
func (s *simulation) replace(shard int, restore func()) (original func()) {
	s.settle()
	s.Stop(shard)
	original = s.Backup(shard)
	restore()
	s.Start(shard)
	s.settle()
	return original
}

func (s *simulation) empty(shard int) (original func()) {
	return s.replace(shard, func() { s.Empty(shard) })
}

// preview returns the ID of a confirmation's preview.
func (s *simulation) preview(via, shard int) string {
	s.t.Helper()
	effects, err := s.Shard(via).Router.Confirm(s.t.Context(), shard, false, "")
	s.must(err)
	return router.PreviewID(effects)
}

// confirm confirms a loss, and returns the consequences.
func (s *simulation) confirm(via, shard int) string {
	s.t.Helper()
	effects, err := s.Shard(via).Router.Confirm(s.t.Context(), shard, true, s.preview(via, shard))
	if err != nil || len(effects) == 0 {
		s.t.Fatalf("confirm shard %d: got %q, %v", shard, effects, err)
	}
	s.settle()
	return strings.Join(effects, "\n")
}

// wantSuspended checks that every running shard reports the suspension, and can neither fill nor count the queue, which
// must be only on the suspended shard.
func (s *simulation) wantSuspended(shard int, queue string) {
	s.t.Helper()
	for via := 0; s.Shard(via) != nil; via++ {
		if s.Shard(via).Router == nil {
			continue
		}
		status := s.status(via)
		i := slices.IndexFunc(status.Shards, func(other router.ShardStatus) bool { return other.Shard == shard })
		if got := status.Shards[i]; !got.Suspended || got.Contents != nil || !strings.Contains(strings.Join(status.Problems, ""), "broker shard resume") {
			s.t.Fatalf("through shard %d: got %+v with the problems %q, want a suspended shard", via, got, status.Problems)
		}
		err := s.trySend(via, queue, "", "refused")
		s.wantError(err, core.ErrShardUnavailable)
		if !strings.Contains(err.Error(), "broker shard resume") {
			s.t.Fatalf("send through shard %d: got %q, want the reason for the suspension", via, err)
		}
		_, err = s.Client(via).Stats(s.t.Context(), queue)
		s.wantError(err, core.ErrShardUnavailable)
		_, err = s.Client(via).Receive(s.t.Context(), queue, core.ReceiveOptions{Max: 1}, nil)
		s.wantError(err, core.ErrShardUnavailable)
		s.wantError(s.Client(via).Purge(s.t.Context(), queue), core.ErrShardUnavailable)
	}
}

func (s *simulation) wantHealthy() {
	s.t.Helper()
	for via := 0; s.Shard(via) != nil; via++ {
		if s.Shard(via).Router != nil && len(s.status(via).Problems) > 0 {
			s.t.Fatalf("problems through shard %d: %q", via, s.status(via).Problems)
		}
	}
}

func retaining(d time.Duration, shards ...int) settings.QueueConfig {
	cfg := standard(shards...)
	cfg.Retention = d
	return cfg
}

func (s *simulation) setRetention(queue string, d time.Duration) error {
	return s.configure(0, queue, func(cfg *settings.QueueConfig) { cfg.Retention = d })
}

func (s *simulation) wantRetention(shard int, queue string, want time.Duration) {
	s.t.Helper()
	if q, err := s.Shard(shard).Engine.Catalog().Describe(queue); err != nil || q.Config.Retention != want {
		s.t.Fatalf("retention of %s on shard %d: got %v (error %v), want %v", queue, shard, q.Config.Retention, err, want)
	}
}

// A shard that returns empty is suspended regardless of when another shard checks it. If it has already begun a history
// of its own, it may hold new data, and the reason must not call it empty.
func TestSuspensionReasonDependsOnWhenAnEmptyShardIsChecked(t *testing.T) {
	for want, late := range map[string]bool{"has returned empty": false, "has returned with other data": true} {
		t.Run(want, func(t *testing.T) {
			simulate(t, 2, func(s *simulation) {
				s.declare("q", standard(1))
				s.send(0, "q", "a")
				s.settle()
				if late {
					s.Stop(0)
				}
				s.empty(1)
				if late {
					s.Start(0)
					s.settle()
				}
				s.wantSuspended(1, "q")
				if got := s.Shard(1).Router.Suspended().Error(); !strings.Contains(got, want) {
					s.t.Errorf("reason = %q, want it to contain %q", got, want)
				}
			})
		})
	}
}

func TestStampsUseTheAgreedWallClock(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		s.send(0, "q", "a")
		s.empty(1)
		if err := s.Shard(1).Router.Suspended(); err == nil || !strings.Contains(err.Error(), "until 1999-") {
			s.t.Errorf("got %v, want a suspension that names the agreed time", err)
		}
	}, func(o *core.Options) {
		o.Wall = func(int64) (int64, bool) { return time.Now().Add(-time.Hour).UnixMilli(), true } // fake time starts in 2000
	})
}

func TestShardThatLostDataIsSuspendedUntilItsDataReturnsOrTheLossIsConfirmed(t *testing.T) {
	tier.Integration(t)
	for name, test := range map[string]struct {
		shard int
		kept  int64
	}{"empty": {1, 0}, "older": {1, 1}, "empty home": {0, 0}, "older home": {0, 1}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 3, func(s *simulation) {
				shard := test.shard
				s.declare("q", standard(shard))
				s.send(2, "q", "a")
				lose := s.backUp(shard)
				if test.kept == 0 {
					lose = func() { s.Empty(shard) }
				}
				s.send(shard, "q", "b")
				original := s.replace(shard, lose)
				s.wantSuspended(shard, "q")
				if effects, err := s.Shard(2).Router.Confirm(s.t.Context(), shard, false, ""); err != nil || len(effects) == 0 {
					s.t.Fatalf("preview: got %q, %v", effects, err)
				}
				s.wantSuspended(shard, "q")

				lose = s.replace(shard, original)
				s.wantHealthy()
				s.send(2, "q", "c")

				original = s.replace(shard, lose)
				s.confirm(2, shard)
				s.wantHealthy()
				s.send(2, "q", "d")
				if got := s.local(shard, "q").Messages; got != test.kept+1 {
					s.t.Fatalf("got %d messages after the confirmation, want %d", got, test.kept+1)
				}

				s.replace(shard, original)
				s.wantSuspended(shard, "q")
				s.confirm(shard, shard)
				if got := s.consume(2, "q", 3); !slices.Equal(got, []string{"a", "b", "c"}) {
					s.t.Errorf("the original data has the messages %q", got)
				}
			})
		})
	}
}

func TestSuspendedHomeShardChangesNothing(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("old", standard(1))
		restore := s.backUp(0)
		s.declare("new", standard(1))
		s.replace(0, restore)
		for via := range 2 {
			s.wantError(s.tryDeclare(via, "other", standard(0)), core.ErrShardUnavailable)
			s.wantError(s.configure(via, "old", func(*settings.QueueConfig) {}), core.ErrShardUnavailable)
			s.wantError(s.Client(via).Delete(s.t.Context(), "old"), core.ErrShardUnavailable)
			s.wantError(s.tryDrain(via, 1), core.ErrShardUnavailable)
			_, err := s.Client(via).PublishTopic(s.t.Context(), core.TopicPublish{Topic: "t", Messages: []core.Message{{}}}, nil)
			s.wantError(err, core.ErrShardUnavailable)
			s.send(via, "old", "the healthy shard keeps working")
		}
		_, err := s.Client(0).Queue(s.t.Context(), "new")
		s.wantError(err, core.ErrShardUnavailable)
	})
}

func TestEmptyShardDoesNotRetire(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		s.send(1, "q", "a")
		s.must(s.tryDrain(0, 1))
		s.empty(1)
		if got := s.status(0).Shards[1]; got.State != router.Draining || !got.Suspended {
			s.t.Fatalf("got %+v, want a suspended, draining shard", got)
		}
		s.confirm(0, 1)
		s.awaitRetired(1, "q")
		s.empty(1)
		s.wantHealthy() // a retired shard has nothing to lose
	})
}

func TestOlderShardIsSuspendedWhileTheHomeShardIsDown(t *testing.T) {
	for name, shards := range map[string]int{"another shard knows": 3, "the epoch shows a restore": 2} {
		t.Run(name, func(t *testing.T) {
			simulate(t, shards, func(s *simulation) {
				s.declare("q", standard(1))
				restore := s.backUp(1)
				s.send(1, "q", "a")
				s.settle()
				s.Stop(0)
				if shards == 2 {
					s.Shard(1).Epoch += 1000
					s.Shard(1).Continues = true // gossip may still name the primary from before the restore
				}
				s.replace(1, restore)
				s.wantSuspended(1, "q")
				s.Stop(shards - 1)
				s.Stop(1)
				s.Start(1)
				s.wantSuspended(1, "q")
				s.confirm(1, 1)
				s.send(1, "q", "b")
				s.Start(0)
				s.settle()
				s.consume(0, "q", 1) // the confirmation also holds for the shard that was down
			})
		})
	}
}

func TestLossIsNotForgottenWhenTheShardThatProvedItIsRestored(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		restoreHome := s.backUp(0)
		restore := s.backUp(1)
		s.send(1, "q", "lost")
		s.replace(1, restore)
		s.wantSuspended(1, "q")
		s.replace(0, restoreHome)
		s.wantError(s.Shard(1).Router.Suspended(), core.ErrShardUnavailable)
	})
}

func TestOlderShardCannotCatchUpByWriting(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		restore := s.backUp(1)
		s.send(1, "q", "lost")
		s.settle()
		s.Stop(0)
		s.replace(1, restore)
		for range 20 {
			s.send(1, "q", "nobody can know of the loss yet")
			time.Sleep(time.Second / 4)
		}
		s.Start(0)
		s.settle()
		s.wantSuspended(1, "q")
	})
}

type countingCommitter struct {
	change.Committer
	commits *atomic.Int64
}

func (c countingCommitter) Submit(ch *change.Change, done func(change.Pos, error)) {
	c.commits.Add(1)
	c.Committer.Submit(ch, done)
}

func TestRestartsNeedNoConfirmationAndIdleShardsWriteNothing(t *testing.T) {
	tier.Integration(t)
	var commits atomic.Int64
	simulate(t, 3, func(s *simulation) {
		s.declare("q", standard(1))
		s.settle()
		s.Stop(2)
		for i := range 70 { // more terms than a history remembers
			s.send(1, "q", "a")
			time.Sleep(time.Duration(i%2) * time.Second / 4)
			s.Handover(1)
			time.Sleep(time.Second / 8)
		}
		s.Shard(1).Generation++ // a reseed that loses nothing
		s.replace(1, func() {})
		s.Start(2)
		s.settle()
		s.wantHealthy()
		before := commits.Load()
		time.Sleep(15 * time.Second)
		if commits.Load() != before {
			s.t.Errorf("the idle shards made %d commits", commits.Load()-before)
		}
	}, func(o *core.Options) { o.Committer = countingCommitter{o.Committer, &commits} })
}

func TestRestoredHomeShardTakesNewerDefinitionsBack(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		for _, name := range []string{"changed", "recreated", "deleted", "purged"} {
			s.declare(name, retaining(5*time.Second, 1))
		}
		restore := s.backUp(0)
		s.must(s.setRetention("changed", time.Hour))
		s.must(s.Client(0).Purge(s.t.Context(), "purged"))
		s.must(s.setRetention("purged", time.Hour))
		s.must(s.Client(0).Delete(s.t.Context(), "deleted"))
		s.must(s.Client(0).Delete(s.t.Context(), "recreated"))
		s.declare("recreated", retaining(time.Hour, 1))
		s.declare("created", retaining(time.Hour, 1))
		kept := []string{"changed", "recreated", "created", "purged"}
		for _, name := range kept {
			s.send(1, name, "a")
		}
		s.replace(0, restore)
		if effects := s.confirm(1, 0); !strings.HasSuffix(effects, `shard 0: "deleted"`) {
			s.t.Errorf("the confirmation does not name only the deleted queue:\n%s", effects)
		}
		time.Sleep(10 * time.Second)
		s.wantHealthy()
		for _, name := range kept {
			for shard := range 3 {
				s.wantRetention(shard, name, time.Hour)
			}
			s.send(0, name, "b")
			s.must(s.setRetention(name, 2*time.Hour))
			s.wantRetention(1, name, 2*time.Hour)
			s.consume(2, name, 2)
			s.send(0, name, "c")
			s.must(s.Client(0).Delete(s.t.Context(), name))
		}
		s.wantHealthy()
	})
}

// The restored shard repeats the queue IDs of its lost history, because the test copies its store as it is.
func TestChangesOfARestoredHomeShardDoNotDiscardMessagesOfAShardThatWasDown(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("changed", retaining(5*time.Second, 1))
		s.declare("recreated", retaining(5*time.Second, 1))
		restore := s.backUp(0)
		s.declare("created", retaining(time.Hour, 1))
		s.must(s.setRetention("changed", time.Hour))
		s.must(s.Client(0).Delete(s.t.Context(), "recreated"))
		s.declare("recreated", retaining(time.Hour, 1))
		names := []string{"changed", "created", "recreated"}
		for _, name := range names {
			s.send(1, name, "a")
		}
		s.settle()
		s.Stop(1)
		s.replace(0, restore)
		s.wantError(s.tryDeclare(0, "created", retaining(5*time.Second, 1)), core.ErrShardUnavailable)
		for i := range time.Duration(3) {
			s.wantError(s.setRetention("changed", (2+i)*time.Second), core.ErrShardUnavailable)
		}
		s.wantError(s.Client(0).Delete(s.t.Context(), "recreated"), core.ErrShardUnavailable)
		s.Start(1)
		s.settle()
		s.resolveConflict("created", "")
		s.confirm(0, 0)
		time.Sleep(10 * time.Second)
		for _, name := range names {
			s.wantRetention(1, name, time.Hour)
		}
		s.awaitProblem(`"changed"`, "keeps settings")
		s.must(s.setRetention("changed", time.Hour))
		for _, name := range names {
			s.consume(0, name, 1)
		}
		s.wantHealthy()
	})
}

func TestRestoredHomeShardTakesTheListOfShardsBack(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		restore := s.backUp(0)
		s.Start(2)
		s.Add(2)
		s.send(2, "q", "a")
		s.must(s.tryDrain(0, 1))
		s.awaitRetired(1, "q")
		s.settle()
		s.Stop(1)
		s.replace(0, restore)
		s.confirm(2, 0)
		s.wantHealthy()
		s.wantPlacement(0, "q", []int{0, 2}, []int{0, 2})
		s.consume(0, "q", 1)
		s.Empty(1)
		s.Start(1)
		s.wantError(s.Shard(0).Router.Add(s.t.Context(), 1), router.ErrState)
	})
}

func TestConfirmationDiscardsPartitionsOfDeletedQueues(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		for _, name := range []string{"deleted", "kept", "recreated"} {
			s.declare(name, standard(1))
			s.send(1, name, "old")
		}
		restore := s.backUp(1)
		s.must(s.Client(0).Delete(s.t.Context(), "deleted"))
		s.must(s.Client(0).Delete(s.t.Context(), "recreated"))
		s.declare("recreated", standard(1))
		s.declare("created", standard(1))
		s.replace(1, restore)
		if effects := s.confirm(0, 1); !strings.Contains(effects, `discarded: "deleted", "recreated"`) {
			s.t.Errorf("the confirmation does not name the deleted queues:\n%s", effects)
		}
		s.wantHealthy()
		s.wantError(s.trySend(1, "deleted", "", "a"), core.ErrNoQueue)
		s.wantStored("recreated", 0, 0)
		s.wantStored("kept", 0, 1)
		s.send(0, "created", "a")
	})
}

func TestConfirmationKeepsQueuesThatTheHomeShardHasLostToo(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		restoreHome := s.backUp(0)
		s.declare("q", standard(1))
		s.send(1, "q", "a")
		restore := s.backUp(1)
		s.Stop(0)
		s.Shard(1).Generation++
		s.replace(1, restore)
		s.Stop(1)
		restoreHome()
		s.Shard(0).Generation++
		s.Start(0)
		s.Start(1)
		s.settle()
		s.confirm(0, 0)
		s.settle()
		_, err := s.Shard(1).Router.Confirm(s.t.Context(), 1, true, "")
		s.must(err)
		s.settle()
		s.consume(0, "q", 1)
	})
}

// The test follows the procedure in docs/advanced/sharding.md.
func TestPartitionsOfDeletedQueuesAreReportedIfTheHomeShardMissedTheConfirmation(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		queues := map[string]settings.QueueConfig{"full": standard(1), "full.fifo": fifo(1), "other kind": fifo(1), "reused": standard(1)}
		for name, cfg := range queues {
			s.declare(name, cfg)
			s.must(s.trySend(1, name, "group", "a"))
		}
		restore := s.backUp(1)
		for name := range queues {
			s.must(s.Client(0).Delete(s.t.Context(), name))
		}
		s.declare("other kind", standard(0))
		s.declare("reused", standard(1))
		s.settle()
		s.Stop(0)
		s.Shard(1).Generation++
		s.replace(1, restore)
		if effects, err := s.Shard(1).Router.Confirm(s.t.Context(), 1, false, ""); !strings.Contains(strings.Join(effects, ""), "queues to discard are unknown") {
			s.t.Errorf("preview without shard 0: got %q, %v, want a warning", effects, err)
		}
		s.confirm(1, 1)
		s.restart(0)

		s.awaitProblem(`"other kind"`, "another kind", "delete that queue")
		s.awaitProblem(`"reused"`, "earlier queue")
		s.must(s.Client(0).Delete(s.t.Context(), "other kind"))
		s.must(s.Client(0).Delete(s.t.Context(), "reused"))

		// A queue that neither names the shard nor has the same settings must not take the messages over.
		s.awaitProblem(`"full"`, "no such queue")
		s.must(s.tryDeclare(0, "full", retaining(time.Second)))
		s.settle()
		s.wantRetention(1, "full", standard().Retention)
		s.awaitProblem(`"full"`, "earlier queue")
		s.must(s.Client(0).Delete(s.t.Context(), "full"))

		for name, cfg := range queues {
			cfg.Retention = time.Hour
			s.awaitProblem(`"`+name+`"`, "--shards 1", "broker queue rm")
			s.must(s.tryDeclare(1, name, cfg))
			if name == "full" {
				s.consume(0, name, 1)
			}
			s.must(s.Client(1).Delete(s.t.Context(), name))
		}
		s.wantHealthy()
		if n := s.status(0).Shards[1].Contents.Messages; n > 0 {
			s.t.Errorf("got %d messages, want none", n)
		}
	})
}

func TestTombstonesAreBoundedAndDroppedOnesLeadToReports(t *testing.T) {
	tier.Integration(t)
	simulate(t, 2, func(s *simulation) {
		names := numbered("q", router.MaxTombstones+2)
		for _, name := range names {
			s.must(s.tryDeclare(0, name, standard(1)))
			s.send(1, name, "a")
		}
		s.stop(1)
		for _, name := range names {
			s.wantError(s.Client(0).Delete(s.t.Context(), name), core.ErrShardUnavailable)
		}
		s.settle()
		s.must(s.Client(0).Records(s.t.Context(), "shards/deleted/", "", func(record string, _ []byte) bool {
			names = slices.DeleteFunc(names, func(name string) bool { return record == "shards/deleted/"+name })
			return true
		}))
		if len(names) != 2 {
			s.t.Fatalf("%d queues have no tombstone, want 2", len(names))
		}
		s.declare(names[0], standard(0))
		s.restart(1)
		s.awaitProblem(`"`+names[0]+`"`, "earlier queue")
		s.awaitProblem(`"`+names[1]+`"`, "no such queue")
		s.settle()
		s.wantPlacement(0, names[0], []int{0}, []int{0})
		if n := s.status(0).Shards[1].Contents.Messages; n != 2 {
			s.t.Errorf("shard 1 has %d messages, want the 2 that it reports", n)
		}
	})
}

func TestOperatorCanRemoveOrphanedPartitionFromDrainingShard(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		s.send(1, "q", "a")
		restore := s.backUp(1)
		s.must(s.Client(0).Delete(s.t.Context(), "q"))
		s.settle()
		s.Stop(0)
		s.Shard(1).Generation++
		s.replace(1, restore)
		s.confirm(1, 1)
		s.restart(0)
		s.awaitProblem(`"q"`, "no such queue")
		s.must(s.tryDrain(0, 1))
		// A queue whose settings could discard the message must not take it over.
		for name, edit := range discardingSettings() {
			cfg := standard(0)
			edit(&cfg)
			s.declare("q", cfg)
			s.settle()
			s.must(s.Client(0).Delete(s.t.Context(), "q"))
			if _, n, err := s.Shard(1).Engine.Catalog().Get("q"); n != 1 {
				s.t.Fatalf("%s: the orphaned partition has %d messages (error %v), want 1", name, n, err)
			}
		}
		s.declare("q", standard(0))
		s.wantPlacement(0, "q", []int{0}, []int{0, 1})
		s.must(s.Client(0).Delete(s.t.Context(), "q"))
		s.awaitRetired(1)
	})
}

// The clock is set back between two confirmations that do not know of each other. The volumes of the first have the
// higher number, but lack the writes that followed the second.
func TestClockThatIsSetBackDoesNotHideALoss(t *testing.T) {
	var behind atomic.Int64
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard(1))
		s.settle()
		s.Stop(0)
		s.Stop(1)
		first, second := s.Backup(1), s.Backup(1)
		s.Start(1)
		s.Shard(1).Epoch += 1000 // as a restore does
		s.replace(1, first)
		s.confirm(1, 1)

		behind.Store(time.Hour.Milliseconds())
		s.Shard(1).Epoch += 1000
		earlier := s.replace(1, second)
		s.confirm(1, 1)
		s.Start(0)
		s.settle()
		s.send(0, "q", "only on the second volumes")
		s.settle()

		s.replace(1, earlier)
		s.wantSuspended(1, "q")
		s.confirm(0, 1)
		s.wantHealthy()
	}, func(o *core.Options) {
		o.Wall = func(int64) (int64, bool) { return time.Now().UnixMilli() - behind.Load(), true }
	})
}

// A backup does not know that an earlier restore of it was confirmed. The second confirmation must still be the newer one.
func TestConfirmationOfASecondRestoreHoldsForAShardThatWasDown(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("q", standard(0))
		s.settle()
		s.Stop(0)
		first, second := s.Backup(0), s.Backup(0) // a restored shard writes to its copy
		s.Start(0)
		s.settle()
		s.send(0, "q", "lost")

		s.Shard(0).Epoch += 1000 // as a restore does
		s.replace(0, first)
		s.confirm(0, 0)
		s.send(0, "q", "lost too")
		s.settle()

		s.Stop(1)
		s.Shard(0).Epoch += 1000
		s.replace(0, second)
		s.confirm(0, 0)
		s.Start(1)
		s.settle()
		s.wantHealthy()
		s.send(1, "q", "kept")
		s.wantStored("q", 1, 0)
	})
}

func TestConfirmationDiscardsOnlyWhatItsPreviewNamed(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		names := numbered("q", 12)
		for _, name := range names {
			s.declare(name, standard(1))
			s.send(1, name, "a")
		}
		restore := s.backUp(1)
		for _, name := range names {
			s.must(s.Client(0).Delete(s.t.Context(), name))
		}
		s.replace(1, restore)
		s.stop(0)
		withoutHome := s.preview(1, 1)
		s.Start(0)
		s.settle()
		for via := range 2 {
			for _, preview := range []string{withoutHome, ""} {
				_, err := s.Shard(via).Router.Confirm(s.t.Context(), 1, true, preview)
				if _, n, _ := s.Shard(1).Engine.Catalog().Get(names[0]); n != 1 {
					s.t.Fatalf("preview %q: the confirmation discarded a message", preview)
				}
				s.wantError(err, router.ErrState)
			}
		}
		if effects := s.confirm(0, 1); !strings.Contains(effects, strings.Join(names, `", "`)) {
			s.t.Errorf("the confirmation does not name every queue:\n%s", effects)
		}
		s.wantHealthy()
	})
}
