package node

import (
	"context"

	"github.com/leasemq/broker/cluster/router"
)

// openRouter connects the term's engine to the other shards. A standalone node has no router.
func (t *term) openRouter(ctx context.Context) (err error) {
	n := t.node
	if n.replica == nil {
		return nil
	}
	generation, epoch := n.replica.Endpoint()
	var running []int
	for _, s := range n.replica.Shards() {
		if s.Primary != "" {
			running = append(running, s.Shard)
		}
	}
	t.router, err = router.Open(ctx, router.Options{
		Engine:     t.engine,
		Generation: generation,
		Epoch:      epoch,
		Dial:       n.dialShard,
		StartNATS:  n.opts.StartNATS,
		Shards:     n.config.Cluster.ShardCount,
		Patience:   max(2*n.config.Cluster.Lease, router.DefaultPatience),
		Memory:     n.memory.clients,
		Logger:     n.log,
		Digests:    n.shardDigests,
		Running:    running,
		Continues:  n.replica.Continues(),
		AwaitStore: n.store.db.Load().AwaitCompaction,
		Health: func(ctx context.Context) (int, []string, []string) {
			status := n.replica.Status(ctx)
			return status.FailuresTolerated, status.Problems, status.Warnings
		},
		Origin:       n.definitions,
		SyncPolicies: n.definitions.Sync,
		Provision: func(ctx context.Context) {
			if _, err := t.provision(ctx, occasion{}); err != nil {
				n.log.Error("applying the declared queues failed", "error", err)
			}
		},
	})
	return err
}
