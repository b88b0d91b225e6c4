package router

import (
	"cmp"
	"context"
	"slices"

	"github.com/leasemq/broker/core"
)

const statsMethod method[queueRef, core.QueueStats] = 179

// backlogRouter implements core.BacklogRouter by combining the results of a queue's partitions.
type backlogRouter struct{ router *Router }

// locate returns the shards that may hold messages of a queue, in ascending order.
func (v backlogRouter) locate(ctx context.Context, c *core.Client, name string) (queueRef, []int, error) {
	r := v.router
	route, err := r.route(ctx, c, name)
	shards := slices.DeleteFunc(slices.Clone(route.Partitions), func(shard int) bool { return r.shards.state(shard) == Retired })
	return queueRef{name, route.UID}, shards, err
}

// Stats implements core.Router.
func (v backlogRouter) Stats(ctx context.Context, c *core.Client, name string) (sum core.QueueStats, err error) {
	r := v.router
	queue, shards, err := v.locate(ctx, c, name)
	if err != nil {
		return sum, err
	}
	parts, errs := inParallel(shards, func(shard int) (core.QueueStats, error) {
		if shard == r.shard {
			return c.Local().Stats(ctx, name)
		}
		return statsMethod.query(ctx, r, shard, c, queue)
	})
	for _, p := range parts {
		sum.Messages += p.Messages
		sum.Bytes += p.Bytes
		sum.Ready += p.Ready
		sum.InFlight += p.InFlight
		sum.Delayed += p.Delayed
		sum.Arrived += p.Arrived
		sum.Waiters = max(sum.Waiters, p.Waiters) // a receiver waits on all partitions at once
		if p.OldestAt != 0 && (sum.OldestAt == 0 || p.OldestAt < sum.OldestAt) {
			sum.OldestAt = p.OldestAt
		}
	}
	return sum, cmp.Or(errs...)
}

func handleBacklog(h handlers) {
	statsMethod.handleBlocking(h, func(ctx context.Context, s *inbound, c *core.Client, queue queueRef) (core.QueueStats, error) {
		if _, err := s.route(queue); err != nil {
			return core.QueueStats{}, err
		}
		return c.Stats(ctx, queue.Name)
	})
}
