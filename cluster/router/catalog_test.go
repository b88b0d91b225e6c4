package router_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

func withDeadLetters(cfg settings.QueueConfig, queue string) settings.QueueConfig {
	cfg.Redelivery = settings.Redelivery{DeadLetterQueue: queue, MaxReceives: 1}
	return cfg
}

func (f *fixture) wantPlacement(via int, queue string, sends, partitions []int) {
	f.t.Helper()
	f.eventually(fmt.Sprintf("%s takes sends on %v and has partitions on %v", queue, sends, partitions), func() bool {
		q, _ := f.Client(via).Queue(f.t.Context(), queue)
		return slices.Equal(q.Placement.Sends, sends) && slices.Equal(q.Placement.Partitions, partitions)
	})
}

func (f *fixture) configure(via int, queue string, edit func(*settings.QueueConfig)) error {
	_, err := f.Client(via).Configure(f.t.Context(), queue, func(cfg *settings.QueueConfig) error {
		edit(cfg)
		return nil
	})
	return err
}

func TestSingleShardHasNoRouter(t *testing.T) {
	f := newFixture(t, 1)
	if f.Shard(0).Router.Sharded() {
		t.Error("a single shard counts as sharded")
	}
	f.declare("q", standard())
	f.wantError(f.tryDeclare(0, "other", standard(2)), core.ErrNoShard)
	if d, _, err := f.Shard(0).Engine.Catalog().Get("q"); err != nil || strings.Contains(string(d.Encoded), "placement") {
		t.Errorf("the definition is %s (error %v), want one without a placement", d.Encoded, err)
	}
}

func TestSettingsThatCannotWorkAcrossShardsAreRefused(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("home", standard(0))
	f.declare("all", standard())
	f.declare("remote", standard(2))
	f.declare("all.fifo", fifo())
	edit := func(cfg settings.QueueConfig, change func(*settings.QueueConfig)) settings.QueueConfig {
		change(&cfg)
		return cfg
	}
	for name, cfg := range map[string]settings.QueueConfig{
		"deduplication by queue":         edit(fifo(), func(c *settings.QueueConfig) { c.DedupScope = settings.DedupQueue }),
		"dead letters on fewer shards":   withDeadLetters(standard(), "home"),
		"dead letters on another shard":  withDeadLetters(standard(0), "remote"),
		"FIFO dead letters, other list":  withDeadLetters(fifo(0, 1), "all.fifo"),
		"copy to fewer shards":           edit(standard(), func(c *settings.QueueConfig) { c.Forwarding.CopyTo = []string{"all", "home"} }),
		"move to a partitioned FIFO":     edit(standard(), func(c *settings.QueueConfig) { c.Forwarding.ForwardTo = "all.fifo" }),
		"topic off the home shard":       edit(standard(), func(c *settings.QueueConfig) { c.Forwarding.PublishTopic = "t" }),
		"idle expiry off the home shard": edit(standard(1), func(c *settings.QueueConfig) { c.IdleExpiry = time.Hour }),
	} {
		if err := f.tryDeclare(1, "new", cfg); !errors.Is(err, core.ErrCrossShard) {
			t.Errorf("%s: got %v, want ErrCrossShard", name, err)
		}
	}
	f.wantError(f.tryDeclare(1, "new", standard(7)), core.ErrNoShard)
	f.wantError(f.configure(1, "all", func(c *settings.QueueConfig) { *c = withDeadLetters(*c, "home") }), core.ErrCrossShard)
	f.wantError(f.configure(1, "all.fifo", func(c *settings.QueueConfig) { c.Shards = settings.ShardSet{List: []int{0}} }), core.ErrInvalidConfig)
	for _, queue := range []string{"remote", "all.fifo"} {
		f.wantError(f.Client(1).Bind(t.Context(), core.Binding{Filter: "t", Queue: queue}), core.ErrCrossShard)
	}
	_, _, err := f.Client(1).Declare(t.Context(), "new", standard(2), core.Binding{Filter: "t"})
	f.wantError(err, core.ErrCrossShard)
	_, err = f.Client(1).Queue(t.Context(), "new")
	f.wantError(err, core.ErrNoQueue)

	f.must(f.tryDeclare(1, "source", withDeadLetters(standard(1, 2), "all")))
	f.must(f.tryDeclare(1, "source.fifo", withDeadLetters(fifo(), "all.fifo")))
}

func TestDeadLetterStaysOnItsShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("dead", standard())
	f.declare("q", withDeadLetters(standard(), "dead"))
	f.send(2, "q", "a")
	f.must(f.trySettle(1, "q", core.SettleDeadLetter, f.handles(1, f.receive(1, "q", 1)...)...)[0])
	f.wantStored("q", 0, 0, 0)
	f.wantStored("dead", 0, 0, 1)
	f.consume(0, "dead", 1)
}

func TestOnDemandDeadLetterQueueReachesEveryShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	f.send(2, "q", "a")

	// The queue is created while the home shard is down, and is adopted after both shards have restarted.
	f.stop(0)
	f.must(f.trySettle(2, "q", core.SettlePoison, f.handles(2, f.receive(2, "q", 1)...)...)[0])
	f.stop(2)
	f.restart(2)
	f.restart(0)
	f.wantPlacement(1, "fallback", []int{0, 1, 2}, []int{0, 1, 2})
	f.consume(1, "fallback", 1)
}

func TestQueueGainsAPartitionWhereMessagesArrive(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("fallback", standard(0))
	f.declare("q", standard(2))
	result := f.poll(0, "fallback", 0)
	f.send(2, "q", "a")
	f.must(f.trySettle(2, "q", core.SettlePoison, f.handles(2, f.receive(2, "q", 1)...)...)[0])
	if got := <-result; len(got) != 1 {
		t.Errorf("the poll returned %d messages, want the dead letter", len(got))
	}
	f.wantPlacement(1, "fallback", []int{0}, []int{0, 2})
}

func TestTargetsAreCreatedBeforeTheirSources(t *testing.T) {
	f := newFixture(t, 1)
	for name, target := range map[string]string{"a": "b", "b": "c", "c": ""} {
		cfg := standard()
		cfg.Forwarding.ForwardTo = target
		f.declare(name, cfg)
	}
	f.Start(1)
	f.Add(1)
	var ids []core.QID // a shard numbers its queues in the order of their creation
	for _, name := range []string{"c", "b", "a"} {
		q, err := f.Client(1).Local().Queue(t.Context(), name)
		f.must(err)
		ids = append(ids, q.ID)
	}
	if !slices.IsSorted(ids) {
		t.Errorf("the queues c, b and a have the IDs %v, want ascending IDs", ids)
	}
	f.send(1, "a", "m")
	f.wantStored("c", 0, 1)
}

func TestChangesAreCompletedWhenAShardReturns(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("changed", standard())
	f.declare("deleted", standard())
	f.send(2, "deleted", "old")
	f.stop(2)
	f.must(f.tryDeclare(1, "unaffected", standard(0, 1)))
	f.wantError(f.tryDeclare(1, "created", standard()), core.ErrShardUnavailable)
	f.wantError(f.configure(1, "changed", func(c *settings.QueueConfig) { c.Delay = time.Minute }), core.ErrShardUnavailable)
	f.wantError(f.Client(1).Delete(t.Context(), "deleted"), core.ErrShardUnavailable)

	// The name stays taken, also for the next primary of the home shard.
	f.wantError(f.tryDeclare(1, "deleted", standard(0)), core.ErrShardUnavailable)
	f.stop(0)
	f.restart(0)
	f.wantError(f.tryDeclare(1, "deleted", standard(0)), core.ErrShardUnavailable)

	f.restart(2)
	f.eventually("the name is free", func() bool { return f.tryDeclare(1, "deleted", standard()) == nil })
	f.wantStored("deleted", 0, 0, 0)
	f.eventually("shard 2 has the other changes", func() bool {
		changed, _ := f.Client(2).Local().Queue(t.Context(), "changed")
		_, err := f.Client(2).Local().Queue(t.Context(), "created")
		return err == nil && changed.Config.Delay == time.Minute
	})
}

func TestDeletedQueueCanBeCreatedAgainAtOnce(t *testing.T) {
	f := newFixture(t, 3)
	for i := range 20 {
		f.must(f.tryDeclare(i%3, "q", standard()))
		f.wantStored("q", 0, 0, 0)
		f.send((i+1)%3, "q", "m")
		f.must(f.Client((i+2)%3).Delete(t.Context(), "q"))
		f.wantError(f.trySend(i%3, "q", "", "m"), core.ErrNoQueue)
	}
}

func TestDecidedDeletionIsNotRefusedByItsPrecondition(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard())
	changed := errors.New("the queue has changed")
	refuse := func(any) error { return changed }
	f.wantError(f.Client(0).If(refuse).Delete(t.Context(), "q"), changed)
	f.wantStored("q", 0, 0)

	var result error
	acceptOnce := func(any) error { // as if the settings changed just after the decision
		defer func() { result = changed }()
		return result
	}
	f.must(f.Client(0).If(acceptOnce).Delete(t.Context(), "q"))
	f.wantError(f.trySend(1, "q", "", "m"), core.ErrNoQueue)
}

func TestDeletionEndsLongPollsOnOtherShards(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	result := f.poll(1, "q", 2)
	f.must(f.Client(0).Delete(t.Context(), "q"))
	<-result
}

func TestOutdatedCopyCannotReachTheNextQueueOfItsName(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	f.Network.Cut(0, 1)
	f.AwaitLink(0, 1, false)
	f.must(f.Client(0).Delete(t.Context(), "q"))
	f.declare("q", fifo(2))
	f.wantError(f.trySend(1, "q", "g", "m"), core.ErrShardUnavailable)
	f.wantStored("q", 0, 0, 0)
	f.Network.Heal(0, 1)
	f.eventually("shard 1 has the new queue", func() bool { return f.trySend(1, "q", "g", "m") == nil })
}

func TestOnlyTheHomeShardReportsAMissingQueue(t *testing.T) {
	f := newFixture(t, 2)
	f.wantError(f.trySend(1, "q", "", "m"), core.ErrNoQueue)
	f.stop(0)
	f.wantError(f.trySend(1, "q", "", "m"), core.ErrShardUnavailable)
	_, err := f.Client(1).Queue(t.Context(), "q")
	f.wantError(err, core.ErrShardUnavailable)
	f.wantError(f.tryDeclare(1, "q", standard(1)), core.ErrShardUnavailable)
}

func TestConcurrentChangesOfSettingsAreAllKept(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	var changing sync.WaitGroup
	for i, tag := range numbered("tag", 9) {
		changing.Go(func() {
			err := f.configure(i%3, "q", func(c *settings.QueueConfig) {
				tags := map[string]string{tag: "x"}
				maps.Copy(tags, c.Tags)
				c.Tags = tags
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	changing.Wait()
	if q, err := f.Client(2).Queue(t.Context(), "q"); err != nil || len(q.Config.Tags) != 9 {
		t.Errorf("got tags %v and error %v, want 9 tags", q.Config.Tags, err)
	}
}

func TestAddedShardExtendsOnlyStandardQueues(t *testing.T) {
	f := newFixture(t, 1)
	f.declare("all", standard())
	f.declare("home", standard(0))
	f.declare("fifo", fifo())
	f.declare("waiting", standard())
	f.send(0, "all", "backlog")
	result := f.poll(0, "waiting", 0)
	f.wantError(f.Shard(0).Router.Add(t.Context(), 1), router.ErrState)

	// Before the shard is added, its nodes serve clients but store nothing.
	f.Start(1)
	f.send(1, "all", "early")
	f.wantStored("all", 2, 0)
	f.must(f.Shard(1).Router.Add(t.Context(), 1))
	f.wantPlacement(1, "all", []int{0, 1}, []int{0, 1})
	f.wantPlacement(1, "home", []int{0}, []int{0})
	f.wantPlacement(1, "fifo", []int{0}, []int{0})
	f.send(1, "all", "new")
	f.wantStored("all", 2, 1)
	f.send(1, "waiting", "m")
	if got := <-result; len(got) != 1 {
		t.Errorf("a poll from before the shard was added returned %d messages, want 1", len(got))
	}
}

func TestMovedQueueKeepsItsEarlierPartitions(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1))
	f.send(0, "q", "old")
	f.must(f.configure(1, "q", func(c *settings.QueueConfig) { c.Shards.List = []int{2} }))
	f.wantPlacement(0, "q", []int{2}, []int{1, 2})
	f.send(1, "q", "new")
	f.wantStored("q", 0, 1, 1)
	f.consume(0, "q", 2)
}

func TestOwningShardAuthorizesTheForwardedUser(t *testing.T) {
	policy, err := access.Parse(strings.NewReader("group readers\nqueue read q\n"))
	if err != nil {
		t.Fatal(err)
	}
	f := newFixture(t, 2, func(o *core.Options) {
		if o.Shard == core.HomeShard {
			usertest.Of(o).Access = func() *access.Policy { return policy }
		}
	})
	f.declare("q", standard(0))
	f.send(0, "q", "a")
	c := f.Shard(1).Engine.Client(core.Principal{Name: "ann", Groups: []string{"staff", "readers"}})
	_, err = c.Publish(t.Context(), "q", []core.Message{{}}, nil)
	f.wantError(err, core.ErrForbidden)
	f.wantError(c.Delete(t.Context(), "q"), core.ErrForbidden)
	_, err = c.Configure(t.Context(), "q", func(*settings.QueueConfig) error { return nil })
	f.wantError(err, core.ErrForbidden)
	if got, err := c.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Wait: time.Minute}, nil); len(got) != 1 {
		t.Errorf("a member of the group got %d messages (error %v), want 1", len(got), err)
	}
}

func TestDeleteIfEmptyIsRefusedOutsideTheHomeShard(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("spread", standard())
	f.send(1, "spread", "kept")
	f.wantError(f.Client(0).DeleteIf(t.Context(), "spread", core.IfEmpty), core.ErrInvalidArgument)
	f.wantStored("spread", 0, 1)

	f.declare("home", standard(0))
	f.wantError(f.Client(1).DeleteIf(t.Context(), "home", core.IfEmpty), core.ErrInvalidArgument)
	f.must(f.Client(0).DeleteIf(t.Context(), "home", core.IfEmpty))
	f.wantError(f.trySend(1, "home", "", "late"), core.ErrNoQueue)
}
