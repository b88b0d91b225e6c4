package replica

import (
	"context"
	"fmt"
	"path/filepath"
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

// reseedRestored starts a new log from this node's restored store, as soon as that overrides no other broker's data.
// The restore was the operator's confirmation.
func (r *Replica) reseedRestored(ctx context.Context) error {
	defer r.activity.Store("")
	for logged := ""; ; {
		err := r.checkLogIdle(ctx)
		if err == nil {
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

// checkLogIdle returns an error if a primary is writing to the log. With PostgreSQL or external NATS servers, that can
// be the primary of a running cluster that this node does not know, whose log a reseed would replace.
func (r *Replica) checkLogIdle(ctx context.Context) error {
	log := r.log.current.Load()
	before, err := log.Info(ctx)
	if err != nil || before.Last == 0 {
		return err
	}
	wait.For(ctx.Done(), r.opts.Lease)
	after, err := log.Info(ctx)
	if err == nil && after.Last != before.Last {
		return fmt.Errorf("%w: a running cluster is using the log; stop it, or choose another cluster.name", ErrState)
	}
	return err
}
