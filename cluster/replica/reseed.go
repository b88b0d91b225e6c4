package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/core"
)

// haltedReportInterval is how often a node broadcasts its position while it waits for a reseed.
//
// The reports stop a peer with older data from becoming the primary. The interval is short, so that a peer that has
// just started receives several reports before it tries to take over.
const haltedReportInterval = 200 * time.Millisecond

type reseedRequest struct {
	confirm string
	done    chan error
}

// Reseed starts a new log generation from this node's store. The node must have stopped following the old log, and its
// store must be the newest in the cluster.
//
// The confirm argument is the node's name, followed by " without NAME" for each unreachable broker. For example, pass
// "a without b" on node a while broker b is down.
func (r *Replica) Reseed(ctx context.Context, confirm string) error {
	req := reseedRequest{confirm: confirm, done: make(chan error, 1)}
	select {
	case r.reseeds <- req:
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(generationPollInterval):
		if waiting := r.logWarning(); waiting != "" {
			return fmt.Errorf("%w: this node is %s", ErrState, waiting)
		}
		return fmt.Errorf("%w: nothing to reseed: this node is consistent with the log or has no data; "+
			"if the log has just lost records, retry when 'broker cluster status' shows the store as diverged", ErrState)
	}
	select {
	case err := <-req.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitReseed halts this node until any node starts a new log generation. While halted, the node shows the given reason
// in its status.
func (r *Replica) awaitReseed(ctx context.Context, reason error) error {
	r.activity.Store(reason.Error())
	defer r.activity.Store("")
	_, err := r.halt(ctx, nil)
	return err
}

// halt waits for a reseed. While waiting, it announces the node's log position and handles reseed requests.
//
// It returns true when the caller should resume: a new log generation is open, or the store has turned out to be
// damaged. It returns false if the timeout channel fires first. Pass a nil channel to wait without a time limit.
func (r *Replica) halt(ctx context.Context, timeout <-chan time.Time) (resume bool, err error) {
	var damaged <-chan struct{}
	if store := r.store(); store != nil {
		damaged = store.Damaged()
	}
	poll, report := time.Tick(generationPollInterval), time.Tick(haltedReportInterval)
	for {
		r.announceHalted()
		select {
		case <-ctx.Done():
			return false, ctx.Err()
		case <-timeout:
			return false, nil
		case <-damaged:
			return true, nil
		case req := <-r.reseeds:
			err := r.reseed(ctx, req.confirm)
			req.done <- err
			if err == nil {
				return true, nil
			}
			r.logger.Error("reseed failed", "error", err)
		case <-report:
		case <-poll:
			if r.log.superseded(ctx) {
				return true, r.openLog(ctx)
			}
		}
	}
}

func (r *Replica) reseed(ctx context.Context, confirm string) error {
	if err := r.storeDamage(); err != nil {
		return fmt.Errorf("%w: %w", ErrState, err)
	}
	all, err := r.peerStatuses(ctx)
	if err != nil {
		return err
	}
	if err := checkReseed(r.opts.Node, confirm, r.members.brokers(), all); err != nil {
		return err
	}
	newest, err := r.log.newestGeneration(ctx)
	if err != nil {
		return err
	}
	generation := max(newest, r.store().Applied().Generation) + 1
	at, err := cluster.Reseed(r.store(), generation)
	if err != nil {
		return err
	}
	r.logger.Warn("reseeding the log from this node's store", "generation", generation, "epoch", at.Epoch, "confirmed", confirm)
	return r.openLog(ctx)
}

// checkReseed allows a reseed from this node only if all of these hold:
//   - No broker is following the log.
//   - No reachable broker has newer data.
//   - The operator's confirmation names every unreachable broker.
func checkReseed(self, confirm string, brokers []string, all []peers.Status) error {
	responded := map[string]bool{}
	var positions []cluster.NodePosition
	for _, s := range all {
		responded[s.Node] = s.Opened()
		if followsLog(s) {
			return fmt.Errorf("%w: %s is following log generation %d; to reseed from this node and discard newer writes on %[2]s, "+
				"stop %[2]s, run 'broker cluster reseed --confirm \"%[4]s without %[2]s\"' on %[4]s, "+
				"and start %[2]s again while that command is waiting", ErrState, s.Node, s.Generation, self)
		}
		if s.Role != peers.RoleWitness && s.HasState() {
			positions = append(positions, cluster.NodePosition{Node: s.Node, At: s.Position()})
		}
	}
	want := self
	for _, name := range brokers {
		if !responded[name] {
			want += " without " + name
		}
	}
	switch newest, err := cluster.Newest(positions); {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrState, err)
	case newest.Node != self:
		return fmt.Errorf("%w: %s has a newer state than this node (%s); run the reseed there", ErrState, newest.Node, self)
	case confirm != want:
		return fmt.Errorf("%w: reseeding discards data that exists only on other brokers; confirm with %q", core.ErrInvalidArgument, want)
	}
	return nil
}

// resumeReseed finishes a reseed that was interrupted after it updated the store but before it created the new log.
//
// A peer may have become the primary on the old log in the meantime. In that case, resumeReseed returns
// cluster.ErrGeneration, which makes this node fetch a snapshot instead.
//
// The operator's confirmation does not cover later writes. This node therefore halts until checkReseed passes with every
// broker present, or until an operator confirms another reseed.
func (r *Replica) resumeReseed(ctx context.Context) error {
	defer r.activity.Store("")
	at := r.store().Applied()
	for inUse := false; ; {
		all, _ := r.peerStatuses(ctx) // an error means that no broker responded
		for _, s := range all {
			if s.Generation < at.Generation && s.Epoch > at.Epoch {
				return fmt.Errorf("node %s kept using log generation %d and has reached epoch %d: %w", s.Node, s.Generation, s.Epoch, cluster.ErrGeneration)
			}
		}
		if at.Seq > 0 || r.log.reached(ctx, at.Generation) { // the new log has already been created
			return r.openLog(ctx)
		}
		err := checkReseed(r.opts.Node, r.opts.Node, r.members.brokers(), all)
		if err == nil && !inUse { // do not ask again, because an idle log may only mean that its primary is paused
			inUse, err = r.logInUse(ctx)
		}
		if err == nil && !inUse {
			return r.openLog(ctx)
		}
		r.activity.Store(fmt.Sprintf("a reseed was interrupted; start every broker, or run 'broker cluster reseed' again: %v",
			cmp.Or(err, errors.New("a running cluster is using the old log, and a reseed would discard its writes"))))
		if resume, err := r.halt(ctx, time.After(retryInterval)); resume || err != nil {
			return err
		}
	}
}
