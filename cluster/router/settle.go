package router

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
)

// settleCall needs no queueRef, because each receipt identifies its partition.
type settleCall struct {
	Queue       string
	Settlements []core.Settlement
}

// settlementError is the result of one settlement that has failed.
type settlementError struct {
	Index int
	Err   *wireError
}

// settler directs each settlement to the shard that holds its message.
type settler struct{ router *Router }

// noShard is the result of shardOf for a malformed receipt handle.
const noShard = -1

// shardOf returns the shard that a settlement names, or noShard.
func shardOf(s *core.Settlement) int {
	if s.Handle == "" {
		return int(s.Receipt.Shard)
	}
	shard, err := message.HandleShard(s.Handle)
	if err != nil {
		return noShard
	}
	return shard
}

// Settle implements core.Router.
func (v settler) Settle(
	ctx context.Context, c *core.Client, name string, all []core.Settlement, done func([]error, error),
) error {
	if _, err := v.router.route(ctx, c, name); err != nil {
		return err
	}
	if done == nil {
		done = func([]error, error) {}
	}
	first := noShard
	if len(all) > 0 {
		first = shardOf(&all[0])
	}
	if !slices.ContainsFunc(all, func(s core.Settlement) bool { return shardOf(&s) != first }) {
		return v.settleOn(ctx, c, first, settleCall{name, all}, done)
	}
	positions := map[int][]int{}
	for i := range all {
		shard := shardOf(&all[i])
		positions[shard] = append(positions[shard], i)
	}
	// Start with the shards that are reachable, so that waiting for the others does not delay them.
	shards := slices.SortedFunc(maps.Keys(positions), func(a, b int) int { return cmp.Compare(v.delay(a), v.delay(b)) })
	joined := &joinedSettlement{errs: make([]error, len(all)), remaining: len(shards), done: done}
	for _, shard := range shards {
		in := settleCall{Queue: name}
		for _, i := range positions[shard] {
			in.Settlements = append(in.Settlements, all[i])
		}
		finish := func(errs []error, err error) { joined.add(positions[shard], errs, err) }
		if err := v.settleOn(ctx, c, shard, in, finish); err != nil {
			finish(nil, err)
		}
	}
	return nil
}

// delay returns 1 if a call to the shard would have to wait, and 0 otherwise.
func (v settler) delay(shard int) int {
	if shard != v.router.shard && v.router.peers.leastBusy(shard) == nil {
		return 1
	}
	return 0
}

// settleOn applies settlements that all name one shard.
func (v settler) settleOn(
	ctx context.Context, c *core.Client, shard int, in settleCall, done func([]error, error),
) error {
	r := v.router
	if shard == r.shard {
		if err := r.Suspended(); err != nil {
			return err
		}
		return c.Local().SettleAsync(in.Queue, in.Settlements, core.CommitNow, done)
	}

	errs := make([]error, len(in.Settlements))
	if state := r.shards.state(shard); shard != core.HomeShard && !state.inUse() {
		for i, s := range in.Settlements {
			switch {
			case state != Retired:
				errs[i] = core.ErrBadReceipt
			case s.Action != core.SettleDelete: // a shard retires only when it is empty, so the message is gone
				errs[i] = core.ErrNoMessage
			}
		}
		done(errs, nil)
		return nil
	}

	return r.peers.withConn(ctx, shard, func(k *conn) error {
		k.mu.Lock()
		defer k.mu.Unlock()
		// A session's leases end with the link, so the next primary must not get their settlements.
		repeat := !slices.ContainsFunc(in.Settlements, func(s core.Settlement) bool {
			return k.holders[s.Receipt.Ref.Seq] != nil
		})
		err := settleMethod.startOrdered(k, c, in, repeat, func(failures []settlementError, err error) {
			if err != nil {
				done(nil, err)
				return
			}
			for _, f := range failures {
				if f.Index >= 0 && f.Index < len(errs) {
					errs[f.Index] = f.Err.decode()
				}
			}
			done(errs, nil)
		})
		// Forget the leases now, because a released message can be delivered again before the response arrives. Keep
		// them if the call was not written, so that the end of the link still interrupts the session.
		if err == nil {
			k.forgetLeasesLocked(in.Settlements)
		}
		return err
	})
}

// joinedSettlement collects the results of a call whose settlements were split by shard.
type joinedSettlement struct {
	mu        sync.Mutex
	errs      []error
	err       error // the first failure of a whole part
	remaining int
	done      func([]error, error)
}

// add records the result of the settlements at the given positions.
func (j *joinedSettlement) add(positions []int, errs []error, err error) {
	j.mu.Lock()
	for n, i := range positions {
		j.errs[i] = err
		if err == nil {
			j.errs[i] = errs[n]
		}
	}
	j.err = cmp.Or(j.err, err)
	j.remaining--
	last := j.remaining == 0
	j.mu.Unlock()
	if last {
		j.done(j.errs, j.err)
	}
}

func serveSettle(s *inbound, c *core.Client, in settleCall, respond func([]settlementError, error)) error {
	return c.SettleAsync(in.Queue, in.Settlements, core.CommitNow, func(errs []error, err error) {
		var failures []settlementError
		for i, err := range errs {
			if err != nil {
				failures = append(failures, settlementError{i, encodeError(s.shard, err, core.ErrOutcomeUnknown)})
			}
		}
		respond(failures, err)
	})
}
