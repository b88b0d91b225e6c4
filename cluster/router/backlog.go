package router

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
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
	if r.resolvesConflict(c, name) {
		return queueRef{name, route.UID}, []int{r.shard}, err
	}
	shards := slices.DeleteFunc(slices.Clone(route.Partitions), func(shard int) bool {
		return r.shards.state(shard) == Retired
	})
	if err == nil && slices.Contains(shards, r.shard) {
		err = r.Suspended()
	}
	queue := queueRef{name, route.UID}
	for _, shard := range shards {
		if p := r.peers.all()[shard]; p != nil && err == nil {
			p.awaitCopy(ctx, queue) // the queue may have just been created
		}
	}
	return queue, shards, err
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

// Demand implements core.Router.
func (v backlogRouter) Demand(ctx context.Context, prefix string) (all []core.Demand) {
	for _, part := range askReachable(ctx, v.router, demandMethod, prefix) {
		all = append(all, part...)
	}
	return all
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
	err = cmp.Or(errs...)
	allRefused := len(failed) == len(shards) && errmatch.Any(err, core.ErrNoQueue, core.ErrForbidden)
	if err == nil || allRefused {
		return err
	}
	r.sleep(ctx, time.Until(expiry)) // a shard that has not responded may still receive its call
	return fmt.Errorf("%w: queue %q may not have been purged on shards %v (%s); purge it again",
		core.ErrOutcomeUnknown, name, failed, err.Error())
}

func (r *Router) preparePurge(ctx context.Context, c *core.Client, queue queueRef) (purgeCall, error) {
	q, err := c.Queue(ctx, queue.Name)
	if err == nil && !c.ReservedQueue(queue.Name) {
		err = c.Authorize(core.OnQueue(access.Manage, queue.Name)) // the shards' ACLs may differ
	}
	return purgeCall{queue, q.QID, r.options.Engine.Now() + purgeTimeout.Milliseconds()}, err
}

type searchCall struct {
	Queue   queueRef
	Options core.SearchOptions
}

// searchResult is the form of core.SearchPage that crosses a link.
type searchResult struct {
	Messages          []peeked
	Examined, Matched int
	Damaged           int
	Failures          []inspect.FailureGroup
	Next              core.PeekPos
	More              bool
	ReachedAt         int64
}

// peeked is the form of core.Peeked that crosses a link.
type peeked struct {
	Record            []byte
	Seq               core.Seq
	State             core.MessageState
	Status            inspect.Status
	Place             core.Place
	Receipt           core.Receipt
	InFlight, Expired bool
}

// Search implements core.Router. It searches one partition after another, in the order of their shards. It fails rather
// than skip a partition that cannot be reached. A filtered search returns each partition's matches before it asks the
// next, so that such a failure does not withhold them.
func (v backlogRouter) Search(
	ctx context.Context, c *core.Client, name string, o core.SearchOptions,
) (core.SearchPage, error) {
	out := core.SearchPage{Next: o.After}
	queue, shards, err := v.locate(ctx, c, name)
	if err != nil {
		return out, err
	}
	// The turn bounds the pages that wait here for further partitions. Each set of shards has its own, so that a silent shard
	// delays only the searches that need it.
	endTurn := v.router.searches.Take(fmt.Sprint(shards, c.Principal().Name), ctx.Done())
	if endTurn == nil {
		return out, ctx.Err()
	}
	defer endTurn()
	if o.Reverse {
		return v.searchReverse(ctx, c, shards, searchCall{queue, o})
	}

	size := 0
	for _, shard := range shards {
		if shard < int(o.After.Shard) {
			continue
		}
		if out.Matched > 0 && (o.Count || !o.Filter.IsZero()) {
			out.Next = core.PeekPos{Shard: uint16(shard)}
			out.More = true
			break
		}

		step := o
		step.After = out.Next
		step.Limit = o.Limit - len(out.Messages)
		page, err := v.searchOn(ctx, c, shard, searchCall{queue, step})
		if err != nil {
			return core.SearchPage{Next: o.After}, err
		}
		if page.Damaged > 0 && size > 0 { // if this page were cut below, the next step would count them again
			out.Next = core.PeekPos{Shard: uint16(shard)}
			out.More = true
			break
		}

		out.Examined += page.Examined
		out.Matched += page.Matched
		out.Damaged += page.Damaged
		out.Failures = page.Failures
		out.Next = page.Next
		out.More = page.More
		for i, p := range page.Messages {
			out.Messages = append(out.Messages, p)
			size += p.SizeBytes()
			if size >= core.MaxPeekBytes {
				rest := len(page.Messages) - 1 - i // left for the next page, which counts them
				out.Examined -= rest
				out.Matched -= rest
				out.Next = p.Next()
				out.More = true
				break
			}
		}
		if out.More {
			break
		}
	}
	return out, nil
}

func (v backlogRouter) searchOn(
	ctx context.Context, c *core.Client, shard int, in searchCall,
) (core.SearchPage, error) {
	if shard == v.router.shard {
		return c.Local().Search(ctx, in.Queue.Name, in.Options)
	}
	r, err := searchMethod.query(ctx, v.router, shard, c, in)
	page := core.SearchPage{
		Examined: r.Examined,
		Matched:  r.Matched,
		Damaged:  r.Damaged,
		Failures: inspect.Failures{},
		Next:     r.Next,
		More:     r.More,
	}
	page.ReachedAt = r.ReachedAt
	for _, g := range r.Failures {
		page.Failures.Add(g)
	}
	for _, m := range r.Messages {
		p := core.Peeked{
			State:    m.State,
			Status:   m.Status,
			Place:    m.Place,
			Receipt:  m.Receipt,
			InFlight: m.InFlight,
			Expired:  m.Expired,
		}
		if err := message.Decode(m.Record, &p.Stored); err != nil {
			return page, fmt.Errorf("message from shard %d: %w", shard, err)
		}
		p.Seq = m.Seq
		page.Messages = append(page.Messages, p)
	}
	return page, err
}

func serveSearch(ctx context.Context, s *inbound, c *core.Client, in searchCall) (searchResult, error) {
	if _, err := s.awaitRoute(in.Queue); err != nil {
		return searchResult{}, err
	}
	page, err := c.Search(ctx, in.Queue.Name, in.Options)
	out := searchResult{
		Examined:  page.Examined,
		Matched:   page.Matched,
		Damaged:   page.Damaged,
		Failures:  page.Failures.Sorted(),
		Next:      page.Next,
		More:      page.More,
		ReachedAt: page.ReachedAt,
	}
	for _, p := range page.Messages {
		out.Messages = append(out.Messages, peeked{
			message.EncodeWithBody(p.Stored), p.Seq, p.State, p.Status, p.Place, p.Receipt, p.InFlight, p.Expired,
		})
	}
	return out, err
}

func handleBacklog(h handlers) {
	searchMethod.handlePaged(h, serveSearch)
	preparePurgeMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, queue queueRef,
	) (purgeCall, error) {
		if _, err := s.awaitRoute(queue); err != nil {
			return purgeCall{}, err
		}
		return s.router.preparePurge(ctx, c, queue)
	})
	purgeMethod.handleBlocking(h, func(ctx context.Context, _ *inbound, c *core.Client, in purgeCall) (none, error) {
		return none{}, core.PartitionOf(c, in.Queue.Name).Purge(ctx, in.QID, in.Deadline)
	})
	statsMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, queue queueRef,
	) (core.QueueStats, error) {
		if _, err := s.awaitRoute(queue); err != nil {
			return core.QueueStats{}, err
		}
		return c.Stats(ctx, queue.Name)
	})
}
