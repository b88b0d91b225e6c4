package storage

import (
	"context"
	"time"
)

// When asked to flush or compact, Pebble "rotates": it starts a new in-memory write buffer (memtable) and a new WAL
// file. The old memtable then waits to be flushed.
//
// On a full disk, the flush may never finish, so each rotation adds another waiting memtable. Once MaxMemTables are
// waiting, all commits stall, including the deletes that would free space. This package therefore avoids rotating while
// a flush is pending, or when a new WAL file would not fit.

// mayRotate reports whether it is safe to request a flush or compaction.
func (d *DB) mayRotate() bool {
	if d.events.flushing.Load() {
		return false
	}
	usage, err := d.opts.FS.GetDiskUsage(d.opts.Dir)
	// Require enough free space for a new WAL file and for the tables that the flush will write. Those tables are
	// estimated at a fraction of the current WAL's size, because tables are compressed and omit deleted data.
	return err != nil || usage.AvailBytes >= logAheadBytes+d.pebble.Metrics().WAL.Size/rotateLogShare
}

// awaitRotation waits until a flush or compaction can safely be requested. It gives up and returns false after
// rotateWait, when ctx is canceled, or when the database stops.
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
