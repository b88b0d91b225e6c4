package replica

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasemq/broker/cluster/internal/recovery"
)

// Paths returns the locations of the store and of the embedded log in a node's data directory.
func Paths(dir string) (store, log string) { return storePath(dir), filepath.Join(dir, logDir) }

// RestoredEpoch returns the epoch for a store that is restored at the given time: the number of seconds since 2026.
// Epochs are used up more slowly than that, so the new cluster does not repeat those of the cluster that it replaces.
func RestoredEpoch(now time.Time) uint32 {
	return uint32(min(max(now.Unix()-time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Unix(), 1), 1<<31))
}

// awaitRestored halts this node until the restored node has started a new log or has stopped.
func (r *Replica) awaitRestored(ctx context.Context, node string) error {
	r.activity.Store("waiting for node " + node + " to start the log from its restored backup")
	for {
		resume, err := r.halt(ctx, time.After(2*generationPollInterval))
		if resume || err != nil || !slices.Contains(r.members.alive(), node) {
			return err
		}
	}
}

// reseedRestored starts a new log from this node's restored store, once every other broker is running and has no
// newer data. The restore was the operator's confirmation.
func (r *Replica) reseedRestored(ctx context.Context) error {
	defer r.activity.Store("")
	for logged := ""; ; {
		step := r.planReseed(ctx, &recovery.LogView{Newest: r.log.knownGeneration(ctx)}, recovery.Restore)
		err := step.Reason
		switch step.Action {
		case recovery.OpenLog:
			return r.openLog(ctx)
		case recovery.Halt:
			r.logger.Error("cannot start the log from the restored backup", "error", err)
			return r.awaitReseed(ctx, err)
		case recovery.Reseed:
			if err = r.beginReseed(ctx, step, r.opts.Node); err == nil {
				err = r.openLog(ctx)
			}
		}
		if err == nil {
			return nil
		}
		if err.Error() != logged {
			logged = err.Error()
			r.logger.Info("cannot start the log from the restored backup yet", "reason", err)
			r.activity.Store("this node holds a restored backup, " +
				"and waits until all other nodes run with empty data directories: " + logged)
		}
		if resume, err := r.halt(ctx, time.After(retryInterval)); resume || err != nil {
			return err
		}
	}
}
