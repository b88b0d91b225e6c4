package peers

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Errors returned by Verify.
var (
	ErrStateMismatch    = errors.New("states differ at the same log position")
	ErrNoCommonPosition = errors.New("nodes did not reach a common log position")
)

// Limits of Verify.
const (
	verifyTries = 5
	// verifyAhead is the margin, in log records, by which Verify aims ahead. Verify asks all nodes to hash their stores
	// when they reach a future log position, which is this far past the most advanced node. Without the margin, ongoing
	// writes could carry a node past that position before the request arrives. Each retry multiplies the margin by 8.
	verifyAhead       = 8
	verifyCatchUpWait = 3 * time.Second
)

// Verify asks two or more brokers to hash their state at the same log position, and returns the digests. Writes
// continue in the meantime.
//
// The error wraps ErrStateMismatch if the digests differ, and ErrNoCommonPosition if a node lags too much to be
// compared.
func (p *Peers) Verify(ctx context.Context, nodes []string) ([]Digest, error) {
	if len(nodes) < 2 || len(nodes) > maxNodes {
		return nil, fmt.Errorf("cannot compare %d nodes: need 2 to %d", len(nodes), maxNodes)
	}
	var digests []Digest
	for try, ahead := 0, uint64(verifyAhead); try < verifyTries; try, ahead = try+1, ahead*8 {
		at, err := p.targetPosition(ctx, nodes, ahead)
		if err != nil {
			return nil, err
		}
		digests, err = each(nodes, func(node string) (Digest, error) { return p.Digest(ctx, node, at, p.catchUpWait) })
		if err != nil {
			return nil, err
		}
		if !samePosition(digests) {
			continue
		}
		for _, d := range digests {
			if d.Sum != digests[0].Sum {
				return digests, fmt.Errorf("nodes %s and %s: %w", digests[0].Node, d.Node, ErrStateMismatch)
			}
		}
		return digests, nil
	}
	return digests, ErrNoCommonPosition
}

// targetPosition chooses the sequence number at which all nodes will hash their stores. A node cannot hash a past
// state, so the result is normally a number that no node has reached yet.
//
// There is one exception. On Verify's first attempt, all nodes may already be at the same position. The result is then
// 0, which tells the nodes to hash their stores immediately.
func (p *Peers) targetPosition(ctx context.Context, nodes []string, ahead uint64) (uint64, error) {
	all, err := each(nodes, func(node string) (Status, error) { return p.Status(ctx, node) })
	if err != nil {
		return 0, err
	}
	last := uint64(0)
	aligned := true
	for _, s := range all {
		last = max(last, s.Applied)
		aligned = aligned && s.Hash == all[0].Hash && s.Generation == all[0].Generation
	}
	if aligned && ahead == verifyAhead {
		return 0, nil
	}
	return last + ahead, nil
}

// samePosition reports whether all digests cover the same changes.
//
// It compares record hashes, because equal stores can have different sequence numbers. For example, one node may have
// saved its position after a heartbeat or pad record, while another has not. Such records do not change the hash.
func samePosition(digests []Digest) bool {
	for _, d := range digests {
		if d.At.Generation != digests[0].At.Generation || d.At.Hash != digests[0].At.Hash {
			return false
		}
	}
	return true
}

// each calls a function for all nodes concurrently and collects the results.
func each[T any](nodes []string, ask func(node string) (T, error)) ([]T, error) {
	got := make([]T, len(nodes))
	errs := make([]error, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() { got[i], errs[i] = ask(node) })
	}
	asking.Wait()
	return got, errors.Join(errs...)
}
