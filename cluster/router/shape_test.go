package router

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestTransactionIsAcceptedWhileAShardIsBeingAdded(t *testing.T) {
	on := func(shards ...int) core.Route {
		return core.Route{Placement: settings.Placement{Sends: shards, Partitions: shards}, Config: &settings.QueueConfig{Shards: settings.ShardSet{All: true}}}
	}
	tx := &core.StagedTx{Ops: []core.StagedOp{
		{Queue: "in", Settlement: &core.Settlement{Receipt: core.Receipt{Shard: 1}}}, {Queue: "out", Message: &core.Message{}},
	}}
	p, err := planOf(tx, map[string]core.Route{"in": on(0, 1, 2), "out": on(0, 1)})
	if err != nil || !slices.Equal(p.shards, []int{1}) {
		t.Errorf("got shards %v and error %v, want shard 1", p.shards, err)
	}
}

// The placements of a transaction's queues change one after another. In each case, "in" has changed and "out" has not,
// or the reverse.
func TestTransactionIsAcceptedBetweenTwoChangesOfPlacement(t *testing.T) {
	on := func(cfg settings.QueueConfig, sends []int, earlier ...int) core.Route {
		return core.Route{Placement: settings.Placement{Sends: sends, Partitions: slices.Concat(earlier, sends)}, Config: &cfg}
	}
	listed := func(shards ...int) settings.QueueConfig {
		return settings.QueueConfig{Shards: settings.ShardSet{List: shards}}
	}
	all := settings.QueueConfig{Shards: settings.ShardSet{All: true}}
	copying := all
	copying.Forwarding.CopyTo = []string{"audit"}
	ack := core.StagedOp{Queue: "in", Settlement: &core.Settlement{Receipt: core.Receipt{Shard: 1}}}
	send := core.StagedOp{Queue: "in", Message: &core.Message{}}
	for name, test := range map[string]struct {
		first   core.StagedOp
		in, out core.Route
		want    int
	}{
		"added shard, forwarding queue":  {ack, on(all, []int{0, 1, 2}), on(copying, []int{0, 1}), 1},
		"added shard, dead-letter queue": {ack, on(all, []int{0, 1}), on(settings.QueueConfig{ForDeadLetters: true}, []int{0}), 1},
		"longer list":                    {ack, on(listed(1, 2), []int{1, 2}), on(listed(1, 2), []int{1}), 1},
		"moved queues":                   {ack, on(listed(2), []int{2}, 1), on(listed(2), []int{1}), 1},
		"moved queues, only sends":       {send, on(listed(2), []int{2}, 1), on(listed(2), []int{1}), 2},
		"retired shard":                  {ack, on(listed(1, 2), []int{1}, 2), on(listed(1, 2), []int{1}), 1},
	} {
		tx := &core.StagedTx{Ops: []core.StagedOp{test.first, {Queue: "out", Message: &core.Message{}}}}
		p, err := planOf(tx, map[string]core.Route{"in": test.in, "out": test.out})
		if err != nil || !slices.Equal(p.shards, []int{test.want}) {
			t.Errorf("%s: got shards %v and error %v, want shard %d", name, p.shards, err, test.want)
		}
	}
}
