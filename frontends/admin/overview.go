package admin

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// Limits for responses that summarize many queues.
const (
	maxLargest     = 100 // queues listed in an overview
	maxDeadLetters = 100 // dead-letter queues per response
	maxDeadSources = 10  // source queues listed for each dead-letter queue
)

func (a *backend) overview(r *http.Request) (adminapi.Overview, error) {
	limit, err := queryInt(r, "limit", 10, maxLargest)
	if err != nil {
		return adminapi.Overview{}, err
	}
	withStates, repeated, err := wantsStates(r)
	if err != nil {
		return adminapi.Overview{}, err
	}
	ranks := limit
	if len(a.peers()) > 0 {
		ranks = maxLargest // a partitioned queue can lead in total without leading on any shard
	}
	old := oldBacklogs{now: a.engine.Now(), client: a.client}
	rates := inRates{}
	largest, all, err := topQueues(r.Context(), a.engine, ranks, func(q core.Activity) ranked {
		old.visit(&q)
		rates.visit(&q)
		return ranked{Activity: q, score: float64(q.Messages), tiebreak: q.Enqueued}
	})
	if err != nil {
		return adminapi.Overview{}, err
	}
	out := adminapi.Overview{
		Queues:         all.Queues - all.Internal,
		InternalQueues: all.Internal,
		Messages:       all.Messages,
		Enqueued:       all.Enqueued,
	}
	for _, q := range largest {
		out.Largest = append(out.Largest, adminapi.QueueLoad{
			Name:  q.Name,
			Stats: adminapi.Stats{Messages: q.Messages, Enqueued: q.Enqueued},
		})
	}
	if withStates {
		if out.States, err = a.states.count(r.Context(), a.engine, all.Messages); err != nil {
			return adminapi.Overview{}, err
		}
	}
	out.Attention = a.attention(&old)
	out.Problems = a.problemLines(a)
	stopped := a.engine.Stopped()
	out.Stopped = stopped.Lines("")
	out.Unattributed = stopped.Unattributed
	if isRepeated(r) {
		for _, name := range a.addHolders(nil, "", maxDeadLetters+1) {
			out.DeadLetters = append(out.DeadLetters, adminapi.QueueLoad{Name: name})
		}
		for _, name := range rates.busiest(ranks) {
			out.Busiest = append(out.Busiest, adminapi.QueueLoad{Name: name, Stats: adminapi.Stats{InRate: new(rates[name])}})
		}
		a.labelOverview(&out, nil)
		return out, nil // the asking shard needs only the totals, the rankings and these names
	}
	others, missing := fanOut[adminapi.Overview](a, repeated)
	out.Partial = len(missing) > 0 || a.suspended()
	for _, other := range others {
		out.Attention = append(out.Attention, other.Attention...)
		out.Problems = append(out.Problems, other.Problems...)
		out.Stopped = append(out.Stopped, other.Stopped...)
		out.Unattributed = append(out.Unattributed, other.Unattributed...)
		rates.add(other.Busiest)
		if withStates {
			addStates(out.States, &other)
		}
	}
	if out.Busiest, err = a.loads(r.Context(), rates.busiest(limit)); err != nil {
		return adminapi.Overview{}, err
	}
	names := mergeOverviews(&out, others, limit)
	if out.Largest, err = a.loads(r.Context(), names); err != nil {
		return adminapi.Overview{}, err
	}
	slices.SortStableFunc(out.Largest, compareLoads)
	if names, err = a.deadLetterNames(r.Context(), "", maxDeadLetters+1); err != nil {
		return adminapi.Overview{}, err
	}
	for _, other := range others {
		for _, q := range other.DeadLetters {
			names = append(names, q.Name)
		}
	}
	slices.SortFunc(names, compareDeadLetterNames)
	names = slices.Compact(names)
	out.MoreDeadLetters = len(names) > maxDeadLetters
	names = names[:min(len(names), maxDeadLetters)]
	trimAttention(&out, names)
	out.DeadLetters, err = a.loads(r.Context(), names)
	out.DeadLetters = slices.DeleteFunc(out.DeadLetters, func(q adminapi.QueueLoad) bool {
		return q.Stats.Messages == 0 && !q.Stats.Partial
	})
	a.labelOverview(&out, others)
	return out, err
}

// mergeOverviews adds the totals and rankings of other shards to o, and returns the names of the largest queues. A queue is
// ranked by its messages on the shards where it is among the largest.
func mergeOverviews(o *adminapi.Overview, others []adminapi.Overview, limit int) (names []string) {
	loads := o.Largest
	for _, other := range others {
		// Every shard has a copy of each queue, and shard 0 also has the internal queues.
		o.Queues = max(o.Queues, other.Queues)
		o.Messages = o.Messages + other.Messages
		o.Enqueued = o.Enqueued + other.Enqueued
		o.InternalQueues += other.InternalQueues
		loads = append(loads, other.Largest...)
	}
	sums := map[string]adminapi.QueueLoad{}
	for _, q := range loads {
		sum := sums[q.Name].Stats
		sums[q.Name] = adminapi.QueueLoad{
			Name:  q.Name,
			Stats: adminapi.Stats{Messages: sum.Messages + q.Stats.Messages, Enqueued: sum.Enqueued + q.Stats.Enqueued},
		}
	}
	o.Others = o.Messages
	for _, q := range slices.SortedFunc(maps.Values(sums), compareLoads)[:min(limit, len(sums))] {
		names = append(names, q.Name)
		o.Others = o.Others - q.Stats.Messages
	}
	return names
}

// compareLoads sorts the largest queue first.
func compareLoads(x, y adminapi.QueueLoad) int {
	return cmp.Or(
		cmp.Compare(y.Stats.Messages, x.Stats.Messages),
		cmp.Compare(y.Stats.Enqueued, x.Stats.Enqueued),
		cmp.Compare(x.Name, y.Name),
	)
}

// loads returns the statistics of the named queues, skipping those that do not exist.
func (a *backend) loads(ctx context.Context, names []string) ([]adminapi.QueueLoad, error) {
	queues, err := a.describeQueues(ctx, names...)
	out := make([]adminapi.QueueLoad, len(queues))
	for i, q := range queues {
		out[i] = adminapi.QueueLoad{Name: q.Name, Stats: q.Stats}
	}
	return out, err
}

// fallbackQueues lists the queues in which the standard plugins put the dead letters of a queue that has no dead-letter
// queue. No setting refers to them.
var fallbackQueues = []string{"ActiveMQ.DLQ", "ActiveMQ.DLQ.fifo", "bridge.DLQ", "bridge.DLQ.fifo"}

func isFallbackQueue(name string) bool { return slices.Contains(fallbackQueues, name) }

// deadLetterNames is like [core.Client.DeadLetterQueues], and adds the fallback queues that exist and the other queues
// that hold dead letters on this shard.
func (a *backend) deadLetterNames(ctx context.Context, after string, limit int) ([]string, error) {
	names, err := a.client.DeadLetterQueues(ctx, after, limit)
	if err != nil {
		return nil, err
	}
	for _, name := range fallbackQueues {
		i, listed := slices.BinarySearchFunc(names, name, compareDeadLetterNames)
		if _, err := a.engine.Catalog().Describe(name); err == nil && !listed && compareDeadLetterNames(name, after) > 0 {
			names = slices.Insert(names, i, name)
		}
	}
	return a.addHolders(names, after, limit), nil
}

// addHolders completes a sorted page of names with the queues that hold dead letters on this shard.
func (a *backend) addHolders(names []string, after string, limit int) []string {
	catalog := a.engine.Catalog()
	for _, name := range catalog.DeadLetterHolders() {
		i, listed := slices.BinarySearchFunc(names, name, compareDeadLetterNames)
		onPage := i < limit && compareDeadLetterNames(name, after) > 0
		if onPage && !listed && catalog.HoldsDeadLetters(name) {
			names = slices.Insert(names, i, name)
		}
	}
	return names[:min(len(names), limit)]
}

// compareDeadLetterNames is the order of [core.Client.DeadLetterQueues].
func compareDeadLetterNames(x, y string) int { return cmp.Or(len(x)-len(y), strings.Compare(x, y)) }

// ranked is a queue and its position in a ranking. A higher score ranks first, and tiebreak orders equal scores.
type ranked struct {
	core.Activity
	class    int // a higher class wins regardless of the score
	score    float64
	tiebreak uint64
}

func compareRanked(x, y *ranked) int {
	c := cmp.Or(cmp.Compare(y.class, x.class), cmp.Compare(y.score, x.score), cmp.Compare(y.tiebreak, x.tiebreak))
	if c != 0 {
		return c
	}
	return strings.Compare(x.Name, y.Name)
}

// topQueues returns the best queues according to rank, up to the given limit and best first. It also returns the totals
// of all queues. It loads no queue into memory.
func topQueues(
	ctx context.Context, e *core.Engine, limit int, rank func(core.Activity) ranked,
) ([]ranked, core.Totals, error) {
	var kept []ranked
	// To avoid sorting all queues, collect twice the limit, and then keep the better half. After the first trim, a queue
	// that ranks below kept[limit-1] cannot be part of the result.
	trimmed := false
	var bestOmitted float64 // can exceed the scores of the result if its queue has a lower class
	trim := func() {
		slices.SortFunc(kept, func(x, y ranked) int { return compareRanked(&x, &y) })
		n := min(len(kept), max(0, limit))
		for _, r := range kept[n:] {
			bestOmitted = max(bestOmitted, r.score)
		}
		kept = kept[:n]
		trimmed = true
	}
	visit := func(a core.Activity) {
		r := rank(a)
		mayBeKept := limit > 0 && (!trimmed || compareRanked(&r, &kept[limit-1]) < 0)
		if !mayBeKept {
			bestOmitted = max(bestOmitted, r.score)
			return
		}
		kept = append(kept, r)
		if len(kept) == 2*limit {
			trim()
		}
	}

	totals, err := e.Survey(ctx, visit)
	trim()
	if err != nil || limit <= 0 || totals.MaxSkipped <= 0 {
		return kept, totals, err
	}

	// Read storage only if a queue that the survey skipped can have a higher score than one of the result, and than all
	// omitted queues. Otherwise, a large fleet of offline sessions would cause a read on every call.
	largestSkipped := core.Activity{Messages: totals.MaxSkipped}
	if len(kept) < limit || rank(largestSkipped).score > max(kept[limit-1].score, bestOmitted) {
		kept = nil
		trimmed = false
		err = e.SurveyRange(ctx, "", "", visit)
		trim()
	}
	return kept, totals, err
}

// selection chooses the queues to monitor individually: those with the most stored messages plus recent traffic. Internal
// queues get only the places that other queues in use leave, so that offline sessions cannot hide a queue from the alerts.
// For the same reason, dead-letter queues with messages can claim half of the places.
//
// The choice is stable, so that time series have few gaps. To replace a selected queue that has messages or recent
// traffic, another queue needs more than twice its score, plus selectionMargin.
type selection struct {
	mu       sync.Mutex
	selected map[string]bool
}

// selectionMargin keeps queues with very low scores from replacing each other.
const selectionMargin = 10

// update selects up to limit queues and returns them, together with the totals of all queues.
func (s *selection) update(ctx context.Context, e *core.Engine, limit int) ([]ranked, core.Totals, error) {
	s.mu.Lock()
	previous := s.selected
	s.mu.Unlock()
	client := e.Client(core.Principal{})
	isConfigured, err := e.Catalog().DeadLetterFilter()
	if err != nil {
		return nil, core.Totals{}, err
	}
	dead := map[string]ranked{}
	top, totals, err := topQueues(ctx, e, limit, func(a core.Activity) ranked {
		r := ranked{Activity: a, score: float64(a.Messages) + a.Recent}
		if r.score > 0 && !client.ReservedQueue(a.Name) {
			r.class = 1
		}
		if previous[a.Name] {
			r.tiebreak = 1
			if r.score > 0 {
				r.score = 2*r.score + selectionMargin
			}
		}
		if a.Name != "" && a.Messages > 0 && r.class > 0 && (isFallbackQueue(a.Name) || isConfigured(a.Name)) {
			dead[a.Name] = r
		}
		return r
	})
	if err != nil {
		return nil, totals, err
	}
	top = withBestOf(top, dead, limit/2)
	next := make(map[string]bool, len(top))
	for i := range top {
		next[top[i].Name] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.selected = next
	return top, totals, nil
}

// withBestOf makes top include the n best candidates, in place of its last other queues.
func withBestOf(top []ranked, candidates map[string]ranked, n int) []ranked {
	best := slices.SortedFunc(maps.Values(candidates), func(x, y ranked) int { return compareRanked(&x, &y) })
	best = best[:min(len(best), n)]
	included := map[string]bool{}
	for _, r := range best {
		included[r.Name] = true
	}
	for _, r := range top {
		if !included[r.Name] && len(best) < len(top) {
			best = append(best, r)
		}
	}
	return best
}
