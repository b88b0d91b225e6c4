package storage

import (
	"errors"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
)

// A stalled commit must not keep the process from exiting.
func TestShutdownFailsStalledCommits(t *testing.T) {
	full := fullDisk(syscall.ENOSPC, ".log", errorfs.OpFileWrite)
	fs := vfs.NewCrashableMem()
	d, _ := mustOpen(t, small(Options{FS: faulty(fs, full)}))
	d.drainWait = 10 * time.Millisecond
	mustCommit(t, d, put(ref(1, 1), body(1)))
	full.set(true)
	var a commitResults
	a.submit(d, changeOf(put(ref(1, 2), body(2))))
	time.Sleep(5 * d.drainWait)
	if d.Err() != nil || d.Stalled() < 5*d.drainWait {
		t.Errorf("before shutdown, Stalled() = %v and Err() = %v; want a long stall and no error", d.Stalled(), d.Err())
	}
	d.BeginShutdown()
	a.all.Wait()
	if !errors.Is(a.errs[0], change.ErrStopped) {
		t.Errorf("unexpected commit result: %v", a.errs[0])
	}
	if err := d.Close(); !errors.Is(err, change.ErrStopped) {
		t.Errorf("close returned %v, want ErrStopped", err)
	}
	d = openForTest(t, Options{FS: fs.CrashClone(vfs.CrashCloneCfg{})})
	if got := seqs(t, d, 1); !slices.Equal(got, []change.Seq{1}) {
		t.Errorf("unexpected messages: %v", got)
	}
}

// After BeginShutdown, Close does not wait for a slow compaction.
func TestShutdownDoesNotWaitForCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var held atomic.Bool
		release := make(chan struct{})
		d, _ := mustOpen(t, small(Options{FS: &countingFS{FS: vfs.NewMem(), create: func(category vfs.DiskWriteCategory) {
			if category == "pebble-compaction" {
				held.Store(true)
				<-release
			}
		}}}))
		for i := change.Seq(1); !held.Load(); i++ {
			mustCommit(t, d, put(ref(change.QID(i%7), i), make([]byte, 2000)))
		}
		d.BeginShutdown()
		began := time.Now()
		if err := d.Close(); err != nil || time.Since(began) > 5*time.Second {
			t.Errorf("Close took %v and returned %v, want success within 5s", time.Since(began), err)
		}
		close(release)
	})
}
