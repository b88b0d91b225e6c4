package core

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/internal/fairshare"
)

const (
	// demandMS is how long a queue has demand after a consumer has found no message.
	demandMS = 1000
	// maxDemandSelectors limits the selectors that are reported for one queue.
	maxDemandSelectors = 1024
)

// Demand describes consumers of a queue that want messages; see [Client.Demand].
type Demand struct {
	Queue string
	// Selector is the consumers' selector, as from selector.Selector.Portable. It is empty if any message will do.
	Selector string
	// Waiting means that a consumer is waiting now.
	Waiting bool
	// At is the latest time at which a consumer had no message, in Unix milliseconds by the clock of the queue's shard.
	At int64
	// User is the user of the consumer that last found no message.
	User string
}

// compareDemand puts demand for any message first, then that of waiting consumers, and then the most recent.
func compareDemand(a, b Demand) int {
	urgency := func(d Demand) (class int, at int64) {
		switch {
		case d.Selector == "":
			return 0, 0
		case d.Waiting:
			return 1, 0
		}
		return 2, d.At
	}
	classA, atA := urgency(a)
	classB, atB := urgency(b)
	return cmp.Or(
		cmp.Compare(classA, classB),
		cmp.Compare(atB, atA),
		cmp.Compare(a.Queue, b.Queue),
		cmp.Compare(a.Selector, b.Selector),
	)
}

// Demand returns the demand on the readable queues with the given prefix, the most urgent first. There is demand while a
// consumer is waiting for a message, or has found none within the last second. Consumers with a negative priority, such as
// an on-demand bridge, do not count. A queue that has demand for any message reports none for selectors.
//
// The cost depends only on the queues that have had demand since the previous call, and on their selectors. A shard that is
// unreachable has no demand.
func (c *Client) Demand(ctx context.Context, prefix string) (all []Demand, err error) {
	e := c.engine
	if err := e.life.CheckServing(); err != nil {
		return nil, err
	}
	e.queues.mu.RLock()
	candidates := slices.Collect(maps.Keys(e.queues.demanded))
	e.queues.mu.RUnlock()
	for _, q := range candidates {
		if strings.HasPrefix(q.name, prefix) {
			found := q.demand()
			slices.SortFunc(found, compareDemand)
			fairshare.Interleave(found, func(d Demand) string { return d.User })
			all = append(all, found[:min(len(found), maxDemandSelectors)]...)
		}
	}
	if r := c.unchecked().router(onAnyShard); r != nil {
		all = append(all, r.Demand(ctx, prefix)...)
	}
	slices.SortFunc(all, compareDemand)
	seen := map[[2]string]bool{} // several shards can report the same demand
	return slices.DeleteFunc(all, func(d Demand) bool {
		key := [2]string{d.Queue, d.Selector}
		repeated := seen[key]
		seen[key] = true
		return repeated || c.check(access.Read, d.Queue) != nil
	}), nil
}

// noteDemandLocked records that a receive has found no message.
func (q *queue) noteDemandLocked(o *ReceiveOptions) {
	if q.memory != nil || o.passive() {
		return
	}
	if !q.backlog.demanded {
		q.backlog.demanded = true
		q.engine.queues.setDemanded(q, true)
	}
	if user := o.client.principal.Name; o.Selector == nil {
		q.backlog.starvedAt = q.engine.Now()
		q.backlog.starvedUser = user
	} else {
		q.dispatch.Selectors.Starve(o.Selector, user, q.engine.Now())
	}
}

// demand returns the demand on q. If there is none, it removes q from the candidates.
func (q *queue) demand() (all []Demand) {
	q.mu.lockAsIs()
	defer q.mu.Unlock()
	if q.isDormantLocked() {
		return q.dormantDemandLocked()
	}
	now := q.engine.Now()
	add := func(selector, user string, waiting bool, starvedAt int64) {
		if waiting {
			starvedAt = now
		}
		if now-starvedAt <= demandMS {
			all = append(all, Demand{Queue: q.name, Selector: selector, Waiting: waiting, At: starvedAt, User: user})
		}
	}
	add("", q.backlog.starvedUser, q.dispatch.Wanted(), q.backlog.starvedAt)
	if all == nil {
		for _, v := range q.dispatch.Selectors.Cursors {
			if text := v.Selector.Portable(); text != "" {
				add(text, v.StarvedUser, v.Wanted(), v.StarvedAt)
			}
		}
	}
	if all == nil {
		q.backlog.demanded = false
		q.engine.queues.setDemanded(q, false)
	}
	if q.rec.Config.Paused() {
		return nil
	}
	return all
}

// dormantDemandLocked is like demand for a dormant queue, which does not know its consumer's user.
func (q *queue) dormantDemandLocked() []Demand {
	if w := q.dormant.waiter; w == nil || w.Demand.Passive {
		q.engine.queues.setDemanded(q, false)
		return nil
	}
	if q.rec.Config.Paused() {
		return nil
	}
	return []Demand{{Queue: q.name, Waiting: true, At: q.engine.Now()}}
}
