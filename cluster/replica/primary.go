package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/cluster/relay"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// commitDelay is how long a change may wait to share a log record with later changes. Batching matters because each
// record costs three fsyncs and wakes about twenty threads across three nodes.
const commitDelay = 6 * time.Millisecond

// disconnectAfter is how long the frontends have to close their connections after the lease has ended. They cannot do so
// while they wait for a stalled disk.
const disconnectAfter = 500 * time.Millisecond

// lead serves clients while this node is the primary. Afterward, the node goes back to relaying clients, unless it is
// shutting down.
//
// ctx is canceled when the node stops being the primary. nodeCtx is canceled when the node shuts down.
func (r *Replica) lead(nodeCtx, ctx context.Context, lease *cluster.Lease) error {
	r.relay.stop()
	stopped := make(chan struct{})
	var relaying sync.WaitGroup
	relaying.Go(func() {
		select {
		case <-stopped:
		case <-lease.Done():
			if wait.For(stopped, disconnectAfter) {
				r.logger.Warn("the term is slow to end; closing client connections")
				r.relay.closeClients()
			}
		}
		if nodeCtx.Err() == nil {
			r.relay.start()
		}
	})
	err := r.serveTerm(ctx, lease)
	close(stopped)
	relaying.Wait()
	if errors.Is(err, core.ErrNotPrimary) {
		return nil // not a failure: the lease has ended, which cluster.Member detects by itself
	}
	return err
}

func (r *Replica) serveTerm(ctx context.Context, lease *cluster.Lease) error {
	receiver, err := relay.NewReceiver(relay.ReceiverOptions{TLS: r.id.Server(), Logger: r.logger})
	if err != nil {
		return err
	}
	r.endpoint.Store(uint64(r.meta.get().Generation)<<32 | uint64(lease.Epoch()))
	r.continues.Store(lease.Continues())
	if r.mustReadClocks(lease.Boot().LastTime) {
		r.Status(ctx)
	}
	term, err := r.opts.Host.OpenTerm(ctx, core.Options{
		Committer: lease, Boot: lease.Boot(), LeaseValid: lease.Held, ConfirmLease: lease.Confirm,
		AsyncCommit: r.opts.async(), CommitDelay: commitDelay, Wall: r.clocks.wall, CheckDialects: r.members.checkDialects,
	})
	if err != nil {
		return ignoreCanceled(ctx, err)
	}
	// Relayed connections must outlive ctx, so that term.Stop can still send pending responses over them.
	relayCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var receiving sync.WaitGroup
	defer crash.Wait(&receiving)
	defer stop()
	admin, err := receiver.Listen(adminListener)
	if err == nil {
		err = term.Start(receiver.Listen)
	}
	if err != nil {
		return term.Stop(err, false)
	}
	// Start accepting relayed connections only now, after term.Start has created the frontends' listeners. The standbys
	// are already connecting, and the receiver would reject any client whose listener did not exist yet.
	receiving.Go(func() {
		if err := receiver.Serve(relayCtx, r.relay.inbound.Listener(nil)); err != nil {
			r.logger.Error("relay listener failed", "error", err)
		}
	})
	receiving.Go(func() {
		if err := r.opts.Host.ServeAdmin(relayCtx, admin); err != nil && relayCtx.Err() == nil {
			r.logger.Error("admin relay failed", "error", err)
		}
	})
	r.members.setLeading(lease.Epoch())
	err = term.Wait(ctx)
	r.members.setLeading(0)
	return term.Stop(err, lease.Held())
}

// mustReadClocks reports whether a term that continues from lastTime, in Unix milliseconds, needs new readings of the other
// nodes' clocks. An ordinary failover does without them, because the query would wait for the failed node.
func (r *Replica) mustReadClocks(lastTime int64) bool {
	byNode, wall, agreed := r.clocks.vote()
	if !agreed {
		// A node that has just started has not read every clock yet.
		return len(byNode) < len(r.members.alive()) || r.log.database != nil
	}
	// The term steps forward to the agreed time, which only an operator can undo. If that time is surprising, the clocks may
	// have been corrected since they were read. That is likely right after "broker clock reset".
	longGap := lastTime != 0 && wall-lastTime >= clock.LongGap
	return distance(wall, byNode[r.opts.Node]) > clock.Tolerance || longGap
}

// Handover promotes the named standby, or any standby if the name is empty. It may be called on any node.
func (r *Replica) Handover(ctx context.Context, to string) error {
	if err := r.checkOwnShard(to); err != nil {
		return err
	}
	all, err := r.awaitSuccessor(ctx, to)
	if err != nil {
		return err
	}
	primary := ""
	reachable := false
	for _, s := range all {
		if s.Role == peers.RolePrimary {
			primary = s.Node
		}
		wanted := to == "" || s.Node == to
		if s.Role == peers.RoleStandby && wanted {
			reachable = true
		}
	}
	switch {
	case primary == "":
		return fmt.Errorf("%w: there is no primary", ErrState)
	case primary == to:
		return fmt.Errorf("%w: %s is already the primary", ErrState, to)
	case !reachable && to == "":
		return fmt.Errorf("%w: no standby is reachable", ErrState)
	case !reachable:
		return fmt.Errorf("%w: %s is not a reachable standby", ErrState, to)
	case primary == r.opts.Node:
		return r.handover(ctx, to)
	}
	return r.peers.Load().Handover(ctx, primary, to)
}

// catchUpTimeout is how long a handover waits for a standby that is behind.
const catchUpTimeout = 5 * time.Second

// awaitSuccessor returns the nodes' statuses. It waits, and then fails, if the named standby is too far behind to take over
// promptly. If the name is empty, it does so if all standbys are.
func (r *Replica) awaitSuccessor(ctx context.Context, to string) ([]peers.Status, error) {
	for deadline := time.Now().Add(catchUpTimeout); ; {
		all, err := r.peerStatuses(ctx)
		behind := ""
		for _, s := range all {
			if s.Role == peers.RoleStandby && (to == "" || s.Node == to) {
				if !s.Behind {
					return all, nil
				}
				behind = s.Node
			}
		}
		if behind == "" {
			return all, err
		}
		if time.Now().After(deadline) || !wait.For(ctx.Done(), retryInterval) {
			return nil, fmt.Errorf("%w: %s is still catching up with the log; try again when it is ready",
				ErrState, behind)
		}
	}
}

// handover transfers the primary role from this node to the named standby, or to any standby if none is named.
func (r *Replica) handover(ctx context.Context, to string) error {
	member := r.member.Load()
	if member == nil {
		return core.ErrNotPrimary
	}
	return member.Handover(ctx, to)
}
