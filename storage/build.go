package storage

import (
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
)

const (
	buildBatchBytes = 1 << 20
	// buildFreeBytes leaves room for the largest value, in the WAL and in a table, so that no write waits for space.
	buildFreeBytes = 2*largestValueBytes + reserveSlack
)

// Raw reads the keys and values of a closed store of any format. It writes nothing to the directory, which the caller
// must have locked.
type Raw struct{ db *pebble.DB }

// OpenRaw opens the store in dir, including the changes that are only in its WAL.
func OpenRaw(fs vfs.FS, dir string) (*Raw, error) {
	db, err := openReadOnly(fs, dir)
	if err != nil {
		return nil, err
	}
	return &Raw{db}, nil
}

// Scan visits the keys that have the given prefix, in order, until visit fails. The slices are valid only during the call.
func (r *Raw) Scan(prefix string, visit func(key, value []byte) error) error {
	var bounds pebble.IterOptions
	if prefix != "" {
		bounds.LowerBound = []byte(prefix)
		bounds.UpperBound = successor([]byte(prefix))
	}
	it, err := r.db.NewIter(&bounds)
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var value []byte
		if value, err = it.ValueAndErr(); err == nil {
			err = visit(it.Key(), value)
		}
	}
	return errors.Join(err, openError(it.Close()))
}

// Close releases the store.
func (r *Raw) Close() error { return r.db.Close() }

// Build creates a standalone store in o.Dir from the keys and values that fill passes to put, in any order. They must be
// as FORMAT.md describes. Unless clean is set, the next Open reports an unclean shutdown.
//
// The store is durable once Build succeeds. The error wraps change.ErrDiskFull if the disk has no room for it.
func Build(ctx context.Context, o Options, clean bool, fill func(put func(key, value []byte) error) error) (err error) {
	o.Profile = copyProfile()
	o = o.withDefaults()
	checkRoom := func() error {
		if usage, err := o.FS.GetDiskUsage(o.FS.PathDir(o.Dir)); err == nil && usage.AvailBytes < buildFreeBytes {
			return fmt.Errorf("%w: less than %d MiB are free", change.ErrDiskFull, buildFreeBytes>>20)
		}
		return ctx.Err()
	}
	if err := checkRoom(); err != nil {
		return err
	}
	d, _, err := Open(o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	defer context.AfterFunc(ctx, d.BeginShutdown)()
	if !clean {
		d.MarkUnclean()
	}
	batch := d.pebble.NewBatch()
	commit := func() error {
		if err := checkRoom(); err != nil {
			return err
		}
		if err := d.applyRaw(batch); err != nil {
			return err
		}
		batch = d.pebble.NewBatch()
		return nil
	}
	err = fill(func(key, value []byte) error {
		if err := batch.Set(key, value, nil); err != nil || batch.Len() < buildBatchBytes {
			return err
		}
		return commit()
	})
	if err != nil {
		return err
	}
	return commit()
}

// applyRaw durably writes and closes a batch.
func (d *DB) applyRaw(batch *pebble.Batch) error {
	return d.unlessFailed(func() error { return errors.Join(d.pebble.Apply(batch, pebble.Sync), batch.Close()) })
}

// unlessFailed makes a call to Pebble. It stops waiting once the database has failed, because the call may then block forever.
func (d *DB) unlessFailed(call func() error) error {
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case err := <-done:
		return err
	case <-d.failed:
		return d.failure
	}
}
