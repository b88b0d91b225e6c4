package router

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// Place implements core.Router.
func (c *catalog) Place(q core.Queue, before *core.Queue) (settings.Placement, error) {
	if c.deleting(q.Name) {
		if before != nil {
			return before.Placement, nil
		}
		return settings.Placement{}, fmt.Errorf("%w: an earlier queue %q is still being deleted from a shard",
			core.ErrShardUnavailable, q.Name)
	}
	p, err := c.place(q, before)
	if err != nil && before == nil && q.Config.ForDeadLetters {
		// No user can correct the settings of a queue that the broker creates, and it may already hold dead letters.
		return c.router.homeRoute.Placement, nil
	}
	return p, err
}

// placeAgain runs on the home shard. It places a queue as its settings ask, adds a partition on each of the given shards,
// and stores the result if it has changed.
func (c *catalog) placeAgain(name string, partitions ...int) error {
	return c.router.entries.Reassign(name, func(q core.Queue) (settings.Placement, error) {
		p, err := c.Place(q, &q)
		if len(partitions) > 0 {
			if err != nil {
				p = q.Placement
			}
			p.Partitions = slices.Compact(slices.Sorted(slices.Values(slices.Concat(p.Partitions, partitions))))
			err = nil
		}
		return p, err
	})
}

// place returns the placement that the queue's settings ask for.
func (c *catalog) place(q core.Queue, before *core.Queue) (settings.Placement, error) {
	// Read the candidate before the states of the shards. Drain changes the two in the opposite order.
	drainer := &c.router.drainer
	candidate := drainer.candidate.Load()
	sends, err := c.chooseSends(&q, before)
	if err != nil {
		return settings.Placement{}, err
	}
	p := settings.Placement{Sends: sends, Partitions: sends}
	if before != nil {
		// A partition that takes no more messages stays until its shard retires, because it may hold earlier ones.
		p.Partitions = slices.Compact(slices.Sorted(slices.Values(slices.Concat(sends, before.Placement.Partitions))))
		p = c.router.withChangedAt(before.Placement, drainer.withdraw(q.Config.Kind, p))
	}
	q.Placement = p
	if err := cmp.Or(checkSettings(&q, before), drainer.checkCandidate(candidate, &q, before)); err != nil {
		return settings.Placement{}, err
	}
	gainsShard := slices.ContainsFunc(p.Sends, func(shard int) bool {
		return shard != core.HomeShard && (before == nil || !slices.Contains(before.Placement.Sends, shard))
	})
	if gainsShard {
		if err := c.checkTargetsIntact(&q, map[string]bool{q.Name: true}); err != nil {
			return settings.Placement{}, err
		}
	}
	return p, c.checkTargets(&q, before)
}

// checkTargetsIntact returns an error if the queue passes messages to a damaged queue, directly or through other queues.
// A damaged catalog entry is not copied, and a shard that lacks a target would discard the messages that are meant for
// it.
func (c *catalog) checkTargetsIntact(q *core.Queue, seen map[string]bool) error {
	entries := c.router.entries
	for _, name := range targets(q) {
		if seen[name] {
			continue
		}
		seen[name] = true
		target, err := entries.Describe(name)
		if err == core.ErrNoQueue {
			continue
		}
		if err := cmp.Or(err, entries.CheckState(name)); err != nil {
			return fmt.Errorf("read target queue %q: %w", name, err)
		}
		if err := c.checkTargetsIntact(&target, seen); err != nil {
			return err
		}
	}
	return nil
}

// withChangedAt returns p, which replaces the earlier placement, with its ChangedAt field set.
func (r *Router) withChangedAt(earlier, p settings.Placement) settings.Placement {
	p.ChangedAt = earlier.ChangedAt
	if !slices.Equal(p.Sends, earlier.Sends) {
		p.ChangedAt = max(r.wallTime(), p.ChangedAt+1)
	}
	return p
}

// wallTime returns the wall clock of most of this shard's nodes, in Unix milliseconds. Unlike the broker time, it can be compared
// with that of another shard.
func (r *Router) wallTime() int64 {
	s := r.options.Engine.ClockStatus()
	return s.Now - s.Offset.Milliseconds()
}

// chooseSends returns the shards that take the queue's new messages.
func (c *catalog) chooseSends(q, before *core.Queue) ([]int, error) {
	cfg := &q.Config
	shards := &c.router.shards
	setting := cfg.Shards
	explicit := !cfg.Shards.IsZero() && cfg.InheritedFrom("shards") == ""
	switch {
	case before != nil && cfg.Kind == settings.KindFIFO:
		return before.Placement.Sends, nil
	case expires(cfg) && !explicit:
		return []int{core.HomeShard}, nil // a policy does not move a queue that can expire
	case ownsHomeOnlySetting(cfg) && !explicit:
		return []int{core.HomeShard}, nil // nor one that would lose its history or delivery rate
	case !explicit && c.router.broker.Guard(q.Name).Reserved:
		return []int{core.HomeShard}, nil // nor one that a plugin on the home shard has reserved
	case setting.All, setting.IsZero() && cfg.ForDeadLetters && cfg.Kind != settings.KindFIFO:
		return shards.active(), nil
	case setting.IsZero():
		return []int{core.HomeShard}, nil
	}
	var sends []int
	for _, shard := range setting.List {
		switch state := shards.state(shard); {
		case state == Active:
			sends = append(sends, shard)
		case before != nil && before.Config.Shards.Equal(setting): // an unchanged setting may list inactive shards
		case state == "" || state == Joined:
			return nil, fmt.Errorf("%w: %d has not been added; see 'broker shard ls'", core.ErrNoShard, shard)
		case explicit:
			return nil, fmt.Errorf("%w: %d is %s", core.ErrNoShard, shard, state)
		}
	}
	switch {
	case sends != nil:
		return sends, nil
	case before != nil:
		return before.Placement.Sends, nil
	}
	return nil, fmt.Errorf("%w: none of %v is active", core.ErrNoShard, setting.List)
}

// expires reports whether the queue is deleted once it has been unused for some time.
func expires(cfg *settings.QueueConfig) bool { return cfg.IdleExpiry > 0 || cfg.OrphanExpiry > 0 }

// ownsHomeOnlySetting reports whether the queue has a history or a delivery rate that does not come from a policy.
func ownsHomeOnlySetting(cfg *settings.QueueConfig) bool {
	history := cfg.History != 0 && cfg.InheritedFrom(settings.KeyHistory) == ""
	rate := cfg.DeliveryRate != "" && cfg.InheritedFrom(settings.KeyDeliveryRate) == ""
	return history || rate
}

// checkSettings refuses the settings that cannot work with the queue's placement.
func checkSettings(q, before *core.Queue) error {
	cfg := &q.Config
	p := q.Placement
	sendsHome := slices.Equal(p.Sends, []int{core.HomeShard})
	switch {
	case cfg.Kind == settings.KindFIFO && len(p.Sends) > 1 && cfg.DedupScope != settings.DedupGroup:
		return fmt.Errorf("%w: a FIFO queue on several shards must deduplicate by message group; "+
			"set dedup_scope to group (in SQS, DeduplicationScope to messageGroup)",
			core.ErrCrossShard)
	case cfg.Forwarding.PublishTopic != "" && !sendsHome:
		return fmt.Errorf("%w: a queue with publish_topic must be on shard 0 only, because topics are there; "+
			"set shards to [0]", core.ErrCrossShard)
	case expires(cfg) && !sendsHome,
		expires(cfg) && !p.HomeOnly() && !expires(&before.Config):
		return fmt.Errorf("%w: a queue that expires when idle must be on shard 0 only", core.ErrCrossShard)
	}
	return nil
}

// targets returns the queues to which a queue passes messages: its dead-letter queue and its forwarding targets.
func targets(q *core.Queue) []string {
	cfg := &q.Config
	deadLetters := settings.DeadLetterName(cfg.Redelivery.DeadLetterQueue, q.Name)
	all := append([]string{deadLetters, cfg.Forwarding.ForwardTo}, cfg.Forwarding.CopyTo...)
	return slices.DeleteFunc(all, func(name string) bool { return name == "" || name == q.Name })
}

// checkTargets refuses a new target that is missing from one of the queue's shards. Passing a message on is atomic only
// within a shard.
//
// It accepts a target that does not exist yet, and a dead-letter queue that the broker created or that a policy names.
// Such a queue gets a partition wherever messages arrive; see catalog.Stranded.
func (c *catalog) checkTargets(q, before *core.Queue) error {
	for _, name := range targets(q) {
		if before != nil && before.Config.Shards.Equal(q.Config.Shards) && slices.Contains(targets(before), name) {
			continue
		}
		target, err := c.router.entries.Describe(name)
		if err == core.ErrNoQueue {
			continue
		}
		if err != nil {
			return err
		}
		deadLetters := name == settings.DeadLetterName(q.Config.Redelivery.DeadLetterQueue, q.Name)
		if deadLetters && (target.Config.ForDeadLetters || q.Config.InheritedFrom("dead_letter.queue") != "") {
			continue
		}
		if err := checkTarget(q, q.Placement.Sends, &target); err != nil {
			return err
		}
	}
	return nil
}

// checkTarget returns an error unless the source's partitions on the given shards can pass messages to the target.
func checkTarget(source *core.Queue, shards []int, target *core.Queue) error {
	if sends := target.Placement.Sends; target.Config.Kind == settings.KindFIFO && len(sends) > 1 &&
		(source.Config.Kind != settings.KindFIFO || !slices.Equal(source.Placement.Sends, sends)) {
		return fmt.Errorf("%w: the FIFO queue %q is on shards %v, "+
			"so only a FIFO queue on the same shards can pass messages to it",
			core.ErrCrossShard, target.Name, sends)
	}
	for _, shard := range shards {
		if !slices.Contains(target.Placement.Partitions, shard) {
			return fmt.Errorf("%w: queue %q is on shards %v, but %q has no partition on shard %d; "+
				"first give %[4]q the same shards",
				core.ErrCrossShard, source.Name, shards, target.Name, shard)
		}
	}
	return nil
}
