package router

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestTransactionIsAcceptedWhileAShardIsBeingAdded(t *testing.T) {
	on := func(shards ...int) core.Route {
		return core.Route{Placement: core.Placement{Sends: shards, Partitions: shards}, Config: &core.QueueConfig{Shards: core.ShardSet{All: true}}}
	}
	tx := &core.StagedTx{Ops: []core.StagedOp{
		{Queue: "in", Settlement: &core.Settlement{Receipt: core.Receipt{Shard: 1}}}, {Queue: "out", Message: &core.Message{}},
	}}
	p, err := planOf(tx, map[string]core.Route{"in": on(0, 1, 2), "out": on(0, 1)})
	if err != nil || !slices.Equal(p.shards, []int{1}) {
		t.Errorf("got shards %v and error %v, want shard 1", p.shards, err)
	}
}
