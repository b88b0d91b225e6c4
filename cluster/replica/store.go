package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// Advice for the operator, added to the error when a broker stops following the log.
const (
	damageRemedy = "start a broker that has an intact store, and this node will copy that store automatically; " +
		"if no such broker exists, stop this node and run 'broker store salvage' on its data directory"
	divergenceRemedy = "this node's store is kept: " +
		"to make the cluster use it, stop any broker that is serving and run 'broker cluster reseed'; " +
		"to discard it, stop this node, move its data aside and start the node with an empty data directory"
)

var (
	errStoreClosed  = errors.New("this node's store is not open")
	errStoreDamaged = errors.New("the store is damaged")
)

// storeDamage returns the corruption error that caused the store to be closed, or nil. It returns nil again once a
// peer's snapshot has replaced the store.
func (r *Replica) storeDamage() error {
	if err := r.damage.Load(); err != nil {
		return *err
	}
	return nil
}

// awaitRoom waits until a broker's disk has room for opening the store. Unlike a broker that exits, one that waits can
// tell the operator and its peers why it does not work.
func (r *Replica) awaitRoom(ctx context.Context) error {
	if r.opts.Witness || r.opts.Storage.HasRoom(false) {
		return nil
	}
	const problem = "this node's disk is full; it starts when you free some space"
	r.logger.Error(problem)
	r.activity.Store(problem)
	defer r.activity.Store("")
	for wait.For(ctx.Done(), retryInterval) && !r.opts.Storage.HasRoom(true) {
	}
	return ctx.Err()
}

// openStore opens a broker's store, unless the store is already open or known to be damaged.
//
// openStore returns nil even if it finds damage, because the node can recover. Call storeDamage to learn whether the
// store is damaged.
func (r *Replica) openStore() error {
	if r.opts.Witness || r.store() != nil || r.storeDamage() != nil {
		return nil
	}
	if err := peers.FinishReplace(storePath(r.opts.Dir)); err != nil {
		return err
	}
	err := r.opts.Storage.OpenReplicated(storePath(r.opts.Dir))
	if errors.Is(err, change.ErrCorrupt) {
		r.markDamaged(err)
		return nil
	}
	if err == nil {
		r.firstOpenedAt.CompareAndSwap(nil, new(r.store().Applied()))
	}
	return err
}

// closeIfDamaged closes the store if damage was found in it, so that its data reaches neither clients nor peers. It
// returns an error that describes the damage, or nil.
func (r *Replica) closeIfDamaged() error {
	if store := r.store(); store != nil && store.Damage() != nil {
		r.markDamaged(store.Damage())
		if err := r.opts.Storage.Close(); err != nil {
			r.logger.Warn("closing the damaged store failed", "error", err)
		}
	}
	return r.storeDamage()
}

func (r *Replica) markDamaged(cause error) {
	r.logger.Error("the store is damaged; waiting for a snapshot from another broker",
		"error", cause, "remedy", damageRemedy)
	err := fmt.Errorf("%w (%s): %w", errStoreDamaged, damageRemedy, cause)
	r.damage.Store(&err)
	r.activity.Store(err.Error())
}

// checkFork compares the local store's history with that of the named primary. If they conflict, the error wraps
// cluster.ErrDiverged. If the primary does not respond, the check passes.
//
// Reading the log does not always reveal a conflict at once. Suppose this store is at epoch 5, but the log lost records
// and the primary is now writing in epoch 4. This node would skip the primary's new records as stale, and find the
// conflict only when it tries to take over.
func (r *Replica) checkFork(ctx context.Context, name string) error {
	local, err := r.history()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	s, err := r.peers.Load().Status(ctx, name)
	if err == nil && s.Role == peers.RolePrimary && s.Generation == local.At.Generation {
		if theirs, err := r.peers.Load().History(ctx, name); err == nil && cluster.Forked(local, theirs) {
			return recovery.DivergedFrom(name, local.At)
		}
	}
	return nil
}

// history returns the local store's log position and past epoch changes.
func (r *Replica) history() (change.History, error) {
	store := r.store()
	if store == nil {
		return change.History{}, errStoreClosed
	}
	return store.History()
}

// checkpoint writes a snapshot to dir, for a peer to download. It fails if the store is damaged.
func (r *Replica) checkpoint(dir string) (change.LogPosition, error) {
	store := r.store()
	if store == nil {
		return change.LogPosition{}, errStoreClosed
	}
	return store.Checkpoint(dir)
}
