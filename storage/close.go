package storage

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Stalled returns for how long the oldest Change has been waiting to be committed; 0 if
// none is. On a disk without any space that may be as long as there is none.
func (d *DB) Stalled() time.Duration {
	if began := d.applied.began.Load(); began > 0 {
		return time.Since(d.openedAt) - time.Duration(began)
	}
	return d.pipe.waiting()
}

// BeginShutdown says that the process is about to end. From now on the database fails when a
// Change has to wait for closeDrainWait: who waits for it would else keep the process
// from ending. It may be called at any time.
func (d *DB) BeginShutdown() {
	d.ending.Store(true)
	go d.endStalls()
}

func (d *DB) endStalls() {
	began := time.Now()
	for {
		select {
		case <-time.After(stallPollDelay):
		case <-d.failed:
			return
		case <-d.guard.closed:
			return // Close has a bound of its own
		}
		if min(d.Stalled(), time.Since(began)) >= d.drainWait {
			d.guard.abandon(fmt.Errorf("end: commits are stalled since %v", d.drainWait))
		}
	}
}

// Close waits for what was submitted, marks the database as cleanly closed and
// closes it. It is called once, when nobody submits any more. After a failure,
// or if commits stay stalled for closeDrainWait, it returns the failure; see the
// package comment for what it then leaves behind. After BeginShutdown it leaves the same
// behind, without an error, if only compactions take long.
func (d *DB) Close() error {
	close(d.guard.closed)
	drained, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		d.pipe.drain()
		close(drained)
		ended <- d.finish()
	}()
	late := time.NewTimer(d.drainWait)
	defer late.Stop()
	select {
	case <-drained:
	case <-late.C:
		d.guard.abandon(fmt.Errorf("close: commits are stalled since %v", d.drainWait))
	}
	var overdue <-chan time.Time
	if d.ending.Load() {
		overdue = time.After(closeEndWait)
	}
	select {
	case err := <-ended:
		return err
	case <-overdue:
		if d.marked.Load() {
			d.log.Warn("storage is closed but for a compaction, which the end of the process interrupts")
			return nil
		}
		d.guard.abandon(fmt.Errorf("close: still busy after %v", closeEndWait))
		<-d.failed
		return d.failure
	case <-d.guard.wedged:
		// finish may be held for good by what was wedged.
		<-d.failed
		return d.failure
	}
}

func (d *DB) finish() error {
	d.pipe.stop(change.ErrStopped)
	d.pipe.running.Wait()
	d.interval.close()
	d.watch.close()
	d.reclaim.close()
	err := d.pauseWrites() // a checkpoint may be under way
	if err == nil {
		d.flushForClose()
		if !d.unclean {
			err = d.pebble.Set([]byte(keyClean), []byte{cleanVersion}, d.durably())
		}
		if err != nil {
			err = fmt.Errorf("mark database as closed: %w", err)
		}
		d.marked.Store(err == nil)
		d.resumeWrites()
	}
	d.readers.Lock()
	return errors.Join(err, d.pebble.Close(), d.lock.Close())
}

// flushForClose spares the next open a long replay, if it can be done quickly.
func (d *DB) flushForClose() {
	if d.opts.Memory || d.watch.isFull() || !d.mayRotate() || d.pebble.Metrics().WAL.Size < minFlushOnCloseBytes {
		return
	}
	flushed, err := d.pebble.AsyncFlush()
	if err != nil {
		return
	}
	late := time.NewTimer(flushOnCloseWait)
	defer late.Stop()
	select {
	case <-flushed:
	case <-late.C:
	}
}
