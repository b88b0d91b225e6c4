package replica

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// Paths returns the locations of the store and of the embedded log server's data in a node's data directory.
func Paths(dir string) (store, log string) { return storePath(dir), filepath.Join(dir, logDir) }

// RestoredEpoch returns the epoch for a store that is restored at the given time: the number of seconds since 2026.
// Epochs are used up more slowly than that, so the new cluster does not repeat those of the cluster that it replaces.
func RestoredEpoch(now time.Time) uint32 {
	return uint32(min(max(now.Unix()-time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Unix(), 1), 1<<31))
}

// restoredError reports that a node holds a restored backup, which is a store with data but no log generation. The
// cluster cannot serve until that node has started a log from it.
type restoredError struct{ node string }

func (e restoredError) Error() string {
	return fmt.Sprintf("waiting for node %s to start the log from its restored backup", e.node)
}

// awaitRestored halts this node until the restored node has started a new log or has stopped.
func (r *Replica) awaitRestored(ctx context.Context, restored restoredError) error {
	r.activity.Store(restored.Error())
	for {
		resume, err := r.halt(ctx, time.After(2*generationPollInterval))
		if resume || err != nil || !slices.Contains(r.members.alive(), restored.node) {
			return err
		}
	}
}

// reseedRestored starts a new log from this node's restored store, once every other broker is running and has no
// newer data. The restore was the operator's confirmation.
func (r *Replica) reseedRestored(ctx context.Context) error {
	defer r.activity.Store("")
	for logged := ""; ; {
		if r.log.superseded(ctx) { // the log was started from another broker's data
			return r.openLog(ctx)
		}
		inUse, err := r.logInUse(ctx)
		if inUse {
			// Do not try again: a later pause of that cluster would look as if it had been stopped.
			r.logger.Error("cannot start the log from the restored backup", "error", errLogInUse)
			return r.awaitReseed(ctx, errLogInUse)
		} else if err == nil {
			err = r.reseed(ctx, r.opts.Node)
		}
		if err == nil {
			return nil
		}
		if err.Error() != logged {
			logged = err.Error()
			r.logger.Info("cannot start the log from the restored backup yet", "reason", err)
			r.activity.Store("this node holds a restored backup, and waits until all other nodes run with empty data directories: " + logged)
		}
		if resume, err := r.halt(ctx, time.After(retryInterval)); resume || err != nil {
			return err
		}
	}
}

var errLogInUse = errors.New("this node holds a restored backup, but a running cluster is using the log: " +
	"stop that cluster and restart this node, or restore again for another cluster.name")

// logInUse reports whether a primary is writing to the log. With a database or external NATS servers, that can be the
// primary of a cluster that this node does not know, whose log a reseed would replace.
func (r *Replica) logInUse(ctx context.Context) (bool, error) {
	log := r.log.current.Load()
	before, err := log.Info(ctx)
	if err != nil || before.Last == 0 {
		return false, err
	}
	wait.For(ctx.Done(), 2*r.opts.Lease) // longer than a failover
	after, err := log.Info(ctx)
	return err == nil && after.Last != before.Last, err
}
