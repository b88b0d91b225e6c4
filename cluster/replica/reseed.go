package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/cluster/internal/sqllog"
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
//
// On a database, Reseed returns once the new log has a checkpoint.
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
			"if the log has just lost records, retry when 'broker cluster status' shows the store as diverged",
			ErrState)
	}
	select {
	case err := <-req.done:
		if err != nil {
			return err
		}
		return r.awaitFirstCheckpoint(ctx)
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
	poll := time.Tick(generationPollInterval)
	report := time.Tick(haltedReportInterval)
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
				return true, r.openLogAt(ctx, 0) // whatever the store's generation, do not replace that log
			}
		}
	}
}

func (r *Replica) reseed(ctx context.Context, confirm string) error {
	if err := r.storeDamage(); err != nil {
		return fmt.Errorf("%w: %w", ErrState, err)
	}
	step := r.planReseed(ctx, &recovery.LogView{}, func(
		self recovery.State, log recovery.LogView, all []recovery.Peer,
	) recovery.Step {
		return recovery.ConfirmReseed(self, log, all, confirm)
	})
	if step.Action != recovery.Reseed {
		return step.Reason
	}
	if err := r.beginReseed(ctx, step, confirm); err != nil {
		return err
	}
	return r.openLog(ctx)
}

// planReseed gathers the reports for a decision about a reseed. If the decision asks about the log, planReseed updates
// the view and repeats the decision with new reports.
func (r *Replica) planReseed(
	ctx context.Context,
	log *recovery.LogView,
	decide func(recovery.State, recovery.LogView, []recovery.Peer) recovery.Step,
) recovery.Step {
	for {
		all, err := r.peerStatuses(ctx) // an error means that no broker responded
		step := decide(r.recoveryState(), *log, recoveryPeers(all))
		if step.Action == recovery.Wait {
			step.Reason = cmp.Or(err, step.Reason)
		}
		if step.Action != recovery.ProbeLog && step.Action != recovery.WatchLog {
			return step
		}
		*log = r.log.observe(ctx, step.Action)
	}
}

// beginReseed seals the old log and moves the store to the new generation, whose log the caller must then open. It changes
// nothing if the store or the log is no longer where the step assumes.
func (r *Replica) beginReseed(ctx context.Context, step recovery.Step, confirm string) error {
	if err := step.CheckStore(r.store().Applied()); err != nil {
		return err
	}
	if step.SealEnd > 0 {
		// A log that is missing from its database looks empty, but takes no promotion either.
		err := cluster.Seal(ctx, r.log.current.Load(), step.LogEnd, step.SealEnd)
		if err != nil && !errors.Is(err, sqllog.ErrMissing) {
			return fmt.Errorf("%w: another broker may have become the primary; "+
				"check 'broker cluster status' and try again: %w", ErrState, err)
		}
	}
	at, err := cluster.Reseed(r.store(), step.Generation)
	if err != nil {
		return err
	}
	r.logger.Warn("reseeding the log from this node's store",
		"generation", step.Generation, "epoch", at.Epoch, "confirmed", confirm)
	return nil
}

// resumeReseed finishes a reseed that was interrupted after it updated the store but before it created the new log. It
// halts until recovery.Resume allows that, or until an operator confirms another reseed. If this node must fetch a
// snapshot instead, the error wraps cluster.ErrGeneration.
func (r *Replica) resumeReseed(ctx context.Context) error {
	defer r.activity.Store("")
	var log recovery.LogView
	for {
		log = recovery.LogView{Newest: r.log.knownGeneration(ctx), InUse: log.InUse}
		step := r.planReseed(ctx, &log, recovery.Resume)
		err := step.Reason
		switch step.Action {
		case recovery.Fetch:
			return err
		case recovery.OpenLog:
			return r.openLog(ctx)
		case recovery.Reseed:
			if err = r.beginReseed(ctx, step, r.opts.Node); err == nil {
				return r.openLog(ctx)
			}
		}
		r.activity.Store(fmt.Sprintf("a reseed was interrupted; "+
			"start every broker, or run 'broker cluster reseed' again: %v", err))
		if resume, err := r.halt(ctx, time.After(retryInterval)); resume || err != nil {
			return err
		}
	}
}
