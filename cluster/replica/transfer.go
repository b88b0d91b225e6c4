package replica

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/leasemq/broker/cluster/peers"
	"github.com/leasemq/broker/core/change"
)

const (
	minTransferBackoff  = time.Second
	maxTransferBackoff  = 30 * time.Second
	transferLogInterval = 5 * time.Second
)

var errStoreClosed = errors.New("this node's store is not open")

// restoreSnapshot replaces the store with a peer's snapshot. It retries until ctx is canceled, because without
// a store the node can only relay clients.
func (r *Replica) restoreSnapshot(ctx context.Context) error {
	if err := r.opts.Storage.Close(); err != nil {
		return fmt.Errorf("close the outdated store: %w", err)
	}
	defer r.activity.Store("")
	for backoff := minTransferBackoff; ; backoff = min(2*backoff, maxTransferBackoff) {
		r.activity.Store("fetching a snapshot")
		err := r.fetchSnapshot(ctx)
		if err == nil || ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
		r.logger.Warn("snapshot transfer failed; retrying", "error", err, "retry_in", backoff)
		r.activity.Store("snapshot transfer failed: " + err.Error())
		sleep(ctx, backoff)
	}
}

// snapshotSource picks the primary or, failing that, the most advanced standby. It returns "" if there is neither.
func snapshotSource(all []peers.Status, self string) string {
	var best peers.Status
	for _, s := range all {
		if s.Node == self || !followsLog(s) {
			continue
		}
		if best.Node == "" || s.Role == peers.RolePrimary || best.Role != peers.RolePrimary && s.Applied > best.Applied {
			best = s
		}
	}
	return best.Node
}

func (r *Replica) fetchSnapshot(ctx context.Context) error {
	all, err := r.peerStatuses(ctx)
	if err != nil {
		return err
	}
	source := snapshotSource(all, r.opts.Node)
	if source == "" {
		return errors.New("no primary or standby is reachable")
	}
	store := storePath(r.opts.Dir)
	if err := os.RemoveAll(store + stagingSuffix); err != nil {
		return err
	}
	start, logged := time.Now(), time.Now()
	at, err := r.peers.Load().Fetch(ctx, source, store+stagingSuffix, func(done, total int64) {
		r.activity.Store(fmt.Sprintf("fetching a snapshot from %s: %d of %d MiB", source, done>>20, total>>20))
		if time.Since(logged) >= transferLogInterval {
			logged = time.Now()
			r.logger.Info("snapshot transfer in progress", "from", source, "bytes", done, "total_bytes", total)
		}
	})
	if err != nil {
		return err
	}
	if err := peers.Replace(store, store+stagingSuffix); err != nil {
		return err
	}
	r.logger.Info("snapshot installed", "from", source, "seq", at.Seq, "duration", time.Since(start).Round(time.Millisecond))
	return nil
}

// checkpoint writes a snapshot for a peer to dir.
func (r *Replica) checkpoint(dir string) (change.LogPosition, error) {
	store := r.store()
	if store == nil {
		return change.LogPosition{}, errStoreClosed
	}
	return store.Checkpoint(dir)
}
