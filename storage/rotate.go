package storage

import (
	"context"
	"errors"
	"syscall"
	"time"
)

// A manual flush or compaction rotates the memtable and the WAL. Unflushed memtables count toward
// MaxMemTables, at which all commits stall, including deletes. Rotation is therefore avoided while a flush is
// pending, which can last as long as the disk is full, and when there is no space for a new WAL.

// mayRotate reports whether it is safe to request a flush or compaction.
func (d *DB) mayRotate() bool {
	if d.events.flushing.Load() {
		return false
	}
	usage, err := d.opts.FS.GetDiskUsage(d.opts.Dir)
	// The flushed tables are smaller than the WAL: they are compressed and omit deleted data.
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
