package storage

import (
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// applied says what came from the log.
type applied struct {
	began atomic.Int64 // the Apply that is under way, since the open; 0: none is

	mu      sync.Mutex
	at      change.LogPosition
	durable change.LogPosition
	digests digests
}

// checkOrigin refuses a database that was fed the other way: its copies, or its
// own history, would no longer be what the log says.
func (d *DB) checkOrigin(last position) error {
	switch {
	case last.log != nil && !d.opts.Replicated:
		return ErrReplicated
	case last.log == nil && d.opts.Replicated && last.pos > 0:
		return ErrStandalone
	case last.log != nil:
		d.applied.at, d.applied.durable = *last.log, *last.log
	}
	return nil
}

// Apply applies changes as one batch, whole or not at all, and with it the
// position at, which is above that of the batch before. It does not wait for an
// fsync. There may be no changes: the position alone moves. It takes one caller
// at a time, and does not use changes after it returns. After an error that is
// not change.ErrInvalidArgument the database has failed.
func (d *DB) Apply(at change.LogPosition, changes []*change.Change) error {
	if !d.opts.Replicated {
		return fmt.Errorf("apply: %w", ErrStandalone)
	}
	if err := d.Err(); err != nil {
		return err
	}
	if last := d.Applied(); at.Generation < last.Generation || at.Generation == last.Generation && at.Seq <= last.Seq {
		return fmt.Errorf("apply %d.%d: %d.%d is applied: %w", at.Generation, at.Seq, last.Generation, last.Seq, change.ErrInvalidArgument)
	}
	b, err := d.encodeAt(at, changes)
	if err != nil {
		d.fail(fmt.Errorf("encode record %d: %w", at.Seq, err))
		return d.Err()
	}
	d.applied.began.Store(max(int64(time.Since(d.openedAt)), 1))
	defer d.applied.began.Store(0)
	// A log that cannot be written holds that goroutine for good.
	ended := make(chan error, 1)
	ranges := d.encoder.ranges
	go func() { ended <- d.apply(b, ranges) }()
	select {
	case err = <-ended:
	case <-d.failed:
		return d.failure
	}
	if err != nil {
		d.fail(err)
		return d.Err()
	}
	d.applied.mu.Lock()
	d.applied.at = at
	d.snapshotForDigestsLocked()
	d.applied.mu.Unlock()
	if err := b.Close(); err != nil {
		d.fail(fmt.Errorf("close batch: %w", err))
		return d.Err()
	}
	return nil
}

func (d *DB) encodeAt(at change.LogPosition, changes []*change.Change) (*pebble.Batch, error) {
	size := batchOverhead
	for _, c := range changes {
		for i := range c.Edits {
			size += batchOverheadPerEdit + len(c.Edits[i].Key) + len(c.Edits[i].Value)
		}
	}
	b := d.pebble.NewBatchWithSize(size, d.batchOptions...)
	d.encoder.begin(b)
	for _, c := range changes {
		if err := d.encoder.change(c); err != nil {
			return nil, err
		}
		d.reclaim.note(c)
	}
	return b, d.encoder.position(position{pos: change.Pos(at.Seq), time: at.Time, log: &at})
}

// Applied returns the position of the newest batch, which readers see.
func (d *DB) Applied() change.LogPosition {
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	return d.applied.at
}

// Durable returns a position up to which a loss of power takes nothing.
func (d *DB) Durable() change.LogPosition {
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	return d.applied.durable
}

// SyncApplied makes all that is applied durable, and returns its position. In
// memory, where nothing is, it only returns it.
func (d *DB) SyncApplied() (change.LogPosition, error) {
	if !d.opts.Replicated {
		return change.LogPosition{}, fmt.Errorf("sync: %w", ErrStandalone)
	}
	if !d.enter() {
		return change.LogPosition{}, change.ErrStopped
	}
	defer d.leave()
	at := d.Applied()
	ended := make(chan error, 1)
	go func() { ended <- d.syncLog() }()
	select {
	case err := <-ended:
		if err != nil {
			return change.LogPosition{}, err
		}
	case <-d.failed:
		return change.LogPosition{}, d.failure
	}
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	if at.Generation > d.applied.durable.Generation || at.Seq > d.applied.durable.Seq {
		d.applied.durable = at
	}
	return at, nil
}

// syncLog fsyncs all that was written to the log of Pebble.
func (d *DB) syncLog() error {
	if d.opts.Memory {
		return nil
	}
	if err := d.pauseWrites(); err != nil {
		return err
	}
	defer d.resumeWrites()
	// A record without data is not stored, and syncs all that was written before.
	if err := d.pebble.LogData(nil, pebble.Sync); err != nil {
		d.fail(err)
		return d.Err()
	}
	return nil
}

// Adopt makes a database that has stood alone one that is fed from a replicated log
// from its next open on. It is at generation 0, which no log has: one has to begin with its
// state. It is durable when Adopt returns, and nothing may be committed afterwards.
func (d *DB) Adopt(term uint32) error {
	if d.opts.Replicated {
		return fmt.Errorf("adopt: %w", ErrReplicated)
	}
	at, err := d.positionIn(d.pebble)
	if err != nil {
		return fmt.Errorf("adopt: %w", err)
	}
	// Epochs go on from the terms, which stand in the sequences of messages.
	log := change.LogPosition{Epoch: term, Seq: max(at.Seq, 1), Time: at.Time}
	if _, err := rand.Read(log.Hash[:]); err != nil {
		return fmt.Errorf("adopt: %w", err)
	}
	p := position{pos: change.Pos(log.Seq), time: log.Time, log: &log}
	if err := d.pebble.Set([]byte(keyPosition), p.append(nil), d.durably()); err != nil {
		return fmt.Errorf("adopt: %w", err)
	}
	return nil
}

// MakeStandalone makes a database that was fed from a replicated log one that stands alone
// from its next open on, which goes on from what is applied. It is durable when
// MakeStandalone returns, and nothing may be applied afterwards. The database does not count
// as cleanly closed: nobody has ended the core that fed the log.
func (d *DB) MakeStandalone(term uint32) error {
	if !d.opts.Replicated {
		return fmt.Errorf("stand alone: %w", ErrStandalone)
	}
	at := d.Applied()
	b := d.pebble.NewBatch()
	err := errors.Join(
		// Terms go on from the epochs, which stand in the sequences of messages.
		b.Set([]byte(keyTerm), appendNumber(nil, termVersion, max(term, at.Epoch)), nil),
		b.Set([]byte(keyPosition), position{pos: change.Pos(max(at.Seq, 1)), time: at.Time}.append(nil), nil),
	)
	if err == nil {
		err = d.pebble.Apply(b, d.durably())
	}
	if err != nil {
		return fmt.Errorf("stand alone: %w", err)
	}
	d.unclean = true
	return b.Close()
}
