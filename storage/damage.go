package storage

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
)

// The scrub reads all tables in the background to find damage in data that no client is reading.
const (
	scrubStartDelay     = time.Second
	scrubBytesPerSecond = 16 << 20
	scrubSliceBytes     = 1 << 20 // bytes read between pauses
	// After each pass, the scrub sleeps for scrubIdleFactor times as long as the pass took. The sleep lasts at least
	// minScrubInterval and at most maxScrubInterval.
	scrubIdleFactor  = 100
	minScrubInterval = 10 * time.Minute
	maxScrubInterval = 24 * time.Hour
)

// damage records the first corruption found in an open database. It also holds the counters of the scrub, the
// background task that verifies checksums.
type damage struct {
	once  sync.Once
	found chan struct{}
	err   error // set before the found channel is closed

	compactionBlocked chan struct{} // tells closePebble that a compaction is blocked; see blockDoomedCompaction

	scrubbedBytes, scrubPasses atomic.Uint64
}

// Damaged returns a channel that is closed when a read, compaction, checkpoint or scrub finds damage. The
// database stays open and its intact data stays readable, but it refuses to create checkpoints.
func (d *DB) Damaged() <-chan struct{} { return d.damage.found }

// Damage returns the first damage found, as an error that wraps change.ErrCorrupt, or nil if there is none.
func (d *DB) Damage() error {
	select {
	case <-d.damage.found:
		return d.damage.err
	default:
		return nil
	}
}

// markDamaged records and logs the first damage found. It may be called under Pebble's locks.
func (d *DB) markDamaged(err error) {
	d.damage.once.Do(func() {
		if !errors.Is(err, change.ErrCorrupt) {
			err = corruptf("%w", err)
		}
		if !d.opts.Replicated { // only a standalone node needs manual repair; a cluster node restores itself from a peer
			err = fmt.Errorf("%w; stop the broker, then restore a backup or run 'broker store salvage %s OUT'", err, d.opts.Dir)
		}
		d.log.Error("store is damaged", "error", err.Error())
		d.events.corruptions.CompareAndSwap(0, 1)
		d.damage.err = err
		close(d.damage.found)
	})
}

// scrub periodically verifies the checksums of all tables. It stops when the database is closed, fails or is found to
// be damaged.
func (d *DB) scrub() {
	unpaced := 0
	pace := func(n int) error {
		d.damage.scrubbedBytes.Add(uint64(n))
		if unpaced += n; unpaced < scrubSliceBytes {
			return nil
		}
		pause := time.Duration(unpaced) * time.Second / scrubBytesPerSecond
		unpaced = 0
		return d.pause(context.Background(), pause, nil)
	}
	for wait := scrubStartDelay; d.pause(context.Background(), wait, nil) == nil && d.Damage() == nil && d.beginRead(); {
		began := time.Now()
		err := d.readError(verifyTables(d.pebble, d.opts.FS, d.opts.Dir, pace))
		d.endRead()
		if err == nil {
			d.damage.scrubPasses.Add(1)
		} else if d.Damage() == nil && !errors.Is(err, change.ErrStopped) {
			d.log.Warn("storage scrub failed; retrying later", "error", err.Error())
		}
		wait = min(max(scrubIdleFactor*time.Since(began), minScrubInterval), maxScrubInterval)
	}
}
