package bridge

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/fairshare"
	"github.com/leasemq/broker/internal/wait"
)

const (
	demandInterval = 100 * time.Millisecond // between checks for demand
	// selectorInterval replaces demandInterval while there are flows for selectors. A requester often uses a new selector for
	// each reply, and so waits for a new flow.
	selectorInterval = 20 * time.Millisecond
	// grantInterval is how often a flow without a selector looks at its queue while it has less than a window of credit.
	grantInterval = 20 * time.Millisecond

	// Demand for a selector is served while the link serves less than maxSelectorDemand, and gets a new flow while the link has
	// less than maxSelectorFlows. The difference is room for the flows that are about to end.
	maxSelectorDemand, maxSelectorFlows = 800, 900
)

// demandKey identifies the flow of an on-demand link.
type demandKey struct{ queue, selector string }

// demand is what the consumers at the receiving site want from a flow of an on-demand link.
type demand struct {
	selector string // the consumers'; empty if any message will do
	// allowance is how many more messages the flow may move. It is renewed whenever a consumer finds no message.
	allowance atomic.Int64
	changed   chan struct{} // signaled when the link has changed the allowance
	starvedAt int64         // core.Demand.At of the latest renewal; only the link's goroutine uses it
}

func (d *demand) allow(n int) {
	if d.allowance.Swap(int64(n)) != int64(n) {
		wait.Signal(d.changed)
	}
}

// runOnDemand keeps a flow running for each queue and selector that has demand, until ctx ends.
func (l *link) runOnDemand(ctx context.Context, c *connection) {
	var running sync.WaitGroup
	defer crash.Wait(&running)
	flows := map[demandKey]*flow{}

	var interval time.Duration // the first check is immediate
	for wait.For(ctx.Done(), interval) {
		interval = demandInterval
		wanted, err := l.demand(ctx, c)
		if err != nil {
			l.status.block("", err)
			continue
		}

		now := time.Now()
		var queues []string
		served, refused := shareFlows(wanted)
		for _, d := range refused {
			queues = append(queues, d.Queue)
			if d.Selector == "" {
				l.status.block(d.Queue, tooManyQueues(len(served)))
			} else if d.Waiting {
				l.status.block(d.Queue,
					fmt.Errorf("a link can serve at most %d selectors at a time", maxSelectorDemand))
			}
		}

		for _, d := range served {
			queues = append(queues, d.Queue)
			key := demandKey{d.Queue, d.Selector}
			f := flows[key]
			if f == nil {
				selectorsFull := d.Selector != "" && len(flows) >= maxSelectorFlows
				if len(flows) >= maxFlows || selectorsFull {
					continue // until the flows that are no longer served have ended
				}
				ctx, stop := context.WithCancel(ctx)
				f = &flow{link: l, conn: c, queue: d.Queue, stop: stop}
				f.demand = &demand{selector: d.Selector, changed: make(chan struct{}, 1)}
				flows[key] = f
				running.Go(func() { f.run(ctx) })
			}
			f.wantedAt = now
			if d.At != f.demand.starvedAt { // a consumer has found no message since the last renewal
				f.demand.starvedAt = d.At
				f.demand.allow(l.window())
			}
		}

		for key := range flows {
			if key.selector != "" {
				interval = selectorInterval
			}
		}
		retireIdleFlows(flows, now)
		l.status.keepOnly(queues)
	}
}

// retireIdleFlows withdraws the allowance of the flows that were not wanted at now. It stops them after linger, or
// sooner if the link is running out of flows.
func retireIdleFlows(flows map[demandKey]*flow, now time.Time) {
	for key, f := range flows {
		idle := now.Sub(f.wantedAt)
		if idle > 0 {
			f.demand.starvedAt = 0
			f.demand.allow(0)
		}
		evictable := idle >= demandInterval && len(flows) > maxSelectorDemand
		if idle >= linger || evictable {
			f.stop()
			delete(flows, key)
		}
	}
}

// demand returns the demand on the link's queues that its protocol can serve.
func (l *link) demand(ctx context.Context, c *connection) ([]core.Demand, error) {
	prefix := l.Queue
	if l.isPattern() {
		prefix = l.pattern.LiteralPrefix()
	}
	if remote, ok := c.Conn.(driver.MeshConn); ok && !l.incoming() {
		all, err := remote.Demand(ctx, prefix)
		return slices.DeleteFunc(all, func(d core.Demand) bool { return !l.canSupply(ctx, d.Queue) }), err
	}
	all, err := l.client.Demand(ctx, prefix)
	return slices.DeleteFunc(all, func(d core.Demand) bool {
		if !l.serves(d.Queue) {
			return true
		}
		return d.Selector != "" && l.remote.protocol() != protocolAMQP
	}), err
}

// canSupply reports whether an outgoing link has a local queue for the remote's demand.
func (l *link) canSupply(ctx context.Context, queue string) bool {
	if !l.serves(queue) {
		return false
	}
	q, err := l.client.Queue(ctx, queue)
	return err == nil && q.Config.Kind != settings.KindFIFO
}

// shareFlows divides demand into that which gets a flow and that which must wait. The users take turns, and so do each user's
// queues, so that neither many queues nor many selectors can use up the link's flows.
func shareFlows(all []core.Demand) (served, refused []core.Demand) {
	fairshare.Interleave(all, func(d core.Demand) [2]string { return [2]string{d.User, d.Queue} })
	fairshare.Interleave(all, func(d core.Demand) string { return d.User })
	limit := maxFlows
	for _, d := range all {
		selectorsFull := d.Selector != "" && len(served) >= maxSelectorDemand
		if len(served) >= limit || selectorsFull {
			refused = append(refused, d)
			continue
		}
		served = append(served, d)
		if d.Selector != "" {
			limit = maxSelectorFlows
		}
	}
	return served, refused
}

// demandedCredit returns how many messages an on-demand flow may have on their way, so that it pulls no more than the local
// consumers are about to take. It must be called again when the returned channel, which may be nil, or demand.changed is ready.
func (f *flow) demandedCredit(ctx context.Context, window int) (credit int, again <-chan time.Time, err error) {
	allowance := f.demand.allowance.Load()
	if allowance <= 0 {
		return 0, nil, nil
	}
	if f.demand.selector != "" { // the queue's counters do not say how many of its messages match
		return int(min(allowance, int64(window))), nil, nil
	}
	stats, err := f.client.Stats(ctx, f.queue)
	if stats.Ready == 0 {
		return window, time.After(demandInterval), err
	}
	return window - int(min(stats.Ready, int64(window))), time.After(grantInterval), err
}

// pulled uses up the allowance of a flow with a selector.
func (d *demand) pulled(n int) {
	if d.selector != "" {
		d.allowance.Add(-int64(n))
	}
}
