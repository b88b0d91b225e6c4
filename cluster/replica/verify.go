package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/core/change"
)

// Verify compares the stores of all reachable brokers at one log position. It fails if one of them is not
// following the log, for example because its store is damaged or has diverged.
func (r *Replica) Verify(ctx context.Context) (digests []peers.Digest, equal bool, err error) {
	all, err := r.peerStatuses(ctx)
	if err != nil {
		return nil, false, err
	}
	var nodes []string
	for _, s := range all {
		if followsLog(s) {
			nodes = append(nodes, s.Node)
		} else if s.Role == peers.RoleStarting {
			return nil, false, fmt.Errorf("%w: %s cannot be verified because it is not replicating: %s",
				ErrState, s.Node, s.Degraded)
		}
	}
	if len(nodes) < 2 {
		return nil, false, fmt.Errorf("%w: verification needs at least 2 reachable brokers, found %d",
			ErrState, len(nodes))
	}
	digests, err = r.peers.Load().Verify(ctx, nodes)
	if errors.Is(err, peers.ErrStateMismatch) {
		return digests, false, nil
	}
	return digests, err == nil, err
}

// digest hashes this node's store at the request of a peer that is running Verify.
func (r *Replica) digest(ctx context.Context, seq uint64, wait time.Duration) (change.LogPosition, [32]byte, error) {
	store := r.store()
	if store == nil {
		return change.LogPosition{}, [32]byte{}, errStoreClosed
	}
	return store.DigestAt(ctx, seq, wait)
}
