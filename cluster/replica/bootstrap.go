package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// awaitBootstrap makes a node with an empty store wait until it is safe to follow the log.
//
// If the log is empty too, either the cluster is new or the log was lost. To rule out a loss, every broker must confirm
// that its store is empty, and every node in cluster.join must be running.
//
// If the log is empty but a peer has data, the log was lost, and the error wraps cluster.ErrDiverged. If this node must
// fetch a snapshot before it can follow the log, the error wraps cluster.ErrGeneration.
func (r *Replica) awaitBootstrap(ctx context.Context) error {
	if at := r.store().Applied(); at.Generation > 0 {
		return nil
	} else if at != (change.LogPosition{}) {
		return r.reseedRestored(ctx)
	}
	if generation := r.meta.get().Generation; generation > 1 {
		// The log was reseeded from some node's store. That data is not in the log, so this node needs a snapshot.
		return fmt.Errorf("the store is empty, but the log is at generation %d: %w", generation, cluster.ErrGeneration)
	}
	defer r.activity.Store("")
	for logged := ""; ; {
		pending, err := r.checkBootstrap(ctx)
		if restored := (restoredError{}); errors.As(err, &restored) {
			if err := cmp.Or(r.awaitRestored(ctx, restored), r.store().Damage()); err != nil {
				return err
			}
			return r.awaitBootstrap(ctx)
		}
		if pending == "" {
			return err
		}
		if pending != logged {
			r.logger.Info("log may be empty; waiting for brokers that may have data", "nodes", pending, "error", err)
			r.activity.Store("the log may be empty: waiting for " + pending + " to report any existing data")
			logged = pending
		}
		if !wait.For(ctx.Done(), retryInterval) {
			return ctx.Err()
		}
	}
}

// checkBootstrap makes one attempt to decide whether this node, whose store is empty, may follow the log.
//
// The decision may need responses from the other brokers and from the log. The pending result lists those that have not
// responded yet. If pending is not empty, the caller must try again. Otherwise the decision is final: a nil error means
// that the node may follow the log.
func (r *Replica) checkBootstrap(ctx context.Context) (pending string, err error) {
	all, err := r.peers.Load().All(ctx)
	// Look for a restored backup first, because a log outside the nodes may still hold the history that it replaces.
	if i := slices.IndexFunc(all, func(s peers.Status) bool { return s.HasState() && s.Generation == 0 }); i >= 0 {
		return "", restoredError{all[i].Node}
	}
	// Query the log after the brokers. In the other order, the first record could be written and applied between the
	// two queries. This node would then see an empty log and a broker with data, and wrongly conclude that the log was
	// lost.
	log := r.log.current.Load()
	info, logErr := log.Info(ctx)
	if logErr == nil && info.Last == 0 && r.log.database == nil && slices.ContainsFunc(all, func(s peers.Status) bool { return s.HasState() }) {
		// During an election, any replica may have answered, including this node's empty one.
		info.Last, logErr = cluster.LastSeq(ctx, log)
	}
	if logErr == nil && info.Last > 0 {
		return "", nil
	}
	absent := r.members.brokers()
	if r.log.database != nil && len(absent) < min(len(r.opts.Join), 2) {
		absent = append(absent, "a second broker")
	}
	for _, s := range all {
		switch {
		case s.Generation > r.meta.get().Generation:
			return "", fmt.Errorf("node %s is at log generation %d: %w", s.Node, s.Generation, cluster.ErrGeneration)
		case s.HasState() && logErr == nil:
			return "", fmt.Errorf("the log is empty, but node %s has applied generation %d up to record %d: %w",
				s.Node, s.Generation, s.Applied, cluster.ErrDiverged)
		case r.log.database != nil && s.Node < r.opts.Node:
			// The log is in a database and this peer's name sorts before this node's, so keep waiting. With a database,
			// only the broker whose name sorts first may write the first log record. Without this rule, brokers that
			// were mistakenly given different databases would each start a log and become a primary.
		case s.Opened():
			absent = slices.DeleteFunc(absent, func(name string) bool { return name == s.Node })
		}
	}
	absent = append(absent, r.members.gossip.MissingSeeds()...)
	if logErr != nil {
		absent = append(absent, "the log")
	}
	if len(absent) == 0 {
		return "", nil
	}
	return strings.Join(absent, ", "), errors.Join(err, logErr)
}
