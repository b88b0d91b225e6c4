package admin

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// queueScores maps queue names to the values by which a list is sorted. A missing queue has the score 0.
type queueScores map[string]float64

func (a *backend) listQueues(r *http.Request) (adminapi.QueueList, error) {
	p, err := newPager[string](r, maxQueues,
		"name", "messages", "in_flight", "age", "in_rate", "out_rate", "attention")
	if err != nil {
		return adminapi.QueueList{}, err
	}
	prefix := r.URL.Query().Get("prefix")
	internal, err := queryFlag(r, "internal")
	if err != nil {
		return adminapi.QueueList{}, err
	}
	internal = internal || a.client.ReservedQueue(prefix)
	listed := func(name string) bool {
		return strings.HasPrefix(name, prefix) && (internal || !a.client.ReservedQueue(name)) && p.matches(name)
	}
	size := scanPage
	if p.plain() {
		size = p.limit + 1
	}
	each := func(visit func(string) bool) error {
		return a.eachQueue(r.Context(), prefix, p.start(), size, internal, func(name string) bool {
			return !listed(name) || visit(name)
		})
	}
	switch {
	case p.sort == "name":
		err = each(func(name string) bool { return p.add(listKey{text: name}, name) })
	case p.sort == "attention":
		err = a.rankByAttention(r, p, each, listed)
	case isRepeated(r):
		bounds, _ := url.ParseQuery(r.Header.Get(nameRangeHeader)) // without bounds, all queues are scored
		scores, err := a.scoreQueues(r.Context(), p.sort, bounds.Get("after"), bounds.Get("last"), listed)
		callerOf(r).alternative = scores // the asking shard needs only the scores
		return adminapi.QueueList{}, err
	default:
		err = a.rankQueues(r, p, each, listed)
	}
	if err != nil {
		return adminapi.QueueList{}, err
	}
	names, next, count := p.page()
	queues, err := a.describeQueues(r.Context(), names...)
	return adminapi.QueueList{Queues: queues, Next: next, Count: count}, err
}

// eachQueue visits the names with the prefix in order, reading size names at a time, until visit returns false. Unless
// internal is set, it may skip internal queues.
func (a *backend) eachQueue(
	ctx context.Context, prefix, after string, size int, internal bool, visit func(string) bool,
) error {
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

// rankByAttention offers p the queues that need attention according to the overview, and then those that each visits.
func (a *backend) rankByAttention(
	r *http.Request, p *pager[string], each func(func(string) bool) error, listed func(string) bool,
) error {
	r = r.Clone(r.Context())
	r.URL = &url.URL{Path: adminapi.GetOverview.Path, RawQuery: "limit=1"}
	overview, err := a.overview(r)
	if err != nil {
		return err
	}
	offered := map[string]bool{}
	for i, q := range overview.Attention {
		if listed(q.Name) {
			offered[q.Name] = true
			p.add(listKey{float64(maxAttention - i), q.Name}, q.Name)
		}
	}
	p.inOrder = !p.reverse
	return each(func(name string) bool { return offered[name] || p.add(listKey{text: name}, name) })
}

// rankQueues offers p the names that each visits, with their scores on all shards. To bound memory and the size of the
// shards' responses, it scores one range of names at a time.
func (a *backend) rankQueues(
	r *http.Request, p *pager[string], each func(func(string) bool) error, listed func(string) bool,
) error {
	var names []string
	after := ""
	peers := maps.Clone(a.peers())
	r = r.Clone(r.Context())
	flush := func() error {
		last := names[len(names)-1]
		scores, err := a.scoreQueues(r.Context(), p.sort, after, last, listed)
		if err != nil {
			return err
		}
		r.Header.Set(nameRangeHeader, url.Values{"after": {after}, "last": {last}}.Encode())
		others, missing := fanOutTo[queueScores](a, r, nil, peers)
		for _, shard := range missing {
			delete(peers, shard) // wait for it only once; describeQueues marks an unreachable shard's queues as partial
		}
		scores.merge(others, p.sort)
		for _, name := range names {
			p.add(listKey{scores[name], name}, name)
		}
		names = names[:0]
		after = last
		return nil
	}
	var flushErr error
	err := each(func(name string) bool {
		names = append(names, name)
		if len(names) == cmp.Or(int(a.scoreRange.Load()), scanPage) {
			flushErr = flush()
		}
		return flushErr == nil
	})
	if err := cmp.Or(err, flushErr); err != nil || len(names) == 0 {
		return err
	}
	return flush()
}

// scoreQueues returns this shard's scores for an order, for the listed queues in a range of names. It loads no queue.
func (a *backend) scoreQueues(
	ctx context.Context, order, after, last string, listed func(name string) bool,
) (queueScores, error) {
	if after == "" { // update the rates once per list
		if _, err := a.engine.Survey(ctx, func(core.Activity) {}); err != nil {
			return nil, err
		}
	}
	scores := queueScores{}
	err := a.engine.SurveyRange(ctx, after, last, func(q core.Activity) {
		score := float64(q.Messages)
		switch {
		case !listed(q.Name):
			return
		case order == "in_rate":
			score = q.Rates.In
		case order == "out_rate":
			score = q.Rates.Out
		case order == "in_flight" && q.Messages > 0:
			score = float64(a.engine.InFlight(q.Name))
		case order == "age" && q.Messages > 0:
			score = float64(message.MaxTime - cmp.Or(a.engine.OldestAt(q.Name), message.MaxTime))
		}
		if score > 0 {
			scores[q.Name] = score
		}
	})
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
