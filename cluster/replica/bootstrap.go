package replica

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/internal/wait"
)

// awaitStart waits until it is safe to follow the log with the open store. The error wraps cluster.ErrDiverged if the
// log was lost, and cluster.ErrGeneration if this node must fetch a snapshot first.
func (r *Replica) awaitStart(ctx context.Context) error {
	switch phase, err := recovery.Start(r.recoveryState()); {
	case err != nil:
		return err
	case phase == recovery.Interrupted:
		return r.resumeReseed(ctx)
	case phase == recovery.Restored:
		return r.reseedRestored(ctx)
	case phase == recovery.Empty:
		return r.awaitBootstrap(ctx)
	}
	return nil
}

// awaitBootstrap implements awaitStart for an empty store.
func (r *Replica) awaitBootstrap(ctx context.Context) error {
	defer r.activity.Store("")
	for logged := ""; ; {
		all, err := r.peers.Load().All(ctx)
		missing := r.members.gossip.MissingSeeds() // read first, so that a seed that is found now counts as a broker
		connected := r.network.transport.Nodes()
		self := r.recoveryState()
		// An added broker that has outlived the log members dials their successors long before gossip finds it again.
		for _, name := range connected {
			if !slices.Contains(self.Brokers, name) && !slices.Contains(r.meta.get().logMembers(), name) {
				self.Brokers = append(self.Brokers, name)
			}
		}
		self.MissingSeeds = missing
		step := planBootstrap(ctx, self, r.log.current.Load(), recoveryPeers(all))
		if step.Action == recovery.AwaitRestore {
			if err := cmp.Or(r.awaitRestored(ctx, step.Nodes[0]), r.store().Damage()); err != nil {
				return err
			}
			return r.awaitStart(ctx)
		}
		if step.Action != recovery.Wait {
			return step.Reason
		}
		if pending := strings.Join(step.Nodes, ", "); pending != logged {
			r.logger.Info("log may be empty; waiting for brokers that may have data",
				"nodes", pending, "error", errors.Join(err, step.Reason))
			r.activity.Store("the log may be empty: waiting for " + pending + " to report any existing data")
			logged = pending
		}
		if !wait.For(ctx.Done(), retryInterval) {
			return ctx.Err()
		}
	}
}

// planBootstrap repeats recovery.Bootstrap until it needs no more information about the log.
func planBootstrap(ctx context.Context, self recovery.State, log cluster.Log, all []recovery.Peer) recovery.Step {
	var v recovery.LogView
	for {
		step := recovery.Bootstrap(self, v, all)
		switch step.Action {
		case recovery.ReadLog:
			info, err := log.Info(ctx)
			v.Last = info.Last
			v.Err = err
		case recovery.ProbeLog:
			v.Last, v.Err = cluster.LastSeq(ctx, log)
		default:
			return step
		}
		v.Asked = step.Action
	}
}
