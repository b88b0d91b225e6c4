package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// A shard leaves the cluster in three steps:
//
//  1. The home shard checks that no queue depends on the shard, and marks it as draining. The shard then refuses sends.
//  2. When the shard finds itself empty, it seals itself: it durably records that it will never take a message again.
//  3. The shard tells the home shard, which imports its history of producers, marks it as retired and removes it
//     from every placement.

// sealedRecord names the record that a shard stores when it seals itself.
const sealedRecord = "shards/sealed"

// Drain makes a shard refuse new messages. The shard retires by itself once consumers have emptied it; see
// [Router.Status] for the progress. Drain may be called on any shard, even while the drained shard is down. It does
// nothing new for a draining or retired shard, and cannot be undone.
//
// The error wraps [ErrState] for the home shard, for a shard that has not been added, for a shard that stores message
// groups of a FIFO queue, and for a shard that is the only one to take a queue's sends.
func (r *Router) Drain(ctx context.Context, shard int) error {
	if shard == core.HomeShard {
		return fmt.Errorf("%w: shard 0 cannot be drained, because it holds the queue catalog, topics and sessions",
			ErrState)
	}
	if !r.isHome() {
		_, err := drainMethod.query(ctx, r, core.HomeShard, r.broker, shard)
		return err
	}
	if err := r.Suspended(); err != nil {
		return err
	}
	err := r.shards.update(ctx, func(states map[int]State) error {
		switch states[shard] {
		case Draining, Retired:
			return nil
		case Active:
			states[shard] = Draining
			r.drainer.candidate.Store(&shard)
			return r.drainer.checkDependents(ctx, shard)
		}
		return fmt.Errorf("%w: shard %d has not been added, so it holds no messages", ErrState, shard)
	})
	if r.drainer.candidate.CompareAndSwap(&shard, nil) && err == nil {
		r.log.Info("shard draining", "shard", shard)
	}
	if err == nil {
		err = r.catalog.awaitReview(ctx)
	}
	if err != nil {
		return err
	}
	return r.catalog.confirmAll(ctx, core.HomeShard)
}

// drainer holds a router's part in draining shards.
type drainer struct {
	router *Router
	// candidate is the shard that Drain is checking for dependent queues. During the check, no queue may become
	// dependent on that shard.
	candidate atomic.Pointer[int]
}

// dependsOn reports whether a queue could not take all of its sends without the shard.
func (d *drainer) dependsOn(kind settings.QueueKind, p settings.Placement, shard int) bool {
	return slices.Contains(p.Sends, shard) && (kind == settings.KindFIFO ||
		!slices.ContainsFunc(p.Sends, func(other int) bool {
			return other != shard && d.router.shards.state(other) == Active
		}))
}

// checkDependents returns an error that names the queues that depend on the shard, if there are any.
func (d *drainer) checkDependents(ctx context.Context, shard int) error {
	r := d.router
	var fifo, standard, damaged, reasons []string
	err := r.catalog.eachName(ctx, func(name string) error {
		def, _, err := r.entries.Get(name) // waits for a change of settings that is in progress
		if errors.Is(err, core.ErrCorrupt) {
			// The other shards still serve the queue from their copies, so decide by the shard's own copy.
			q, copyErr := describeMethod.query(ctx, r, shard, r.broker, describeCall{Name: name})
			if copyErr == nil {
				def.Kind = q.Config.Kind
				def.Placement = q.Placement
				err = nil
			} else if copyErr != core.ErrNoQueue {
				damaged = append(damaged, strconv.Quote(name))
			}
		}
		switch {
		case err != nil || !d.dependsOn(def.Kind, def.Placement, shard):
		case def.Kind == settings.KindFIFO:
			fifo = append(fifo, strconv.Quote(name))
		default:
			standard = append(standard, strconv.Quote(name))
		}
		return err
	})
	if fifo != nil {
		reasons = append(reasons, fmt.Sprintf("it has a partition of the FIFO queues %s (replace them with queues on "+
			"other shards, and delete them)",
			strings.Join(abridge(fifo, "queues"), ", ")))
	}
	if standard != nil {
		reasons = append(reasons, fmt.Sprintf("it is the only shard that takes sends for the queues %s (add another "+
			"shard to their shards setting)",
			strings.Join(abridge(standard, "queues"), ", ")))
	}
	if damaged != nil {
		reasons = append(reasons, fmt.Sprintf("the queues %s are damaged on shard 0, "+
			"and their copies on shard %d cannot be read",
			strings.Join(abridge(damaged, "queues"), ", "), shard))
	}
	if err != nil || reasons == nil {
		return err
	}
	return fmt.Errorf("%w: shard %d cannot be drained: %s", ErrState, shard, strings.Join(reasons, "; "))
}

// checkCandidate refuses a placement that would make a queue dependent on the candidate for a drain, which may be nil.
func (d *drainer) checkCandidate(candidate *int, q, before *core.Queue) error {
	if candidate == nil || !d.dependsOn(q.Config.Kind, q.Placement, *candidate) {
		return nil
	}
	if before != nil && d.dependsOn(before.Config.Kind, before.Placement, *candidate) {
		return nil
	}
	return fmt.Errorf("%w: shard %d is about to be drained", core.ErrShardUnavailable, *candidate)
}

// withdraw removes the inactive shards from p.Sends, and the retired shards from p.Partitions. It leaves p.Sends
// unchanged for a FIFO queue, or if no shard would remain.
func (d *drainer) withdraw(kind settings.QueueKind, p settings.Placement) settings.Placement {
	state := d.router.shards.state
	sends := slices.DeleteFunc(slices.Clone(p.Sends), func(shard int) bool { return state(shard) != Active })
	if len(sends) > 0 && kind != settings.KindFIFO {
		p.Sends = sends
	}
	p.Partitions = slices.DeleteFunc(slices.Clone(p.Partitions), func(shard int) bool {
		return state(shard) == Retired && !slices.Contains(p.Sends, shard)
	})
	return p
}

// run retires this shard once it is draining and empty. It returns when the router is closed.
func (d *drainer) run() {
	r := d.router
	for stored := false; ; {
		changed := r.shards.changed.wait()
		var retry <-chan time.Time
		// Use the state that the home shard has sent. If the home shard is restored from a backup, this shard then
		// reports its retirement again.
		listed := r.shards.current()[r.shard]
		unreported := listed != Retired && r.shards.sealed.Load()
		if listed == Draining || unreported {
			if err := d.retire(&stored); err != nil {
				r.log.Debug("retiring this shard failed; retrying", "error", err)
			}
			retry = time.After(retryInterval)
		}
		select {
		case <-changed:
		case <-retry:
		case <-r.ctx.Done():
			return
		}
	}
}

// retire seals this shard if it is empty, and then tells the home shard. It sets *stored once the seal is durable.
func (d *drainer) retire(stored *bool) error {
	r := d.router
	if err := r.Suspended(); err != nil {
		return err // the shard may be empty only because it has lost its messages
	}
	if !r.shards.sealed.Load() {
		survey := func() (core.Totals, error) { return r.options.Engine.Survey(r.ctx, func(core.Activity) {}) }
		if err := d.sealIfEmpty(survey); err != nil || !r.shards.sealed.Load() {
			return err
		}
	}
	if !*stored {
		// Commits are ordered, so the deletions that emptied the shard are durable before this record is.
		if err := r.putRecord(r.ctx, sealedRecord, true); err != nil {
			return err
		}
		*stored = true
		r.log.Info("this shard is empty and takes no more messages", "shard", r.shard)
	}
	_, err := retireMethod.query(r.ctx, r, core.HomeShard, r.broker, none{})
	return err
}

// sealIfEmpty seals this shard in memory if all of its queues are empty at one instant.
//
// A survey reads one queue after another, so it can miss a message that is moving between two queues. Such a move
// raises the total number of arrivals. The shard is therefore empty if two surveys find no messages and equal totals.
func (d *drainer) sealIfEmpty(survey func() (core.Totals, error)) error {
	r := d.router
	first, err := survey()
	if err != nil || first.Messages > 0 {
		return err
	}
	// A survey counts a queue as empty if its message count is unreadable. The error must not wrap core.ErrCorrupt,
	// because eachName would then skip the queue.
	err = r.catalog.eachName(r.ctx, func(name string) error {
		if err := r.entries.CheckState(name); err != nil {
			return fmt.Errorf("queue %q may hold messages: %s", name, err.Error())
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := r.entries.Sync(r.ctx); err != nil { // lets a move that overlapped the first survey finish
		return err
	}
	r.gate.Lock()
	defer r.gate.Unlock()
	second, err := survey()
	if err == nil && second == first && r.shards.state(r.shard) == Draining {
		r.shards.sealed.Store(true)
	}
	return err
}

// problems describes the messages on this shard that consumers are unlikely to remove.
func (d *drainer) problems(c *Contents) (problems []string) {
	shard := d.router.shard
	switch state := d.router.shards.state(shard); {
	case state == Retired && c.Messages > 0:
		return []string{fmt.Sprintf("shard %d is retired but holds %d messages, probably from a backup; "+
			"receive them through its own nodes", shard, c.Messages)}
	case state != Draining:
		return nil
	}
	for _, b := range c.Largest {
		if b.DeadLetters {
			problems = append(problems, fmt.Sprintf("shard %d cannot retire while the dead-letter queue %q has "+
				"messages there (%d); redrive, consume or purge them",
				shard, b.Queue, b.Messages))
		}
	}
	return problems
}

func handleDrain(h handlers) {
	drainMethod.handleBlocking(h, func(ctx context.Context, s *inbound, _ *core.Client, shard int) (none, error) {
		return none{}, s.router.Drain(ctx, shard)
	})
	retireMethod.handleBlocking(h, func(ctx context.Context, s *inbound, _ *core.Client, _ none) (none, error) {
		r := s.router
		shard := s.peer.Remote().Shard
		if err := r.producers.importRetiring(ctx, shard); err != nil {
			return none{}, err
		}
		return none{}, r.shards.update(ctx, func(states map[int]State) error {
			if states[shard] != Retired {
				r.log.Info("shard retired; its nodes can be stopped", "shard", shard)
			}
			states[shard] = Retired
			return nil
		})
	})
}
