package admin

import (
	"context"
	"errors"
	"slices"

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
		out := apiQueue(q)
		out.add(own)
		for _, reports := range remote {
			out.add(reports[i])
		}
		out.Stats.Partial = slices.ContainsFunc(q.Placement.Partitions, func(shard int) bool {
			return shard != a.engine.Shard() && remote[shard] == nil
		})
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

// add adds one shard's counts to q.
func (q *Queue) add(r core.QueueReport) {
	s := &q.Stats
	q.Consumers += r.Consumers
	s.Messages += r.Stats.Messages
	s.Ready += r.Stats.Ready
	s.InFlight += r.Stats.InFlight
	s.Delayed += r.Stats.Delayed
	s.Bytes += r.Stats.Bytes
	s.Arrived += r.Stats.Arrived
	s.Waiters = max(s.Waiters, r.Stats.Waiters) // a receiver waits on all partitions at once
	if oldest := fromMillis(r.Stats.OldestAt); !oldest.IsZero() && (s.Oldest.IsZero() || oldest.Before(s.Oldest)) {
		s.Oldest = oldest
	}
	s.Published += r.Counters.Published
	s.Delivered += r.Counters.Delivered
	s.Redelivered += r.Counters.Redelivered
	s.Acknowledged += r.Counters.Acknowledged
	s.DeadLettered += r.Counters.DeadLettered
	s.Expired += r.Counters.Expired
}
