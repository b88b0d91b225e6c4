package storage

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/internal/wait"
)

// pebbleLogger adapts slog to pebble.Logger.
type pebbleLogger struct {
	log   *slog.Logger
	guard *guardFS
}

// Infof logs at debug level, because Pebble's informational messages are too detailed for operators.
func (l pebbleLogger) Infof(format string, args ...any) {
	if l.log.Enabled(context.Background(), slog.LevelDebug) {
		l.log.Debug(fmt.Sprintf(format, args...), "source", "pebble")
	}
}

// Errorf implements pebble.Logger.
func (l pebbleLogger) Errorf(format string, args ...any) {
	l.log.Error(plainError{fmt.Errorf(format, args...)}.Error(), "source", "pebble")
}

// Fatalf implements pebble.Logger. It must not return, because Pebble cannot safely continue after a fatal error.
// Instead of exiting the process, Fatalf marks the database as failed and blocks forever.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	l.guard.failAndBlock(plainError{fmt.Errorf("pebble: "+format, args...)})
}

// events holds counters updated by Pebble event handlers.
type events struct {
	backgroundErrors atomic.Uint64
	corruptions      atomic.Uint64 // corrupt blocks or records encountered
	misusedDeletes   atomic.Uint64 // SingleDelete calls whose key was not written exactly once
	stalls           atomic.Uint64
	flushing         atomic.Bool  // a flush is running or waiting to be retried
	logged           atomic.Int64 // time of the last logged background error, relative to openedAt
}

// markFlushOrCompaction marks the calling goroutine, which Pebble has started for one flush or compaction. Pebble calls
// event handlers synchronously, so later handlers can tell these goroutines from all others.
//
// The mark is the runtime's panic-on-fault setting, which is the only per-goroutine value that a program can both set
// and read. It does no harm: nothing recovers a panic on these goroutines, so a memory fault still ends the process.
// Other code in this package that changes the setting must restore it. TestCompactingDeletesOverDamageDoesNotPanic fails
// if Pebble stops calling the handlers on the job's own goroutine.
func markFlushOrCompaction() { debug.SetPanicOnFault(true) }

// inFlushOrCompaction reports whether the calling goroutine has called markFlushOrCompaction.
func inFlushOrCompaction() bool {
	marked := debug.SetPanicOnFault(false)
	debug.SetPanicOnFault(marked)
	return marked
}

// listener returns the Pebble event handlers. They run under Pebble's locks, so they must not block or call
// Pebble.
func (d *DB) listener() *pebble.EventListener {
	wake := d.watch.wake
	return &pebble.EventListener{
		BackgroundError: d.backgroundError,
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			d.events.corruptions.Add(1)
			d.markDamaged(fmt.Errorf("%s: %w", info.Path, info.Details))
			if inFlushOrCompaction() { // a flush reads no tables
				d.blockCompaction()
			}
		},
		WriteStallBegin: func(info pebble.WriteStallBeginInfo) {
			d.events.stalls.Add(1)
			d.log.Debug("storage write stall", "reason", info.Reason)
		},
		PossibleAPIMisuse: func(info pebble.PossibleAPIMisuseInfo) {
			// Pebble calls this handler when SingleDelete seems to have been used on a key that was not written exactly
			// once. This can be a false alarm, because Pebble also calls the handler if a range deletion had already
			// removed the key.
			d.events.misusedDeletes.Add(1)
			d.log.Warn("storage delete did not match exactly one record",
				"kind", info.Kind, "key", fmt.Sprintf("%x", info.UserKey))
		},
		FlushBegin: func(pebble.FlushInfo) {
			markFlushOrCompaction()
			d.events.flushing.Store(true)
		},
		FlushEnd: func(info pebble.FlushInfo) {
			// A flush that ran out of disk space or file descriptors still counts as running, because Pebble retries
			// such a flush.
			d.events.flushing.Store(isExhausted(info.Err))
			if info.Err == nil {
				d.guard.flushed()
				d.backlogs.wake()
				d.shrinker.wake() // the new tables may hold data that was deleted during the flush
			}
			wake()
		},
		CompactionBegin: func(pebble.CompactionInfo) { markFlushOrCompaction() },
		CompactionEnd:   func(pebble.CompactionInfo) { wake() },
		TableDeleted:    func(pebble.TableDeleteInfo) { wake() },
		ManifestCreated: func(pebble.ManifestCreateInfo) { d.guard.tracker.switchManifest() },
		WALDeleted:      func(pebble.WALDeleteInfo) { wake() },
	}
}

func (d *DB) backgroundError(err error) {
	if isCorruption(err) {
		d.markDamaged(err)
	}
	d.guard.pauseFlush.Store(true)
	select {
	case <-d.guard.flushDone:
	default:
	}
	d.guard.pauseCompaction.Store(true)
	d.events.backgroundErrors.Add(1)
	now := int64(time.Since(d.openedAt))
	last := d.events.logged.Load()
	if (last == 0 || now-last >= int64(backgroundErrorLogDelay)) && d.events.logged.CompareAndSwap(last, now) {
		d.log.Error("storage flush or compaction failed; retrying", "error", plainError{err}.Error())
	}
	// Slow down Pebble's table statistics collector, which otherwise retries an unreadable table in a busy loop.
	// Flushes and compactions must not sleep here, because they hold Pebble's lock. They pause in guardFS.Create. Only a
	// flush that fails before it has begun is unmarked, and it then also delays writes.
	if !inFlushOrCompaction() {
		wait.For(d.guard.closed, spaceRetryDelay)
	}
}
