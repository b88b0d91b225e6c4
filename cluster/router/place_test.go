package router_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

func movingTo(cfg settings.QueueConfig, queue string) settings.QueueConfig {
	cfg.Forwarding.ForwardTo = queue
	return cfg
}

func TestForwardingToTopicLosesNothingAfterShardIsAdded(t *testing.T) {
	f := newFixture(t, 1)
	relay := standard(0)
	relay.Forwarding.PublishTopic = "t"
	f.declare("relay", relay)
	f.declare("q", movingTo(standard(), "relay"))
	f.declare("subscriber", standard(0))
	f.must(f.Client(0).Bind(t.Context(), core.Binding{Filter: "t", Queue: "subscriber"}))
	f.Start(1)
	f.Add(1)
	f.send(1, "q", "a")
	f.wantStored("subscriber", 1, 0)
}

func TestForwardingToTopicFromPolicyFailsWithoutHomePartition(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	for shard := range 2 {
		f.Shard(shard).Engine.SetPolicies(topicPolicy{})
	}
	f.wantError(f.trySend(1, "q", "", "a"), core.ErrShardUnavailable)
}

func TestForwardingKeepsEachGroupOfLaterFIFOQueueOnItsShard(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", movingTo(standard(), "ordered"))
	f.declare("ordered", fifo())
	route, err := f.Shard(0).Engine.Catalog().Route("ordered")
	f.must(err)
	f.must(f.trySend(0, "q", "g", "a"))
	f.must(f.trySend(1, "q", "g", "b"))
	want := make([]int64, 2)
	want[route.ShardOf("g")] = 2
	f.wantStored("ordered", want...)
}

// spreadPolicy puts every queue on all shards.
type spreadPolicy struct{ topicPolicy }

func (spreadPolicy) Apply(_ settings.PolicyTarget, cfg *settings.QueueConfig) {
	cfg.Shards = settings.ShardSet{All: true}
	cfg.Inherited = append(cfg.Inherited, settings.InheritedSetting{Key: "shards", Policy: ">"})
}

func TestPolicyDoesNotMoveAQueueWithItsOwnHistoryOrRate(t *testing.T) {
	f := newFixture(t, 2, func(o *core.Options) { o.Policies = spreadPolicy{} })
	for name, cfg := range map[string]settings.QueueConfig{"history": {History: time.Hour}, "rate": {DeliveryRate: "1/s"}} {
		f.declare(name, cfg)
		f.wantPlacement(0, name, []int{0}, []int{0})
	}
}

func TestPolicyCannotPreventOnDemandDeadLetterQueue(t *testing.T) {
	f := newFixture(t, 2, func(o *core.Options) { o.Policies = spreadPolicy{} })
	f.declare("q", fifo())
	route, err := f.Shard(0).Engine.Catalog().Route("q")
	f.must(err)
	for _, group := range numbered("g", 100) {
		if route.ShardOf(group) == 1 {
			f.must(f.trySend(1, "q", group, "a"))
			break
		}
	}
	// The new FIFO queue does not deduplicate by group, so it cannot be on all shards.
	f.must(f.trySettle(1, "q", core.SettlePoison, f.handles(1, f.receive(1, "q", 1)...)...)[0])
	f.wantPlacement(0, "fallback.fifo", []int{0}, []int{0, 1})
	f.consume(0, "fallback.fifo", 1)
}

func TestForbiddenUserCannotTellWhetherAQueueExists(t *testing.T) {
	policy, err := access.Parse(strings.NewReader("user bob\nqueue read other\n"))
	if err != nil {
		t.Fatal(err)
	}
	f := newFixture(t, 2, func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } })
	f.declare("home", standard(0))
	f.declare("remote", standard(1))
	f.declare("all", standard())
	ctx := t.Context()
	last := func(_ any, err error) error { return err }
	for via := range 2 {
		c := f.Shard(via).Engine.Client(core.Principal{Name: "ann"})
		for _, name := range []string{"home", "remote", "all", "missing"} {
			_, _, peek := c.Peek(ctx, name, core.PeekPos{}, 1)
			_, _, declare := c.Declare(ctx, name, standard())
			for operation, err := range map[string]error{
				"peek": peek, "declare": declare, "delete": c.Delete(ctx, name), "purge": c.Purge(ctx, name),
				"bind":      c.Bind(ctx, core.Binding{Filter: "t", Queue: name}),
				"describe":  last(c.Queue(ctx, name)),
				"touch":     last(c.Touch(ctx, name)),
				"count":     last(c.Stats(ctx, name)),
				"configure": last(c.Configure(ctx, name, func(*settings.QueueConfig) error { return nil })),
				"publish":   last(c.Publish(ctx, name, []core.Message{{}}, nil)),
				"receive":   last(c.Receive(ctx, name, core.ReceiveOptions{Max: 1}, nil)),
				"settle":    last(c.Settle(ctx, name, []core.Settlement{{Handle: "x"}}, nil)),
				"redrive":   last(c.StartMove(ctx, core.MoveOptions{Source: name})),
				"cancel":    last(c.CancelMove(ctx, name, 1)),
				"tasks":     last(c.MoveTasks(ctx, name, 1)),
			} {
				if !errors.Is(err, core.ErrForbidden) {
					t.Errorf("%s of %q through shard %d: got %v, want ErrForbidden", operation, name, via, err)
				}
			}
		}
		if names, err := c.Queues(ctx, "", "", 10); len(names) > 0 || err != nil {
			t.Errorf("shard %d lists %q (error %v), want no queues", via, names, err)
		}
	}
}

func TestPolicyLeavesReservedQueueOnTheHomeShard(t *testing.T) {
	f := newFixture(t, 2, func(o *core.Options) {
		o.GuardQueue = func(name string) core.QueueGuard { return core.QueueGuard{Reserved: name == "reserved"} }
	})
	f.Shard(0).Engine.SetPolicies(spreadPolicy{})
	plugin := f.Shard(0).Engine.Client(core.Principal{Broker: true})
	for _, name := range []string{"reserved", "other"} {
		q, _, err := plugin.Declare(t.Context(), name, settings.DefaultQueueConfig(settings.KindStandard))
		f.must(err)
		if q.Placement.Partitioned() != (name == "other") {
			t.Errorf("%s has the placement %+v", name, q.Placement)
		}
	}
}
