package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
)

// Declare creates a queue if it does not exist and reports whether it was created. An existing queue is
// returned unchanged, even if cfg differs. Creation fails with ErrDeadLetterQueue if the configured
// dead-letter queue does not allow this queue as a source.
//
// A new queue gets the given bindings in the same commit. Their Queue fields are ignored.
func (c *Client) Declare(
	ctx context.Context, name string, cfg settings.QueueConfig, bindings ...Binding,
) (Queue, bool, error) {
	return c.declareAndSpread(ctx, nil, name, cfg, bindings)
}

// declareAndSpread implements Declare. The group may be nil.
func (c *Client) declareAndSpread(
	ctx context.Context, group *CommitGroup, name string, cfg settings.QueueConfig, bindings []Binding,
) (Queue, bool, error) {
	queue, created, err := c.declare(ctx, group, name, cfg, bindings)
	if created && err == nil {
		c.spread(ctx, name)
	}
	return queue, created, err
}

func (c *Client) declare(
	ctx context.Context, group *CommitGroup, name string, cfg settings.QueueConfig, bindings []Binding,
) (Queue, bool, error) {
	cfg.FillDefaults()
	if err := c.catalogSuspended(); err != nil {
		return Queue{}, false, err
	}
	if !settings.ValidQueueName(name) {
		return Queue{}, false, invalidName(name)
	}
	if cfg.Kind == settings.KindMemory {
		return Queue{}, false, fmt.Errorf("%w: a memory queue needs an owner", ErrInvalidConfig)
	}
	if err := cfg.Validate(name); err != nil {
		return Queue{}, false, err
	}
	all := c.engine.names.appendVirtualBindings(bindings, name)
	allowed, existing, err := c.authorizeDeclare(ctx, name, &cfg, all)
	if err != nil {
		return existing, false, err
	}
	// On the home shard, the router waits until the partitions have the queue, even an existing one.
	needsRouter := existing.Name == "" || c.engine.shard == HomeShard
	if r := allowed.router(onAnyShard); r != nil && needsRouter {
		return r.Declare(ctx, c, name, cfg, slices.Clone(bindings))
	}
	if existing.Name != "" {
		return existing, false, nil
	}
	if err := c.engine.sizes.checkSizeSetting(&cfg); err != nil {
		return Queue{}, false, err
	}
	return c.engine.declare(ctx, c, group, name, cfg, all)
}

// catalogSuspended returns the error of [Router.Suspended] on the home shard. For the creation or deletion of a queue, it
// takes precedence over a denial, which may rest on the shard's outdated data.
func (c *Client) catalogSuspended() error {
	if c.engine.shard != HomeShard || c.isLocal {
		return nil
	}
	return c.engine.suspended()
}

// DeclareMemory creates a memory queue, which is bounded, never stored, and deleted when its owner o is released. It
// returns ErrQueueExists if the name is taken. A name that is not reserved needs the Manage permission.
//
// The queue delivers in publish order and ignores delays and priorities. It holds 64 MiB by default. If cfg.Overflow is
// settings.OverflowClose, the first overflow calls closed() in a new goroutine.
func (c *Client) DeclareMemory(name string, cfg settings.QueueConfig, o *Owner, closed func()) (Queue, error) {
	allowed, err := c.authorizeDeclareMemory(name, &cfg)
	if err != nil {
		return Queue{}, err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.DeclareMemory(c, name, cfg, o, closed)
	}
	return c.engine.declareMemory(c, name, cfg, o, closed)
}

// Configure changes a queue's configuration. It passes a copy to the edit callback and, if the callback succeeds,
// stores the result. The copy does not include the settings that policies supply.
//
// The callback is called more than once, and may run under the queue lock. It must not change the queue's kind.
//
// Configure returns ErrDeadLetterQueue if the new dead-letter queue does not accept messages from this queue.
func (c *Client) Configure(ctx context.Context, name string, edit func(*settings.QueueConfig) error) (Queue, error) {
	allowed, err := c.authorize(access.Manage, name)
	if err != nil {
		return Queue{}, err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.Configure(ctx, c, name, func(cfg *settings.QueueConfig) error {
			before := cfg.Clone()
			if err := edit(cfg); err != nil {
				return err
			}
			return c.auditDenial(c.authorizeConfigure(name, &before, cfg))
		})
	}
	if r := allowed.router(onAnyShard); r != nil {
		return r.Configure(ctx, c, name, edit)
	}
	return c.engine.configure(ctx, c, name, edit)
}

// Queue returns the description of a queue, or ErrNoQueue.
func (c *Client) Queue(ctx context.Context, name string) (Queue, error) {
	allowed, err := c.authorize(access.See, name)
	if err != nil {
		return Queue{}, err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.Queue(ctx, c, name)
	}
	return c.engine.lookUp(ctx, name)
}

// Touch looks up a queue by name and restarts its idle period. Use it to find a queue that the client is about to use,
// so that the queue does not expire in between.
func (c *Client) Touch(ctx context.Context, name string) (Queue, error) {
	allowed, err := c.authorize(access.See, name)
	if err != nil {
		return Queue{}, err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.Touch(ctx, c, name)
	}
	return c.engine.touch(ctx, name)
}

// Queues lists up to max queue names that start with prefix and sort after the given name. It omits queues that the
// client has no permission to see.
func (c *Client) Queues(ctx context.Context, prefix, after string, max int) ([]string, error) {
	if r := c.unchecked().router(onHomeShard); r != nil {
		return c.queuesVia(ctx, r, prefix, after, max)
	}
	return c.engine.queueNames(ctx, c, prefix, after, max)
}

// queuesVia lists the queues that both the home shard and this shard let c see. Callers take a short list for the last
// one, so it replaces the names that it omits with later ones.
func (c *Client) queuesVia(ctx context.Context, r Router, prefix, after string, max int) ([]string, error) {
	var names []string
	for {
		page, err := r.Queues(ctx, c, prefix, after, max)
		if err != nil {
			return nil, err
		}
		for _, name := range page {
			if c.check(access.See, name) != nil {
				continue
			}
			names = append(names, name)
			if len(names) >= max {
				return names, nil
			}
		}
		if len(page) == 0 || len(page) < max {
			return names, nil
		}
		after = page[len(page)-1]
	}
}

// Stats loads a queue and returns its counters. The counters include operations that are not committed yet. To count
// the delayed messages, Stats scans at most 100,000 of them, so QueueStats.Delayed may be inexact if there are more.
//
// The counters of a partitioned queue are sums. If a partition cannot be reached, Stats returns the sums of the other
// partitions together with ErrShardUnavailable.
func (c *Client) Stats(ctx context.Context, name string) (QueueStats, error) {
	allowed, err := c.authorize(access.See, name)
	if err != nil {
		return QueueStats{}, err
	}
	if r := allowed.router(onPartitions); r != nil {
		return r.Stats(ctx, c, name)
	}
	return c.engine.stats(name)
}

// Purge deletes all of a queue's messages, even those in flight, and its deduplication entries.
//
// Purge is fast even with a large backlog. It gives the queue a new storage ID, and the data under the old ID is
// deleted in the background.
//
// An operator's purge also empties the queue's history.
//
// A partitioned queue is purged only if all partitions can be reached. If a shard is lost during the purge, the error
// is ErrOutcomeUnknown.
func (c *Client) Purge(ctx context.Context, name string) error {
	allowed, err := c.authorize(access.Manage, name)
	if err != nil {
		return err
	}
	if r := allowed.router(onPartitions); r != nil {
		return r.Purge(ctx, c, name)
	}
	return c.engine.purgeIf(ctx, c, name, func(*queue) (bool, error) { return true, nil })
}

// Delete removes a queue, its messages and its history. Waiting receives return ErrNoQueue.
func (c *Client) Delete(ctx context.Context, name string) error {
	allowed, err := c.authorize(access.Manage, name)
	if err != nil {
		return cmp.Or(c.catalogSuspended(), err)
	}
	if r := allowed.router(onAnyShard); r != nil {
		return r.Delete(ctx, c, name)
	}
	return c.engine.delete(ctx, c, name, func(*queue) bool { return true })
}

// ErrInUse means that a queue was not deleted because it is in use; see IfUnused.
var ErrInUse = errors.New("queue is in use")

// A DeleteCondition says when [Client.DeleteIf] deletes a queue.
type DeleteCondition uint8

const (
	// IfEmpty fails with ErrNotEmpty if the queue has a message in any state or in its history, or may still get the copy
	// of an earlier publish to a topic. The check and the deletion are atomic. That is impossible for a memory queue, or if any shard
	// but the home shard is involved, and the error is then ErrInvalidArgument.
	IfEmpty DeleteCondition = iota
	// IfUnused fails with ErrInUse if the queue has a subscriber, a long poll or a message in flight. With several
	// shards, all partitions must respond, and the check is not atomic with the deletion.
	IfUnused
)

// DeleteIf is like Delete, but keeps the queue unless the condition holds.
func (c *Client) DeleteIf(ctx context.Context, name string, condition DeleteCondition) error {
	allowed, err := c.authorize(access.Manage, name)
	if err != nil {
		return cmp.Or(c.catalogSuspended(), err)
	}
	switch condition {
	case IfEmpty:
		return c.deleteIfEmpty(ctx, allowed, name)
	case IfUnused:
		return c.deleteIfUnused(ctx, allowed, name)
	}
	return fmt.Errorf("%w: unknown delete condition %d", ErrInvalidArgument, condition)
}

func (c *Client) deleteIfEmpty(ctx context.Context, allowed permit, name string) error {
	if c.engine.shard != HomeShard {
		return fmt.Errorf("%w: only shard %d can delete a queue on condition that it is empty",
			ErrInvalidArgument, HomeShard)
	}
	if r := allowed.router(onAnyShard); r != nil {
		return r.DeleteIfEmpty(ctx, c, name)
	}
	var refusal error
	err := c.engine.delete(ctx, c, name, func(q *queue) bool {
		refusal = q.checkEmptyLocked()
		return refusal == nil
	})
	if err == ErrInUse {
		return refusal
	}
	return err
}

func (c *Client) deleteIfUnused(ctx context.Context, allowed permit, name string) error {
	e := c.engine
	if allowed.router(onAnyShard) == nil {
		return e.delete(ctx, c, name, func(q *queue) bool {
			return q.use.consumers+q.longPolls.Load() == 0 && q.leases.InFlight == 0
		})
	}
	st, err := c.Stats(ctx, name)
	if err != nil {
		return err
	}
	if int(st.InFlight)+st.Waiters+e.subscribersElsewhere(name) > 0 || e.hasAttachedConsumers(name) {
		return ErrInUse
	}
	return c.Delete(ctx, name)
}

// Sources lists the queues that use the named queue as their dead-letter queue. It returns up to max names
// that the client may see, starting after the given name.
func (c *Client) Sources(ctx context.Context, name, after string, max int) ([]string, error) {
	if _, err := c.authorize(access.See, name); err != nil {
		return nil, err
	}
	return c.engine.sourceNames(ctx, c, name, after, max)
}

// DeadLetterQueues lists the names of all configured dead-letter queues, including ones that do not currently exist. It
// omits names that the client may not see.
//
// The list is sorted by name length, then bytewise. It holds up to max names, starting after the given name.
func (c *Client) DeadLetterQueues(ctx context.Context, after string, max int) ([]string, error) {
	return c.engine.deadLetterNames(ctx, c, after, max)
}

// StartMove starts a task that moves or deletes messages, in the order of [Client.Peek]. They go to o.Destination or, if
// that is empty, back to the queues they were dead-lettered from. The task leaves later arrivals alone.
//
// A moved message gets a new ID, a new enqueue time and a receive count of zero. Without a filter, in-flight and delayed
// messages stay where they are, as do the messages behind them in a FIFO group. A filter takes them too. For a consumer
// that holds such a message, it is then as if the message had been purged.
//
// StartMove returns once the task is durable; the task survives restarts. Errors include ErrNoQueue (for the source),
// ErrMoveTarget, ErrMoveActive and ErrTooManyMoves.
//
// In a sharded broker, each partition of the source moves its messages to the destination's partition on the same
// shard. The error is ErrCrossShard if the destination lacks such a partition.
func (c *Client) StartMove(ctx context.Context, o MoveOptions) (MoveTask, error) {
	if o.History && o.Filter.IsZero() {
		return MoveTask{}, fmt.Errorf("%w: choose the entries of the history with IDs or a filter", ErrInvalidArgument)
	}
	o = o.WithDefaults()
	allowed, err := c.checkMove(o)
	if err != nil {
		return MoveTask{}, err
	}
	if r := allowed.router(onAnyShard); r != nil && !o.History {
		return r.StartMove(ctx, c, o)
	}
	if o.CheckOnly {
		return MoveTask{}, nil
	}
	return c.engine.tasks.start(ctx, c, o)
}

// checkMove checks the options of a task and the client's permissions. If the task is routed, it leaves the check of the
// queues to the home shard, because this shard may not have them.
func (c *Client) checkMove(o MoveOptions) (permit, error) {
	if err := checkMoveOptions(o); err != nil {
		return permit{}, err
	}
	if err := c.authorizeFilter(o.Source, &o.Filter, o.History); err != nil {
		return permit{}, err
	}
	allowed, err := c.authorizeMove(&o)
	if err != nil {
		return permit{}, err
	}
	if o.Filter.NeedsFormat8() && !o.CheckOnly {
		if err := c.engine.RequireFormat(); err != nil { // an earlier version would resume the task without a condition
			return permit{}, err
		}
	}
	if routed := c.routed(onAnyShard, o.Source) && !o.History; routed || o.Destination == "" {
		return allowed, nil
	}
	return c.permitUnless(c.engine.tasks.checkTarget(&o), o.Source)
}

func checkMoveOptions(o MoveOptions) error {
	f := &o.Filter
	texts := append([]string{f.Text, f.LooseText, f.Selector, f.Group, f.Source, f.Cause}, f.IDs...)
	switch {
	case o.Rate < 0 || o.Rate > MaxMoveRate:
		return fmt.Errorf("%w: invalid rate %d: use 0 to %d", ErrInvalidArgument, o.Rate, MaxMoveRate)
	case o.Limit < 0:
		return fmt.Errorf("%w: the number of messages must not be negative", ErrInvalidArgument)
	case o.Delete && (f.IsZero() || o.Destination != ""):
		return fmt.Errorf("%w: a deletion needs message IDs or a filter, and takes no destination", ErrInvalidArgument)
	case !utf8.ValidString(strings.Join(texts, " ")):
		return fmt.Errorf("%w: the filter of a task must be valid UTF-8", ErrInvalidArgument) // it is stored as JSON
	}
	_, err := f.Compile(0)
	return err
}

// CancelMove asks a task to stop and returns the number of messages moved so far. The final number may be higher,
// because the task finishes its current step. CancelMove returns ErrNoMove if the task is not running.
func (c *Client) CancelMove(ctx context.Context, source string, id Seq) (int64, error) {
	allowed, err := c.authorize(access.Manage, source)
	if err != nil {
		return 0, err
	}
	if r := allowed.router(onAnyShard); r != nil {
		return r.CancelMove(ctx, c, source, id)
	}
	return c.engine.tasks.cancelByID(ctx, c, source, id)
}

// MoveTasks returns the durable state of up to limit recent tasks of a source queue, newest first.
func (c *Client) MoveTasks(ctx context.Context, source string, limit int) ([]MoveTask, error) {
	allowed, err := c.authorize(access.See, source)
	if err != nil {
		return nil, err
	}
	if r := allowed.router(onAnyShard); r != nil {
		return r.MoveTasks(ctx, c, source, limit)
	}
	return c.engine.tasks.listDurable(ctx, source, limit)
}
