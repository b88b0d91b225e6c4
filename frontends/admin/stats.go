package admin

import (
	"context"
	"errors"

	"github.com/leasemq/broker/core"
)

// describeQueues returns the settings and statistics of the named queues, skipping those that do not exist. The
// statistics cover all shards that respond.
func (a *backend) describeQueues(ctx context.Context, names ...string) ([]Queue, error) {
	var remote map[int][]core.QueueReport
	if a.shards != nil && len(names) > 0 {
		remote = a.shards.Reports(ctx, names)
	}
	queues := make([]Queue, 0, len(names))
	for i, name := range names {
		q, err := a.client.Queue(ctx, name)
		var own core.QueueReport
		if err == nil {
			own, err = a.engine.Definitions().Report(ctx, name)
		}
		if errors.Is(err, core.ErrNoQueue) {
			continue
		}
		if err != nil {
			return nil, err
		}
		sum := own
		for _, reports := range remote {
			sum.Add(reports[i])
		}
		out := apiQueue(q)
		out.Consumers, out.Stats = sum.Consumers, apiStats(sum)
		var counts []PartitionCounts
		for _, shard := range q.Placement.Partitions {
			if shard == a.engine.Shard() {
				counts = append(counts, partitionCounts(shard, own.Stats))
			} else if reports := remote[shard]; reports != nil {
				counts = append(counts, partitionCounts(shard, reports[i].Stats))
			}
		}
		out.Stats.Partial = len(counts) < len(q.Placement.Partitions)
		if out.Placement != nil {
			out.Placement.Counts = counts
		}
		queues = append(queues, out)
	}
	return queues, nil
}

// describeQueue is like describeQueues for one queue, which must exist.
func (a *backend) describeQueue(ctx context.Context, name string) (Queue, error) {
	queues, err := a.describeQueues(ctx, name)
	if err != nil {
		return Queue{}, err
	}
	if len(queues) == 0 {
		return Queue{}, core.ErrNoQueue
	}
	return queues[0], nil
}

func apiStats(r core.QueueReport) Stats {
	s, c := r.Stats, r.Counters
	return Stats{
		Messages: s.Messages, Ready: s.Ready, InFlight: s.InFlight, Delayed: s.Delayed,
		Bytes: s.Bytes, Oldest: fromMillis(s.OldestAt), Waiters: s.Waiters, Enqueued: s.Arrived,
		Published: c.Published, Delivered: c.Delivered, Redelivered: c.Redelivered,
		Acknowledged: c.Acknowledged, DeadLettered: c.DeadLettered, Expired: c.Expired,
	}
}

func partitionCounts(shard int, s core.QueueStats) PartitionCounts {
	return PartitionCounts{Shard: shard, Messages: s.Messages, Ready: s.Ready, InFlight: s.InFlight, Delayed: s.Delayed}
}
