package storage

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/inflight"
	"github.com/leasemq/broker/internal/printable"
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

	compactionBlocked  chan struct{} // tells closePebble that a compaction is blocked; see blockCompaction
	blockedCompactions atomic.Int32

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
		// Only a standalone node needs manual repair. A cluster node restores itself from a peer.
		if !d.opts.Replicated {
			err = fmt.Errorf("%w; stop the broker, then restore a backup or run %s",
				err, printable.Hint("broker", "store", "salvage", "--", d.opts.Dir, "OUT"))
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
		unpaced += n
		if unpaced < scrubSliceBytes {
			return nil
		}
		pause := time.Duration(unpaced) * time.Second / scrubBytesPerSecond
		unpaced = 0
		return d.pause(context.Background(), pause, nil)
	}
	wait := scrubStartDelay
	for d.pause(context.Background(), wait, nil) == nil && d.Damage() == nil && d.beginRead() {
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

// blockCompaction blocks a compaction that has found damage, and never returns.
//
// Such a compaction cannot succeed, and Pebble v2.1 panics if it was removing a deletion marker (SINGLEDEL) at that
// moment. The same compaction runs after each restart, so the node could never recover.
//
// A compaction holds no lock while it reads, so the database stays usable. Its memory and open files are not released
// until the process exits. It also keeps its input tables, so no other compaction reads them.
func (d *DB) blockCompaction() {
	d.damage.blockedCompactions.Add(1)
	d.damage.compactionBlocked <- struct{}{}
	select {}
}

// compactionConcurrency returns the range of the number of concurrent compactions. Blocked compactions do not count,
// or one of them could stop the compaction of all intact tables.
func (d *DB) compactionConcurrency() (lower, upper int) {
	blocked := int(d.damage.blockedCompactions.Load())
	return blocked + 1, blocked + min(max(1, runtime.GOMAXPROCS(0)/2), maxCompactions)
}

// closePebble closes Pebble without hanging on a compaction that is stuck in blockCompaction.
//
// Pebble's Close waits for all compactions, so it never returns if one is stuck. In that case, closePebble returns
// without waiting for it. Pebble's remaining goroutines are then denied access to the directory; see blockIfDetached.
func (d *DB) closePebble() error {
	done := make(chan error, 1)
	go func() { done <- d.pebble.Close() }()
	select {
	case err := <-done:
		return err
	case <-d.damage.compactionBlocked:
		d.guard.detached.Store(true)
		return d.lock.Close() // release the directory lock on behalf of Pebble, which will never do so
	}
}

// blockIfDetached blocks forever if closePebble has given up waiting for Pebble to close. Pebble's goroutines may still
// be running at that point. They must not touch the directory, because it may now hold another store.
//
// It also blocks if a shared directory has been replaced, because another broker may have locked the new one.
func (g *guardFS) blockIfDetached() {
	if g.shared != nil {
		if err := g.shared.CheckPath(); err != nil {
			g.failAndBlock(err)
		}
	}
	if g.detached.Load() {
		select {}
	}
}

// Open implements vfs.FS.
func (g *guardFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	g.blockIfDetached()
	defer g.reads.End(g.reads.Begin())
	f, err := g.FS.Open(name, options...)
	if err == nil && strings.HasSuffix(name, ".sst") {
		f = tableFile{f, &g.reads}
	}
	return f, err
}

// tableFile wraps a table file so that Pebble treats a bad sector or a truncated file as damage. In both cases, ReadAt
// returns pebble.ErrCorruption.
type tableFile struct {
	vfs.File
	reads *inflight.Set // for DB.DiskStall
}

func (f tableFile) ReadAt(b []byte, offset int64) (int, error) {
	defer f.reads.End(f.reads.Begin())
	n, err := f.File.ReadAt(b, offset)
	if n < len(b) && isUnreadable(err) {
		err = fmt.Errorf("%w: read at offset %d: %v", pebble.ErrCorruption, offset, err)
	}
	return n, err
}
