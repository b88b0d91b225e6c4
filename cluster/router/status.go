package router

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/core"
)

const (
	reportTimeout   = 2 * time.Second // how long Status waits for another shard
	examinedQueues  = 64              // queues per shard whose messages are counted by state
	listedQueues    = 5               // length of Contents.Largest
	problemsPerKind = 10              // further problems of the same kind are only counted
)

// Status is the view that one shard has of the cluster.
type Status struct {
	Shard  int           // the shard that reports
	Shards []ShardStatus // in ascending order
	// Problems describes everything that needs an operator's attention. It is empty if the cluster is healthy.
	Problems []string
	Warnings []string // see Options.Health
}

// ShardStatus describes one shard.
type ShardStatus struct {
	Shard int
	State State
	// Reachable is set if the shard responds to the reporting shard. For a joined or retired shard, which other shards
	// do not call, it is also set if the shard responds to the home shard.
	Reachable bool
	// CatalogCurrent is set if the home shard confirms that the shard has every catalog entry.
	CatalogCurrent    bool
	Contents          *Contents // nil if the shard has not responded, or is suspended
	Suspended         bool      // the shard has returned empty or older; see [Router.Confirm]
	FailuresTolerated *int      // see Options.Health; nil if unknown
	Problems          []string  // the entries of Status.Problems that concern this shard
}

// Contents describes the messages on one shard. A draining shard retires when Messages reaches 0.
type Contents struct {
	Partitions int // queues with a partition on the shard, not counting internal queues
	Messages   int64
	// Ready, InFlight and Delayed cover the 64 queues with the most messages, so their sum can be less than Messages.
	Ready, InFlight, Delayed int64
	Largest                  []Backlog // the five queues with the most messages, largest first
}

// Backlog describes the messages of one queue on one shard.
type Backlog struct {
	Queue                                       string
	Messages, Ready, Blocked, InFlight, Delayed int64
	DeadLetters                                 bool // the queue is a dead-letter queue
}

// report is one shard's contribution to a Status.
type report struct {
	Contents          Contents
	Problems          []string
	Warnings          []string
	FailuresTolerated []int         // empty if unknown; gob would not tell a pointer to 0 from nil
	Shards            []ShardStatus // without Contents; set only by the home shard
}

// Status describes all shards. It may be called on any shard. It skips unreachable shards at once, waits at most two
// seconds for the others, and fails only if this shard cannot read its own state.
func (r *Router) Status(ctx context.Context) (Status, error) {
	shards := r.shardStatuses()
	byShard, err := r.collectReports(ctx, shards)
	if err != nil {
		return Status{}, err
	}
	if home, ok := byShard[core.HomeShard]; ok {
		shards = home.Shards
	}

	status := Status{Shard: r.shard, Shards: shards}
	for i := range shards {
		s := &shards[i]
		own, responded := byShard[s.Shard]
		reachableButUnused := s.Reachable && !s.State.inUse()
		s.Reachable = responded || reachableButUnused
		suspension := r.suspension(s.Shard)
		if len(own.FailuresTolerated) > 0 {
			s.FailuresTolerated = &own.FailuresTolerated[0]
		}
		switch {
		case suspension != "":
			s.Reachable = true
			s.Suspended = true
			s.Problems = []string{suspension}
		case responded:
			s.Contents = &own.Contents
			s.Problems = own.Problems
		case r.refuses(s.Shard) && s.State != Retired:
			s.Problems = []string{fmt.Sprintf("shard %d does not call shard %d: %v%s",
				r.shard, s.Shard, errForeignShard, r.hold.note(s.Shard))}
		case r.peers.outdated(s.Shard) && s.State != Retired:
			s.Problems = []string{fmt.Sprintf("shard %d is refused, because %v", s.Shard, errOutdatedShard)}
		case s.State == Draining:
			s.Problems = []string{fmt.Sprintf("shard %d does not respond, "+
				"and cannot finish draining until it returns%s", s.Shard, r.hold.note(s.Shard))}
		case s.State == Active:
			s.Problems = []string{fmt.Sprintf("shard %d does not respond%s", s.Shard, r.hold.note(s.Shard))}
		}
		status.Problems = append(status.Problems, s.Problems...)
		for _, warning := range own.Warnings {
			status.Warnings = append(status.Warnings, fmt.Sprintf("shard %d: %s", s.Shard, warning))
		}
	}
	return status, nil
}

// collectReports returns the reports of the shards that respond, by shard. It fails only if this shard's report fails.
func (r *Router) collectReports(ctx context.Context, shards []ShardStatus) (map[int]report, error) {
	reports, errs := inParallel(shards, func(s ShardStatus) (report, error) {
		switch {
		case s.Shard == r.shard:
			return r.report(ctx)
		case !s.Reachable:
			return report{}, unavailable(s.Shard)
		}
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		return reportMethod.call(ctx, r, s.Shard, r.broker, none{})
	})

	byShard := map[int]report{}
	for i, s := range shards {
		if errs[i] == nil {
			byShard[s.Shard] = reports[i]
		} else if s.Shard == r.shard {
			return nil, errs[i]
		}
	}
	return byShard, nil
}

// suspension says why a shard is suspended. It returns "" if the shard is not known to be.
func (r *Router) suspension(shard int) string {
	if shard == r.shard {
		return r.identity.reason()
	}
	if p := r.peers.all()[shard]; p != nil {
		if k := p.suspended.Load(); k != nil {
			return k.hello.Suspended
		}
	}
	return ""
}

// shardStatuses describes all shards without calling any.
func (r *Router) shardStatuses() (shards []ShardStatus) {
	states := map[int]State{r.shard: Joined}
	states[core.HomeShard] = Active
	maps.Copy(states, r.shards.current())
	for _, shard := range slices.Sorted(maps.Keys(states)) {
		s := ShardStatus{Shard: shard, State: states[shard], Reachable: r.Reaches(shard)}
		if r.isHome() {
			p := r.peers.all()[shard]
			s.CatalogCurrent = p == nil || p.copier.current()
		}
		shards = append(shards, s)
	}
	return shards
}

// report describes this shard.
func (r *Router) report(ctx context.Context) (out report, err error) {
	if out.Contents, err = r.contents(ctx); err != nil {
		return report{}, err
	}
	out.Problems = r.drainer.problems(&out.Contents)
	if r.isHome() {
		out.Shards = r.shardStatuses()
		out.Problems = r.catalog.problems()
	}
	if health := r.options.Health; health != nil {
		tolerated, problems, warnings := health(ctx)
		out.Warnings = warnings
		out.FailuresTolerated = []int{tolerated}
		for _, problem := range problems {
			if r.State() != Retired { // the nodes of a retired shard may be stopped
				out.Problems = append(out.Problems, fmt.Sprintf("shard %d: %s", r.shard, problem))
			}
		}
	}
	return out, nil
}

func (r *Router) contents(ctx context.Context) (c Contents, err error) {
	if c.Partitions, err = r.partitions.count(ctx, r); err != nil {
		return c, err
	}
	var backlogs []Backlog
	totals, err := r.options.Engine.Survey(ctx, func(a core.Activity) {
		if a.Messages > 0 {
			backlogs = append(backlogs, Backlog{Queue: a.Name, Messages: a.Messages})
		}
	})
	c.Messages = totals.Messages
	slices.SortFunc(backlogs, func(a, b Backlog) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Queue, b.Queue))
	})
	for _, b := range backlogs[:min(len(backlogs), examinedQueues)] {
		// If the queue has just been deleted or is unreadable, its messages are not counted by state.
		report, _ := r.options.Engine.Catalog().Report(ctx, b.Queue)
		stats := report.Stats
		b.Ready = stats.Ready - report.Blocked
		b.Blocked = report.Blocked
		b.InFlight = stats.InFlight
		b.Delayed = stats.Delayed
		c.Ready = c.Ready + b.Ready
		c.InFlight = c.InFlight + b.InFlight
		c.Delayed = c.Delayed + b.Delayed
		if len(c.Largest) < listedQueues {
			b.DeadLetters = r.holdsDeadLetters(ctx, b.Queue)
			c.Largest = append(c.Largest, b)
		}
	}
	return c, err
}

func (r *Router) holdsDeadLetters(ctx context.Context, name string) bool {
	if q, err := r.entries.Describe(name); err != nil || q.Config.ForDeadLetters {
		return err == nil
	}
	sources, _ := r.broker.Sources(ctx, name, "", 1)
	return len(sources) > 0
}

// partitionCount caches the number of partitions on this shard, because counting them reads every catalog entry.
type partitionCount struct {
	valid atomic.Bool // cleared after a catalog entry has changed

	mu sync.Mutex // held while counting
	n  int
}

func (p *partitionCount) count(ctx context.Context, r *Router) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// The engine reports changes only to a router that it is attached to.
	if p.valid.Swap(r.Sharded()) {
		return p.n, nil
	}
	p.n = 0
	err := r.catalog.eachName(ctx, func(name string) error {
		q, err := r.entries.Describe(name)
		if slices.Contains(q.Placement.Partitions, r.shard) {
			p.n++
		}
		return err
	})
	if err != nil {
		p.valid.Store(false)
	}
	return p.n, err
}

// problems runs on the home shard. It describes the misplaced queues, and the partitions that differ from the catalog.
func (c *catalog) problems() []string {
	var misplaced, differing []string
	c.mu.Lock()
	for name, err := range c.misplaced {
		misplaced = append(misplaced, fmt.Sprintf("queue %q cannot be placed as its settings ask: %v", name, err))
	}
	c.mu.Unlock()
	for shard, p := range c.router.peers.all() {
		if c.router.shards.state(shard) == Retired {
			continue
		}
		p.copier.mu.Lock()
		for name, problem := range p.copier.problems {
			differing = append(differing, fmt.Sprintf("shard %d has a partition of queue %q, but %s",
				shard, name, problem))
		}
		p.copier.mu.Unlock()
	}
	return append(abridge(misplaced, "misplaced queues"),
		abridge(differing, "partitions that differ from the catalog")...)
}

// abridge sorts a list, and replaces the entries after the first few with their number.
func abridge(list []string, noun string) []string {
	slices.Sort(list)
	if len(list) <= problemsPerKind {
		return list
	}
	return append(list[:problemsPerKind], fmt.Sprintf("%d more %s", len(list)-problemsPerKind, noun))
}

// LinkStatus describes this shard's link to another shard.
type LinkStatus struct {
	Shard     int
	Reachable bool
	Pending   int // calls without a response
	// Stats is zero while there is no link. Its counters restart with each new link.
	link.Stats
}

// Links describes the links to the other active and draining shards, in ascending order. It is cheap and does not block.
func (r *Router) Links() (links []LinkStatus) {
	for shard, p := range r.peers.all() {
		if shard != core.HomeShard && !r.shards.state(shard).inUse() {
			continue
		}
		s := LinkStatus{Shard: shard, Reachable: p.usable.Load() != nil}
		if k := p.current.Load(); k != nil {
			s.Pending = k.link.Pending()
			s.Stats = k.link.Stats()
		}
		links = append(links, s)
	}
	slices.SortFunc(links, func(a, b LinkStatus) int { return cmp.Compare(a.Shard, b.Shard) })
	return links
}

// inParallel calls f for all inputs at once, and returns the results in the same order.
func inParallel[In, Out any](inputs []In, f func(In) (Out, error)) ([]Out, []error) {
	outs := make([]Out, len(inputs))
	errs := make([]error, len(inputs))
	var running sync.WaitGroup
	for i, in := range inputs {
		running.Go(func() { outs[i], errs[i] = f(in) })
	}
	running.Wait()
	return outs, errs
}

func handleStatus(h handlers) {
	reportMethod.handleBlocking(h, func(ctx context.Context, s *inbound, _ *core.Client, _ none) (report, error) {
		return s.router.report(ctx)
	})
}
