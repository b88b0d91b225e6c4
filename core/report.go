package core

import (
	"context"
	"slices"
)

// QueueReport is one shard's view of a queue, for monitoring.
type QueueReport struct {
	Stats     QueueStats // zero unless the shard has a partition; OldestAt is the value of Engine.OldestAt
	Counters  Counters
	Consumers int // see Engine.Consumers
}

// Add adds another shard's report on the same queue.
func (r *QueueReport) Add(other QueueReport) {
	r.Stats.Add(other.Stats)
	r.Counters.add(other.Counters)
	r.Consumers += other.Consumers
}

// Report returns this shard's view of a queue of any kind. The report is zero if the shard does not have the queue.
// Report loads the queue only if the shard has a partition of it.
func (d Definitions) Report(ctx context.Context, name string) (QueueReport, error) {
	e := d.engine
	r := QueueReport{Counters: e.Counters(name), Consumers: e.Consumers(name)}
	q, err := d.Describe(name)
	if err == nil && slices.Contains(q.Placement.Partitions, e.shard) {
		r.Stats, err = e.broker.Stats(ctx, name)
		r.Stats.OldestAt = e.OldestAt(name)
	}
	if err == ErrNoQueue {
		return QueueReport{}, nil
	}
	return r, err
}
