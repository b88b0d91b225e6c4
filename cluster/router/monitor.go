package router

import (
	"cmp"
	"context"
	"sync"

	"github.com/leasemq/broker/core"
)

// State returns the state of this shard. It does not block.
func (r *Router) State() State { return cmp.Or(r.shards.state(r.shard), Joined) }

// Digests returns the result of Options.Digests on this shard and on each other shard that responds.
func (r *Router) Digests(ctx context.Context) map[int]map[string]string {
	byShard := askReachable(ctx, r, digestsMethod, none{})
	byShard[r.shard] = r.ownDigests()
	return byShard
}

func (r *Router) ownDigests() map[string]string {
	if r.options.Digests == nil {
		return nil
	}
	return r.options.Digests()
}

// Reports asks every other shard about the named queues, with one call per shard. The result holds one report per name
// for each shard that has responded. Reports does not wait for a shard that is unreachable or becomes so.
func (r *Router) Reports(ctx context.Context, names []string) map[int][]core.QueueReport {
	return askReachable(ctx, r, queueReportsMethod, names)
}

// askReachable calls a method on every other reachable shard at once, and returns the successful results by shard.
func askReachable[In, Out any](ctx context.Context, r *Router, m method[In, Out], in In) map[int]Out {
	ctx, cancel := context.WithTimeout(ctx, r.options.Patience)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	results := map[int]Out{}
	for shard, p := range r.peers.all() {
		k := p.usable.Load()
		if k == nil {
			continue
		}
		waiting, stop := context.WithCancel(ctx)
		asking.Go(func() {
			defer stop()
			if out, err := m.callOn(waiting, k, r.broker, in); err == nil {
				mu.Lock()
				defer mu.Unlock()
				results[shard] = out
			}
		})
		asking.Go(func() {
			defer stop()
			if stalled, changed := k.link.Health(); !stalled {
				select {
				case <-changed:
				case <-waiting.Done():
				}
			}
		})
	}
	asking.Wait()
	return results
}

func serveQueueReports(
	ctx context.Context, s *inbound, _ *core.Client, names []string,
) (reports []core.QueueReport, err error) {
	reports = make([]core.QueueReport, len(names))
	for i, name := range names {
		if reports[i], err = s.router.entries.Report(ctx, name); err != nil {
			return nil, err
		}
	}
	return reports, nil
}

func handleMonitoring(h handlers) {
	queueReportsMethod.handleBlocking(h, serveQueueReports)
	demandMethod.handleBlocking(h, func(
		ctx context.Context, _ *inbound, c *core.Client, prefix string,
	) ([]core.Demand, error) {
		return c.Local().Demand(ctx, prefix)
	})
	digestsMethod.handleBlocking(h, func(
		_ context.Context, s *inbound, _ *core.Client, _ none,
	) (map[string]string, error) {
		return s.router.ownDigests(), nil
	})
}
