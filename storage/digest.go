package storage

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// Digest parameters.
const (
	digestVersion    = 1         // version of the hash input format
	digestSliceBytes = 256 << 10 // bytes hashed between pauses
	maxDigestPause   = 10 * time.Millisecond
	maxDigests       = 4 // limit on concurrent digests; each holds a snapshot, which keeps deleted data on disk
)

var errTooManyDigests = fmt.Errorf("%d digests are already in progress", maxDigests)

// digests tracks the digests in progress.
type digests struct {
	running int
	waiting []*digestWaiter
}

// digestWaiter represents a DigestAt call that is waiting for Apply to reach a log position.
type digestWaiter struct {
	seq uint64
	got chan *pebble.Snapshot // receives a snapshot as soon as that position has been applied; capacity 1
}

// DigestAt waits until the database reaches log position seq, and then returns the position and a hash of all
// replicated keys and values. Two databases that applied the same log records have the same hash, even if they grouped the
// records into different batches. To limit its load on the node, DigestAt sleeps for about half of its running time.
//
// Callers must check the returned position, which can differ from seq for two reasons:
//   - Log records are applied in batches. The hash is taken after the first batch that reaches or passes seq.
//   - If that batch was already applied, or the wait times out, DigestAt hashes the current state.
func (d *DB) DigestAt(
	ctx context.Context, seq uint64, wait time.Duration,
) (change.LogPosition, [sha256.Size]byte, error) {
	at, sum, err := d.digest(ctx, seq, wait)
	if err != nil {
		return change.LogPosition{}, sum, fmt.Errorf("digest: %w", err)
	}
	return at, sum, nil
}

func (d *DB) digest(ctx context.Context, seq uint64, wait time.Duration) (
	at change.LogPosition, sum [sha256.Size]byte, err error,
) {
	if !d.beginRead() {
		return at, sum, change.ErrStopped
	}
	defer d.endRead()
	b, err := d.awaitBatch(seq)
	if err != nil {
		return at, sum, err
	}
	defer d.digestEnded()
	snapshot, err := d.snapshotAt(ctx, b, wait)
	if err != nil {
		return at, sum, err
	}
	defer func() { err = errors.Join(err, snapshot.Close()) }()
	if at, err = d.positionIn(snapshot); err != nil {
		return at, sum, err
	}
	h := sha256.New()
	h.Write([]byte{digestVersion})
	if err := d.hashAll(ctx, snapshot, h); err != nil {
		return at, sum, err
	}
	h.Sum(sum[:0])
	return at, sum, nil
}

// awaitBatch asks Apply to take a snapshot when it reaches log position seq. It returns a digestWaiter, whose channel
// will receive the snapshot. It returns nil if there is nothing to wait for, because seq has already been applied or
// the database is not replicated.
//
// awaitBatch also increments the number of running digests, or returns an error if that number has reached maxDigests.
func (d *DB) awaitBatch(seq uint64) (*digestWaiter, error) {
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	w := &d.applied.digests
	if w.running >= maxDigests {
		return nil, errTooManyDigests
	}
	w.running++
	if !d.opts.Replicated || d.applied.at.Seq >= seq {
		return nil, nil
	}
	b := &digestWaiter{seq: seq, got: make(chan *pebble.Snapshot, 1)}
	w.waiting = append(w.waiting, b)
	return b, nil
}

func (d *DB) digestEnded() {
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	d.applied.digests.running--
}

// snapshotAt waits until Apply reaches log position b.seq, and returns the snapshot taken at that point. If b is nil or
// the wait times out, it returns a snapshot of the current state.
func (d *DB) snapshotAt(ctx context.Context, b *digestWaiter, wait time.Duration) (*pebble.Snapshot, error) {
	if b == nil {
		return d.pebble.NewSnapshot(), nil
	}
	err := d.pause(ctx, wait, b.got)
	d.applied.mu.Lock()
	w := &d.applied.digests
	w.waiting = slices.DeleteFunc(w.waiting, func(other *digestWaiter) bool { return other == b })
	d.applied.mu.Unlock()
	var snapshot *pebble.Snapshot
	// Check once more for a snapshot. b has been removed from the waiting list, so Apply cannot send one later.
	select {
	case snapshot = <-b.got:
	default:
	}
	switch {
	case err != nil && snapshot != nil:
		return nil, errors.Join(err, snapshot.Close())
	case err != nil:
		return nil, err
	case snapshot == nil:
		return d.pebble.NewSnapshot(), nil
	}
	return snapshot, nil
}

// pause sleeps for the given duration, or until a snapshot arrives on the channel. It returns an error
// if ctx is canceled or the database stops.
func (d *DB) pause(ctx context.Context, wait time.Duration, got chan *pebble.Snapshot) error {
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-t.C:
		return ctx.Err()
	case s := <-got:
		got <- s
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-d.guard.closed:
		return change.ErrStopped
	case <-d.failed:
		return d.failure
	}
}

// snapshotForDigestsLocked sends a snapshot to each DigestAt call whose log position has now been reached. It runs
// inside Apply, so the snapshot cannot include a later batch.
func (d *DB) snapshotForDigestsLocked() {
	w := &d.applied.digests
	w.waiting = slices.DeleteFunc(w.waiting, func(b *digestWaiter) bool {
		if d.applied.at.Seq < b.seq {
			return false
		}
		b.got <- d.pebble.NewSnapshot()
		return true
	})
}

// hashAll hashes all keys and values, except for the metadata keys, which differ between nodes.
func (d *DB) hashAll(ctx context.Context, from pebble.Reader, h hash.Hash) (err error) {
	it, err := from.NewIter(&pebble.IterOptions{LowerBound: []byte{spaceMetadata + 1}, UpperBound: []byte{0xff}})
	if err != nil {
		return d.readError(err)
	}
	defer func() {
		if closeErr := it.Close(); err == nil {
			err = d.readError(closeErr) // Close also returns any iteration error
		}
	}()
	var lengths [2 * binary.MaxVarintLen64]byte
	start := time.Now()
	left := digestSliceBytes
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return d.readError(err)
		}
		k := it.Key()
		h.Write(binary.AppendUvarint(binary.AppendUvarint(lengths[:0], uint64(len(k))), uint64(len(v))))
		h.Write(k)
		h.Write(v)
		left -= len(k) + len(v)
		if left > 0 {
			continue
		}
		if err := d.pause(ctx, min(time.Since(start), maxDigestPause), nil); err != nil {
			return err
		}
		start = time.Now()
		left = digestSliceBytes
	}
	return d.readError(it.Error())
}

// positionIn returns the last applied position visible to the reader.
func (d *DB) positionIn(from pebble.Reader) (change.LogPosition, error) {
	v, closer, err := from.Get([]byte(keyPosition))
	if errors.Is(err, pebble.ErrNotFound) {
		return change.LogPosition{}, nil
	}
	if err != nil {
		return change.LogPosition{}, d.readError(err)
	}
	p, err := decodePosition(v)
	if err = errors.Join(err, closer.Close()); err != nil {
		return change.LogPosition{}, d.readError(err)
	}
	if p.log == nil {
		return change.LogPosition{Seq: uint64(p.pos), Time: p.time}, nil
	}
	return *p.log, nil
}
