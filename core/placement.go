package core

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

const (
	// HomeShard is the shard that holds the queue catalog, topics, internal queues and records. A broker without
	// sharding is the home shard.
	HomeShard = settings.HomeShard
	// MaxShard is the highest shard number.
	MaxShard = settings.MaxShard
)

// placement returns the placement of the queue. The result does not allocate.
func (e *Engine) placement(rec *record.Queue) settings.Placement {
	if rec.Placement == nil {
		return e.home
	}
	return *rec.Placement
}

// checkBindable returns an error if a topic cannot copy messages to the queue. Topics exist only on the home shard.
func checkBindable(r *record.Queue) error {
	switch p := r.Placement; {
	case p == nil:
		return nil
	case p.Partitions[0] != HomeShard:
		return fmt.Errorf("%w: queue %q cannot be bound to a topic, because it has no partition on shard 0", ErrCrossShard, r.Name)
	case r.Config.Kind == settings.KindFIFO && !slices.Equal(p.Sends, []int{HomeShard}):
		return fmt.Errorf("%w: the partitioned FIFO queue %q cannot be bound to a topic", ErrCrossShard, r.Name)
	}
	return nil
}

// wrongShard refuses a message that a route has led to q on a shard that cannot handle it. Such a route is refused when
// it is configured, but can also result from a new shard, a policy or a later change to q. The error makes the Router
// try the other partitions of the queue that the message was sent to.
func wrongShard(q *queue, shard, needed int) error {
	return fmt.Errorf("%w: queue %q can take this message only on shard %d, but a route led to it on shard %d; check the shards of both ends of the route",
		ErrShardUnavailable, q.name, needed, shard)
}

// place sets the placement of rec, a record that is about to be stored on the home shard. The old record is nil if the
// queue is new.
func (e *Engine) place(rec, old *record.Queue) error {
	setting := rec.Config.Shards
	switch r := e.currentRouter(); {
	case old != nil && rec.Config.Kind == settings.KindFIFO && !setting.Equal(old.WithoutPolicies().Config.Shards):
		return fmt.Errorf("%w: the shards of a FIFO queue cannot be changed; create a new queue", ErrInvalidConfig)
	case r != nil && e.shard == HomeShard && e.cataloged(rec):
		var before *Queue
		if old != nil {
			before = new(e.describe(old))
		}
		p, err := r.Place(e.describe(e.resolver.resolve(rec)), before)
		if err == nil {
			rec.SetPlacement(p)
		}
		return err
	case slices.ContainsFunc(setting.List, func(shard int) bool { return shard != HomeShard }):
		return fmt.Errorf("%w: shards is %v, but this queue can only be on shard 0", ErrNoShard, setting.List)
	}
	return nil
}

// cataloged reports whether every shard has a copy of the queue's definition.
func (e *Engine) cataloged(rec *record.Queue) bool {
	return rec.Config.Kind != settings.KindMemory && !e.reservedQueue(rec.Name)
}

// definitionChanged tells the router that a queue was created, configured or deleted on the home shard.
func (e *Engine) definitionChanged(rec *record.Queue) {
	if r := e.currentRouter(); r != nil && e.shard == HomeShard && e.cataloged(rec) {
		r.Changed(rec.Name)
	}
}

// checkStranded tells the router if the queue, which has just received messages, has no partition on this shard.
func (e *Engine) checkStranded(rec *record.Queue) {
	if r := e.currentRouter(); r != nil && !slices.Contains(e.placement(rec).Partitions, e.shard) && e.cataloged(rec) {
		r.Stranded(rec.Name)
	}
}

// describe returns the description of a queue, without its current storage ID.
func (e *Engine) describe(rec *record.Queue) Queue {
	return Queue{
		Name: rec.Name, ID: rec.ID, CreatedAt: rec.CreatedAt, ModifiedAt: rec.ModifiedAt, Config: *rec.Config,
		Creator: rec.Creator, Placement: e.placement(rec),
	}
}

// checkGroupShard returns an error if a forwarded message would enter a FIFO group's lane on a shard that does not store
// the group. The group would then have consumers on two shards.
func (e *Engine) checkGroupShard(q *queue, cfg *settings.QueueConfig, lane Place) error {
	if cfg.Kind != settings.KindFIFO || e.currentRouter() == nil {
		return nil
	}
	if owner := e.placement(q.shared.Load()).ShardOfHash(lane.N); owner != e.shard {
		return wrongShard(q, e.shard, owner)
	}
	return nil
}

// policiesChanged tells the router that the settings of any queue may have changed.
func (e *Engine) policiesChanged() {
	if r := e.currentRouter(); r != nil {
		r.PoliciesChanged()
	}
}

// splitsGroups reports whether a queue may store different message groups on different shards.
func (e *Engine) splitsGroups(name string) bool {
	q, err := e.queue(name)
	if err != nil {
		return e.shard != HomeShard // the definition may not have reached this shard yet
	}
	rec := q.shared.Load()
	return rec.Config.Kind == settings.KindFIFO && len(e.placement(rec).Sends) > 1
}
