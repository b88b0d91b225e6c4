package router

import (
	"fmt"
	"slices"

	"github.com/dchest/siphash"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/core/settings"
)

// An anchor is an operation that decides on which shard a transaction runs.
type anchor struct {
	what  string // describes the operation in errors
	queue string // the operation's queue, if any
	shard int
	// candidates is set if the shard depends on the message. It lists the shards that take the queue's sends.
	candidates []int
	group      string
	isSend     bool
}

func (a *anchor) String() string {
	what := a.what
	if a.queue != "" {
		what = fmt.Sprintf("%s queue %q", what, a.queue)
	}
	if a.candidates != nil {
		return fmt.Sprintf("%s (any of the shards %v)", what, a.candidates)
	}
	return fmt.Sprintf("%s (shard %d)", what, a.shard)
}

// sameShard reports whether two anchors are always on the same shard, whatever their messages are.
func (a *anchor) sameShard(other *anchor) bool {
	if a.candidates == nil && other.candidates == nil {
		return a.shard == other.shard
	}
	return a.isSend && other.isSend && a.group == other.group && slices.Equal(a.candidates, other.candidates)
}

// shape summarizes the operations of a transaction, to find the shards on which it can run. A transaction is accepted or
// refused by the placement of its queues, never by where its messages happen to be. An application that works with one
// message therefore works with every message.
type shape struct {
	anchor  *anchor  // nil if the transaction only sends to partitioned standard queues
	spread  []string // the partitioned standard queues that the transaction sends to; see spreads
	settles bool     // the transaction settles a message
}

// plan says where a transaction may run.
type plan struct {
	shards  []int
	settles bool
}

// planOf returns the plan for a transaction, or an error that wraps core.ErrCrossShard. The routes must cover all of
// the transaction's queues.
func planOf(tx *core.StagedTx, routes map[string]core.Route) (plan, error) {
	var s shape
	if len(tx.Records) > 0 {
		s.anchor = &anchor{what: "storing session state", shard: core.HomeShard}
	}
	for i := range tx.Ops {
		if err := s.add(&tx.Ops[i], routes[tx.Ops[i].Queue]); err != nil {
			return plan{}, err
		}
	}
	shards, err := s.shards(routes)
	if err == nil && len(shards) > 1 && tx.Producer != (core.ProducerSeq{}) {
		shards = []int{producerShard(tx.Producer.Key, shards)}
	}
	return plan{shards, s.settles}, err
}

func (s *shape) add(op *core.StagedOp, route core.Route) error {
	switch {
	case op.Settlement != nil:
		s.settles = true
		a := anchor{what: "acknowledging a message of", queue: op.Queue, shard: shardOf(op.Settlement)}
		if route.Partitioned() {
			a.candidates = route.Sends
		}
		return s.addAnchor(a)
	case op.Message == nil:
		return s.addAnchor(anchor{what: "publishing to a topic", shard: core.HomeShard})
	}
	shards, err := sendShards(op.Queue, route, []core.Message{*op.Message})
	if err != nil {
		return err
	}
	a := anchor{what: "sending to", queue: op.Queue, shard: shards[0], isSend: true}
	switch cfg := route.Config; {
	case cfg.Kind == settings.KindFIFO && len(route.Sends) > 1:
		a.what = "sending a message group to"
		a.candidates = route.Sends
		a.group = op.Message.Group
	case cfg.Kind != settings.KindFIFO && cfg.Forwarding.PublishTopic == "" && !expires(cfg) && spreads(route):
		if !slices.Contains(s.spread, op.Queue) {
			s.spread = append(s.spread, op.Queue)
		}
		return nil
	}
	return s.addAnchor(a)
}

func (s *shape) addAnchor(a anchor) error {
	first := s.anchor
	advice := "put the queues on the same single shard, or use separate transactions"
	switch {
	case first == nil:
		s.anchor = new(a)
		return nil
	case first.sameShard(&a):
		return nil
	case first.candidates != nil && a.candidates != nil && !first.isSend && !a.isSend:
		return fmt.Errorf("%w: a transaction can acknowledge only one message of a partitioned queue such as %q; "+
			"commit after each message, or put the queue on one shard",
			core.ErrCrossShard, a.queue)
	case first.candidates != nil && a.candidates != nil && first.isSend && a.isSend && first.group != a.group:
		return fmt.Errorf("%w: a transaction can send only one message group to a partitioned FIFO queue such as %q; "+
			"commit after each group, or put the queue on one shard",
			core.ErrCrossShard, a.queue)
	case first.queue == "" || a.queue == "":
		advice = "put the queue on shard 0 only, or use separate transactions"
	}
	return fmt.Errorf("%w: a transaction or composite send runs on one shard, so it cannot combine %v with %v; %s",
		core.ErrCrossShard, first, new(a), advice)
}

// shards returns the anchor's shard. Without an anchor, it returns the shards that take messages for every queue.
func (s *shape) shards(routes map[string]core.Route) (shards []int, err error) {
	if a := s.anchor; a != nil {
		needed := a.candidates
		if needed == nil {
			needed = []int{a.shard}
		}
		for _, name := range s.spread {
			route := routes[name]
			if slices.ContainsFunc(needed, func(shard int) bool { return !belongsOn(route, shard) }) {
				return nil, fmt.Errorf("%w: a transaction or composite send runs on one shard, "+
					"so it cannot combine %v with sending to queue %q (shards %v); set that queue's shards to all",
					core.ErrCrossShard, a, name, route.Partitions)
			}
		}
		return []int{a.shard}, nil
	}
	if len(s.spread) == 1 {
		return routes[s.spread[0]].Sends, nil
	}
	if shards = s.commonShards(routes, false); len(shards) == 0 {
		shards = s.commonShards(routes, true)
	}
	if len(shards) == 0 {
		return nil, fmt.Errorf("%w: a transaction or composite send runs on one shard, "+
			"but the queues %q have no shard in common; give them the same shards setting",
			core.ErrCrossShard, s.spread)
	}
	return shards, nil
}

// commonShards returns the shards that take sends for every queue in s.spread, in ascending order. If bySetting is true,
// a shard needs to take sends for only one queue, provided that the settings of the others ask for that shard.
func (s *shape) commonShards(routes map[string]core.Route, bySetting bool) (shards []int) {
	for _, name := range s.spread {
		shards = append(shards, routes[name].Sends...)
	}
	slices.Sort(shards)
	return slices.DeleteFunc(slices.Compact(shards), func(shard int) bool {
		return slices.ContainsFunc(s.spread, func(name string) bool {
			route := routes[name]
			return !slices.Contains(route.Sends, shard) && (!bySetting || !asksFor(route.Config, shard))
		})
	})
}

// spreads reports whether a standard queue has, or may be about to have, more than one partition.
func spreads(route core.Route) bool {
	return route.Partitioned() || asksForAll(route.Config) ||
		slices.ContainsFunc(route.Config.Shards.List, func(shard int) bool {
			return !slices.Contains(route.Partitions, shard)
		})
}

// belongsOn reports whether a transaction whose anchor is on the shard may also send to a standard queue.
func belongsOn(route core.Route, shard int) bool {
	return slices.Contains(route.Partitions, shard) || asksFor(route.Config, shard)
}

// asksFor reports whether a standard queue's settings ask for a partition on the shard.
//
// When a shard is added or a policy changes, the queues get their partitions one after another. The settings therefore
// count too, so that no transaction is refused in between. A message that arrives early adds the partition; see
// catalog.Stranded.
func asksFor(cfg *settings.QueueConfig, shard int) bool {
	return asksForAll(cfg) || slices.Contains(cfg.Shards.List, shard)
}

// asksForAll reports whether a standard queue's settings ask for a partition on every shard.
func asksForAll(cfg *settings.QueueConfig) bool {
	byDefault := cfg.Shards.IsZero() && cfg.ForDeadLetters
	return cfg.Shards.All || byDefault
}

// producerShard chooses a producer's shard by rendezvous hashing, so that few producers move when the list changes. All
// nodes must compute the same result, so the function must never change.
func producerShard(producer dedup.Key, shards []int) (best int) {
	var highest uint64
	for _, shard := range shards {
		if score := siphash.Hash(uint64(shard), 0, producer[:]); score >= highest {
			best = shard
			highest = score
		}
	}
	return best
}
