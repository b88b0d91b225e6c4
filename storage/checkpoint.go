package storage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// Checkpoint writes a copy of the database as it is now into dir, which must not
// exist, while it is in use, and returns the position of what was applied last,
// which the copy goes on from. On the same file system tables are hard links.
// Commits wait while the links are made and the log is copied. A database opened
// from the copy counts as not cleanly closed. On a full disk, or one that becomes
// full meanwhile, the error is change.ErrDiskFull.
func (d *DB) Checkpoint(dir string) (change.LogPosition, error) {
	if d.opts.Memory {
		return change.LogPosition{}, fmt.Errorf("checkpoint: %w: a database in memory has none", errors.ErrUnsupported)
	}
	if !d.enter() {
		return change.LogPosition{}, change.ErrStopped
	}
	type made struct {
		at  change.LogPosition
		err error
	}
	ended := make(chan made, 1)
	go func() {
		defer d.leave()
		at, err := d.checkpoint(dir)
		ended <- made{at, err}
	}()
	select {
	case m := <-ended:
		if m.err != nil {
			m.err = fmt.Errorf("checkpoint: %w", m.err)
		}
		return m.at, m.err
	case <-d.failed:
		// Pebble may be held for good by what failed.
		return change.LogPosition{}, d.failure
	}
}

func (d *DB) checkpoint(dir string) (change.LogPosition, error) {
	// What is flushed now need not be copied under the pause below.
	if err := d.flush(); err != nil {
		return change.LogPosition{}, err
	}
	if err := d.pauseWrites(); err != nil {
		return change.LogPosition{}, err
	}
	defer d.resumeWrites()
	// From here on Pebble waits for space, if it needs some, and commits with it.
	if d.watch.isFull() {
		return change.LogPosition{}, change.ErrDiskFull
	}
	// A batch may be in although who applied it does not know yet.
	at, err := d.positionIn(d.pebble)
	if err != nil {
		return change.LogPosition{}, err
	}
	// Pebble copies the live log to its end, block by block. A block that is
	// written meanwhile would be in the copy in part, with whole ones behind it,
	// which the open of the copy refuses as damage.
	err = d.pebble.Checkpoint(dir, pebble.WithFlushedWAL())
	switch {
	case isNoSpace(err):
		return change.LogPosition{}, fmt.Errorf("%w: %w", change.ErrDiskFull, err)
	case err != nil:
		return change.LogPosition{}, d.readError(err)
	}
	return at, nil
}

// flush writes the memtables to tables and waits for it, but not for an earlier flush
// that takes long, nor on a full disk.
func (d *DB) flush() error {
	if d.watch.isFull() {
		return change.ErrDiskFull
	}
	if !d.awaitRotation(context.Background()) {
		return d.Err()
	}
	if err := d.pauseWrites(); err != nil {
		return err
	}
	flushed, err := d.pebble.AsyncFlush()
	d.resumeWrites()
	if err != nil {
		return err
	}
	for {
		select {
		case <-flushed:
			return nil
		case <-d.guard.closed:
			return change.ErrStopped
		case <-d.failed:
			return d.failure
		case <-time.After(fullCheckDelay):
			if d.watch.isFull() {
				return change.ErrDiskFull
			}
		}
	}
}

// pauseWrites keeps everybody else from writing to Pebble's log. It fails when
// the database has failed: who held the log then may never give it back.
func (d *DB) pauseWrites() error {
	select {
	case d.writing <- struct{}{}:
	case <-d.failed:
		return d.failure
	}
	if err := d.Err(); err != nil {
		d.resumeWrites()
		return err
	}
	return nil
}

func (d *DB) resumeWrites() { <-d.writing }
