package storage

import (
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
)

// openUnflushable returns a database on a full disk with one memtable that cannot be flushed. Queue 1 holds
// messages 1 to 20.
func openUnflushable(t *testing.T) (d *DB, freeSpace func()) {
	t.Helper()
	fs := vfs.NewMem()
	full := fullDisk(syscall.ENOSPC, ".sst")
	d, _ = mustOpen(t, small(Options{FS: faulty(fs, full), MinFreeBytes: 10 << 20}))
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 20, TotalBytes: 1 << 30})
	for i := range change.Seq(20) {
		mustCommit(t, d, put(ref(1, i+1), body(i)))
	}
	full.set(true)
	for i := change.Seq(1); d.pebble.Metrics().MemTable.Count < 2; i++ {
		mustCommit(t, d, put(ref(2, i), make([]byte, 2000)))
	}
	return d, func() {
		full.set(false)
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 29, TotalBytes: 1 << 30})
	}
}

// Deletes must still commit while flushes are failing.
//
// Each flush request starts a new memtable, and commits stall when Pebble has too many unflushed memtables. Background
// work must therefore stop requesting flushes.
func TestDeletesCommitWhileFlushesFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, freeSpace := openUnflushable(t)
		for i := range change.Seq(20) {
			var a commitResults
			a.submit(d, changeOf(drop(ref(1, 7*i%20+1)))) // delete messages 1 to 20 in a scrambled order
			time.Sleep(3 * time.Second)
			a.mu.Lock()
			completed := len(a.errs)
			a.mu.Unlock()
			if completed == 0 {
				t.Errorf("delete %d is waiting for disk space, want it to commit", i+1)
				break
			}
		}
		freeSpace()
		time.Sleep(10 * time.Second)
		if n := len(seqs(t, d, 1)); n > 0 {
			t.Errorf("%d messages are left, want 0", n)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

// Purging a queue writes a range deletion, which normally triggers a flush and starts a new memtable. While flushes
// fail, repeated purges must not use up the memtables and stall writes.
func TestRangeDeletionsDoNotStallWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, freeSpace := openUnflushable(t)
		for i := range change.QID(5) {
			var a commitResults
			a.submit(d, changeOf(change.Edit{Kind: change.EditReapQueue, Ref: ref(2+i, 0)}))
			time.Sleep(2 * rangeDeleteFlushDelay)
			if n := d.Metrics().WriteStalls; n > 0 {
				t.Errorf("writes stalled after removing %d queues, want no stalls", i+1)
				break
			}
		}
		freeSpace()
		time.Sleep(10 * time.Second)
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

// A range deletion is flushed even if nothing else is written.
func TestDroppedRangeIsFlushed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := mustOpen(t, onMem())
		for range 2 {
			before := d.Metrics().Flushes
			mustCommit(t, d, put(ref(1, 1), body(1)))
			mustCommit(t, d, change.Edit{Kind: change.EditReapQueue, Ref: ref(1, 0)})
			time.Sleep(rangeDeleteFlushDelay + time.Second)
			if d.Metrics().Flushes == before {
				t.Error("the range deletion was not flushed")
			}
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

// A flush starts a new WAL file. If the disk has no space for that file, the database must postpone flushing deletes
// until space is freed.
func TestWALIsNotRotatedOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		d, _ := mustOpen(t, Options{FS: fs})
		mustCommit(t, d, put(ref(1, 1), body(1)))
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1000, TotalBytes: 1 << 30})
		time.Sleep(2 * watchDelay) // so that the next write triggers a disk check
		mustCommit(t, d, drop(ref(1, 1)))
		time.Sleep(4 * fullFlushDelay)
		if n := d.Metrics().Flushes; n > 0 {
			t.Errorf("%d flushes ran on a full disk, want 0", n)
		}
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 20, TotalBytes: 1 << 30})
		time.Sleep(2 * fullFlushDelay)
		if d.Metrics().Flushes == 0 {
			t.Error("no flush after space was freed")
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestCheckpointSucceedsWhilePublishesAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 30 << 20, TotalBytes: 1 << 30})
		d, _ := mustOpen(t, Options{FS: fs})
		mustCommit(t, d, put(ref(1, 1), body(1)))
		synctest.Wait()
		if !d.Metrics().DiskFull {
			t.Error("the disk does not count as full")
		}
		if _, err := d.Checkpoint("copy"); err != nil {
			t.Error(err)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestCheckpointFailsOnFullDisk(t *testing.T) {
	for name, fill := range map[string]func(fs *vfs.MemFS, full *failNth){
		"before":        func(fs *vfs.MemFS, _ *failNth) { fs.TestingSetDiskUsage(vfs.DiskUsage{TotalBytes: 1 << 30}) },
		"in the flush":  func(_ *vfs.MemFS, full *failNth) { full.set(true) },
		"while copying": func(_ *vfs.MemFS, full *failNth) { full.match = isCopy; full.set(true) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fs := vfs.NewMem()
				fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 29, TotalBytes: 1 << 30})
				full := fullDisk(syscall.ENOSPC, ".sst")
				d, _ := mustOpen(t, small(Options{FS: faulty(fs, full)}))
				mustCommit(t, d, put(ref(1, 1), body(1)))
				time.Sleep(time.Minute) // let the disk watcher go idle, so that it does not notice the disk filling up
				fill(fs, full)
				began := time.Now()
				if _, err := d.Checkpoint("copy"); !errors.Is(err, change.ErrDiskFull) || time.Since(began) > 2*time.Second {
					t.Errorf("Checkpoint took %v and returned %v, want ErrDiskFull within 2s", time.Since(began), err)
				}
				mustCommit(t, d, drop(ref(1, 1)))
				full.set(false)
				if err := d.Close(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func isCopy(op errorfs.Op) bool { return len(op.Path) > 4 && op.Path[:4] == "copy" }
