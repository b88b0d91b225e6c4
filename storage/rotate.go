package storage

import (
	"context"
	"errors"
	"syscall"
	"time"
)

// Requesting a flush or compaction makes Pebble rotate: it starts a new memtable and a new WAL file. Once MaxMemTables
// memtables are waiting to be flushed, all commits stall, including deletes. On a full disk a flush can stay pending
// indefinitely, so this package avoids rotating while one is pending or there is no space for a new WAL file.

// mayRotate reports whether it is safe to request a flush or compaction.
func (d *DB) mayRotate() bool {
	if d.events.flushing.Load() {
		return false
	}
	usage, err := d.opts.FS.GetDiskUsage(d.opts.Dir)
	// A flush needs only a fraction of the WAL's size, because tables are compressed and omit deleted data.
	return err != nil || usage.AvailBytes >= logAheadBytes+d.pebble.Metrics().WAL.Size/rotateLogShare
}

// awaitRotation waits up to rotateWait for mayRotate to become true, and reports whether it did.
func (d *DB) awaitRotation(ctx context.Context) bool {
	deadline := time.Now().Add(rotateWait)
	for !d.mayRotate() {
		select {
		case <-time.After(rotatePollDelay):
		case <-ctx.Done():
			return false
		case <-d.guard.closed:
			return false
		case <-d.failed:
			return false
		}
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

// isNoSpace reports whether err indicates a full disk or an exceeded quota.
func isNoSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
