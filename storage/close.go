package storage

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Stalled returns how long the oldest uncommitted change has been waiting, or 0 if there is none. On a
// completely full disk, commits stall until space is freed.
func (d *DB) Stalled() time.Duration {
	if began := d.applied.began.Load(); began > 0 {
		return time.Since(d.openedAt) - time.Duration(began)
	}
	return d.pipe.waiting()
}

// DiskStall returns the age of the oldest WAL fsync or read of a table that has not returned, or 0 if there is none.
func (d *DB) DiskStall() time.Duration {
	stall := d.guard.reads.Oldest()
	if began := d.guard.syncBegan.Load(); began != nil {
		stall = max(stall, time.Since(*began))
	}
	return stall
}

// BeginShutdown signals that the process is about to exit. It may be called at any time.
//
// From then on, a commit that stalls for a few seconds (closeDrainWait) marks the database as failed, so that the
// commit cannot block the exit.
func (d *DB) BeginShutdown() {
	d.shuttingDown.Store(true)
	go d.failOnStall()
}

func (d *DB) failOnStall() {
	began := time.Now()
	for {
		select {
		case <-time.After(stallPollDelay):
		case <-d.failed:
			return
		case <-d.guard.closed:
			return // Close was called, and it applies its own timeout
		}
		if min(d.Stalled(), time.Since(began)) >= d.drainWait {
			d.guard.abandon(fmt.Errorf("shutdown: commits stalled for %v", d.drainWait))
		}
	}
}

// Close waits for submitted changes, marks the database as cleanly closed and closes it. Call it once, after the last
// Submit.
//
// Close returns an error if the database has failed or if commits stall for longer than closeDrainWait. The directory
// may then stay locked until the process exits.
//
// If BeginShutdown has been called, Close waits only a few seconds (closeShutdownWait) for a running compaction. It
// then gives up on the compaction, returns nil and leaves the directory locked.
func (d *DB) Close() error {
	close(d.guard.closed)
	drained := make(chan struct{})
	done := make(chan error, 1)
	go func() {
		d.pipe.drain()
		close(drained)
		done <- d.finish()
	}()
	deadline := time.NewTimer(d.drainWait)
	defer deadline.Stop()
	select {
	case <-drained:
	case <-deadline.C:
		d.guard.abandon(fmt.Errorf("close: commits stalled for %v", d.drainWait))
	}
	var overdue <-chan time.Time
	if d.shuttingDown.Load() {
		overdue = time.After(closeShutdownWait)
	}
	select {
	case err := <-done:
		return err
	case <-overdue:
		if d.markedClean.Load() {
			d.log.Warn("storage closed without waiting for a running compaction")
			return nil
		}
		d.guard.abandon(fmt.Errorf("close: database did not finish closing within %v", closeShutdownWait))
		<-d.failed
		return d.failure
	case <-d.guard.blocked:
		// A storage goroutine is blocked, so d.finish may never return. Return the database's failure without waiting
		// for d.finish.
		<-d.failed
		return d.failure
	}
}

// MarkUnclean makes the next Open report an unclean shutdown. Call it before Close if the database was opened after a
// crash, and no engine has recovered it.
func (d *DB) MarkUnclean() { d.unclean = true }

func (d *DB) finish() error {
	d.pipe.stop(change.ErrStopped)
	d.pipe.running.Wait()
	d.interval.close()
	d.shrinker.close()
	d.watch.close()
	d.reclaim.close()
	d.backlogs.close()
	err := d.pauseWrites() // if a checkpoint is being created, this waits for it
	if err == nil {
		d.guard.deferSync.Store(false)
		d.flushForClose()
		if !d.unclean {
			err = d.pebble.Set([]byte(keyClean), []byte{cleanVersion}, d.syncOptions())
		}
		if err = errors.Join(err, d.guard.tracker.sync()); err != nil {
			err = fmt.Errorf("mark database as closed: %w", err)
		}
		d.markedClean.Store(err == nil)
		d.resumeWrites()
	}
	d.readers.Lock()
	return errors.Join(err, d.closePebble(), d.guard.tracker.close(), d.lock.Close())
}

// flushForClose flushes the memtables, so that the next Open has less of the WAL to replay. It does nothing if the WAL
// is small or the flush could stall.
func (d *DB) flushForClose() {
	if d.opts.Memory || d.watch.isFull() || !d.mayRotate() || d.pebble.Metrics().WAL.Size < minFlushOnCloseBytes {
		return
	}
	flushed, err := d.pebble.AsyncFlush()
	if err != nil {
		return
	}
	deadline := time.NewTimer(flushOnCloseWait)
	defer deadline.Stop()
	select {
	case <-flushed:
	case <-deadline.C:
	}
}
