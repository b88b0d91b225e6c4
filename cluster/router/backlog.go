package router

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/errmatch"
)

// purgeTimeout is how long a partition accepts a purge after it has reported its state.
const purgeTimeout = 3 * time.Second

// backlogRouter counts, purges and lists the messages in all partitions of a queue.
type backlogRouter struct{ router *Router }

// locate returns the shards that may hold messages of a queue, in ascending order.
func (v backlogRouter) locate(ctx context.Context, c *core.Client, name string) (queueRef, []int, error) {
	r := v.router
	route, err := r.route(ctx, c, name)
	shards := slices.DeleteFunc(slices.Clone(route.Partitions), func(shard int) bool { return r.shards.state(shard) == Retired })
	if err == nil && slices.Contains(shards, r.shard) {
		err = r.Suspended()
	}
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
		sum.Add(p)
	}
	return sum, cmp.Or(errs...)
}

// purgeCall purges a partition if it is still in the state that the shard has reported.
type purgeCall struct {
	Queue    queueRef
	QID      core.QID
	Deadline int64 // by the clock of the partition's shard
}

// Purge implements core.Router. It deletes nothing unless all partitions respond first. No partition is purged after
// Purge has returned, when the purge could delete newer messages.
func (v backlogRouter) Purge(ctx context.Context, c *core.Client, name string) error {
	r := v.router
	queue, shards, err := v.locate(ctx, c, name)
	if err != nil {
		return err
	}
	// Wait for a failover before any deadline starts to run.
	for _, shard := range without(shards, r.shard) {
		if _, err := r.peers.await(ctx, shard); err != nil {
			return err
		}
	}
	calls, errs := inParallel(shards, func(shard int) (purgeCall, error) {
		if shard == r.shard {
			return r.preparePurge(ctx, c.Local(), queue)
		}
		return preparePurgeMethod.query(ctx, r, shard, c, queue)
	})
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	expiry := time.Now().Add(purgeTimeout)
	_, errs = inParallel(shards, func(shard int) (none, error) {
		in := calls[slices.Index(shards, shard)]
		if shard == r.shard {
			return none{}, core.PartitionOf(c, name).Purge(ctx, in.QID, in.Deadline)
		}
		return purgeMethod.query(ctx, r, shard, c, in)
	})
	var failed []int
	for i, err := range errs {
		if err != nil {
			failed = append(failed, shards[i])
		}
	}
	if err = cmp.Or(errs...); err == nil || len(failed) == len(shards) && errmatch.Any(err, core.ErrNoQueue, core.ErrForbidden) {
		return err
	}
	r.sleep(ctx, time.Until(expiry)) // a shard that has not responded may still receive its call
	return fmt.Errorf("%w: queue %q may not have been purged on shards %v (%s); purge it again", core.ErrOutcomeUnknown, name, failed, err.Error())
}

func (r *Router) preparePurge(ctx context.Context, c *core.Client, queue queueRef) (purgeCall, error) {
	q, err := c.Queue(ctx, queue.Name)
	if err == nil && !c.ReservedQueue(queue.Name) {
		err = c.AuthorizeQueue(access.Manage, queue.Name) // the shards' ACLs may differ
	}
	return purgeCall{queue, q.QID, r.options.Engine.Now() + purgeTimeout.Milliseconds()}, err
}

type peekCall struct {
	Queue queueRef
	After core.PeekPos
	Limit int
}

type peekResult struct {
	Messages []peeked
	Next     core.PeekPos
}

// peeked is the form of core.Peeked that crosses a link.
type peeked struct {
	Record            []byte
	Seq               core.Seq
	State             core.MessageState
	Place             core.Place
	Receipt           core.Receipt
	InFlight, Expired bool
}

// Peek implements core.Router. It lists one partition after another, in the order of their shards. It fails rather than
// skip a partition that cannot be reached.
func (v backlogRouter) Peek(ctx context.Context, c *core.Client, name string, after core.PeekPos, limit int) ([]core.Peeked, core.PeekPos, error) {
	queue, shards, err := v.locate(ctx, c, name)
	if err != nil {
		return nil, after, err
	}
	var out []core.Peeked
	pos, size := after, 0
	for _, shard := range shards {
		if shard < int(after.Shard) {
			continue
		}
		page, next, err := v.peekOn(ctx, c, shard, peekCall{queue, pos, limit - len(out)})
		if err != nil {
			return nil, after, err
		}
		for _, p := range page {
			if out, size = append(out, p), size+len(p.Body); len(out) >= limit || size >= core.MaxPeekBytes {
				return out, p.Next(), nil
			}
		}
		pos = next
	}
	return out, pos, nil
}

func (v backlogRouter) peekOn(ctx context.Context, c *core.Client, shard int, in peekCall) ([]core.Peeked, core.PeekPos, error) {
	if shard == v.router.shard {
		return c.Local().Peek(ctx, in.Queue.Name, in.After, in.Limit)
	}
	result, err := peekMethod.query(ctx, v.router, shard, c, in)
	page := make([]core.Peeked, len(result.Messages))
	for i, m := range result.Messages {
		p := &page[i]
		*p = core.Peeked{State: m.State, Place: m.Place, Receipt: m.Receipt, InFlight: m.InFlight, Expired: m.Expired}
		if err := message.Decode(m.Record, &p.Stored); err != nil {
			return nil, in.After, fmt.Errorf("message from shard %d: %w", shard, err)
		}
		p.Seq = m.Seq
	}
	return page, result.Next, err
}

func servePeek(ctx context.Context, s *inbound, c *core.Client, in peekCall) (peekResult, error) {
	if _, err := s.route(in.Queue); err != nil {
		return peekResult{}, err
	}
	page, next, err := c.Peek(ctx, in.Queue.Name, in.After, in.Limit)
	out := peekResult{Next: next}
	for _, p := range page {
		out.Messages = append(out.Messages, peeked{message.EncodeWithBody(p.Stored), p.Seq, p.State, p.Place, p.Receipt, p.InFlight, p.Expired})
	}
	return out, err
}

func handleBacklog(h handlers) {
	peekMethod.handleBlocking(h, servePeek)
	preparePurgeMethod.handleBlocking(h, func(ctx context.Context, s *inbound, c *core.Client, queue queueRef) (purgeCall, error) {
		if _, err := s.route(queue); err != nil {
			return purgeCall{}, err
		}
		return s.router.preparePurge(ctx, c, queue)
	})
	purgeMethod.handleBlocking(h, func(ctx context.Context, _ *inbound, c *core.Client, in purgeCall) (none, error) {
		return none{}, core.PartitionOf(c, in.Queue.Name).Purge(ctx, in.QID, in.Deadline)
	})
	statsMethod.handleBlocking(h, func(ctx context.Context, s *inbound, c *core.Client, queue queueRef) (core.QueueStats, error) {
		if _, err := s.route(queue); err != nil {
			return core.QueueStats{}, err
		}
		return c.Stats(ctx, queue.Name)
	})
}
