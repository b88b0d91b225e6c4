package admin

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
)

// maxShardScores limits the queues that another shard ranks. Its other queues count as empty there.
const maxShardScores = 20_000

// queueScores maps queue names to the values by which a list is sorted. A missing queue has the score 0.
type queueScores map[string]float64

// best returns the names with the n highest scores.
func (s queueScores) best(n int) []string {
	return slices.SortedFunc(maps.Keys(s), func(a, b string) int { return cmp.Compare(s[b], s[a]) })[:min(n, len(s))]
}

func (a *backend) listQueues(r *http.Request) (int, any, error) {
	p, err := newPager[string](r, maxQueues, "name", "messages", "in_flight", "age", "in_rate", "out_rate")
	if err != nil {
		return 0, nil, err
	}
	prefix := r.URL.Query().Get("prefix")
	internal, err := queryFlag(r, "internal")
	if err != nil {
		return 0, nil, err
	}
	internal = internal || a.client.ReservedQueue(prefix)
	listed := func(name string) bool {
		return strings.HasPrefix(name, prefix) && (internal || !a.client.ReservedQueue(name)) && p.matches(name)
	}
	var scores queueScores
	if p.sort != "name" {
		if scores, err = a.scoreQueues(r.Context(), p.sort, listed); err != nil {
			return 0, nil, err
		}
		if isRepeated(r) {
			best := queueScores{}
			for _, name := range scores.best(maxShardScores) {
				best[name] = scores[name]
			}
			return http.StatusOK, best, nil // the asking shard needs only the scores
		}
		others, _ := fanOut[queueScores](a, r) // the queues of a missing shard are marked as partial below
		scores.merge(others, p.sort)
	}
	size := scanPage
	if p.defaultOrder && p.search == "" {
		size = p.limit + 1
	}
	err = a.eachQueue(r.Context(), prefix, p.start(), size, internal, func(name string) bool {
		return !listed(name) || p.add(listKey{scores[name], name}, name)
	})
	if err != nil {
		return 0, nil, err
	}
	names, next := p.page()
	queues, err := a.describeQueues(r.Context(), names...)
	return http.StatusOK, QueueList{Queues: queues, Next: next}, err
}

// eachQueue visits the names with the prefix in order, reading size names at a time, until visit returns false. Unless
// internal is set, it may skip internal queues.
func (a *backend) eachQueue(ctx context.Context, prefix, after string, size int, internal bool, visit func(string) bool) error {
	for {
		page, err := a.client.Queues(ctx, prefix, after, size)
		if err != nil || slices.ContainsFunc(page, func(name string) bool { return !visit(name) }) || len(page) < size {
			return err
		}
		after = page[len(page)-1]
		if root := after[:strings.IndexByte(after, '/')+1]; !internal && a.client.ReservedQueue(root) {
			// Continue after all names with this reserved prefix. There can be very many, such as one per MQTT client.
			after = max(after, root+"\xff")
		}
	}
}

// scoreQueues returns this shard's scores of the listed queues for an order. It loads no queue.
func (a *backend) scoreQueues(ctx context.Context, order string, listed func(name string) bool) (queueScores, error) {
	scores := queueScores{}
	var surveyed int64
	visit := func(q core.Activity) {
		surveyed += q.Messages
		score := float64(q.Messages)
		switch order {
		case "in_rate":
			score = q.Rates.In
		case "out_rate":
			score = q.Rates.Out
		}
		if score > 0 {
			scores[q.Name] = score
		}
	}
	totals, err := a.engine.Survey(ctx, visit)
	if err == nil && surveyed < totals.Messages {
		err = a.engine.SurveyRest(ctx, visit)
	}
	for name := range scores {
		switch err = cmp.Or(err, ctx.Err()); {
		case err != nil:
			return nil, err
		case !listed(name):
			delete(scores, name)
		case order == "in_flight":
			scores[name] = float64(a.engine.InFlight(name))
		case order == "age":
			scores[name] = float64(message.MaxTime - cmp.Or(a.engine.OldestAt(name), message.MaxTime))
		}
	}
	return scores, err
}

// merge adds the scores of the queues' partitions on other shards.
func (s queueScores) merge(others []queueScores, order string) {
	for _, other := range others {
		for name, score := range other {
			if order == "age" {
				s[name] = max(s[name], score)
			} else {
				s[name] += score
			}
		}
	}
}
