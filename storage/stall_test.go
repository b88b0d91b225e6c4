package storage

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

func TestHungReadIsADiskStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hung atomic.Bool
		released := make(chan struct{})
		d := openForTest(t, small(Options{FS: faulty(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if hung.Load() && op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".sst") {
				<-released
			}
			return nil
		}))}))
		mustCommit(t, d, put(ref(1, 1), body(1)))
		if err := d.pebble.Flush(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()

		hung.Store(true)
		var reader sync.WaitGroup
		reader.Go(func() { seqs(t, d, 1) })
		time.Sleep(time.Second)
		if got := d.DiskStall(); got != time.Second {
			t.Errorf("DiskStall = %v during the read, want 1s", got)
		}
		close(released)
		reader.Wait()
		synctest.Wait()
		if got := d.DiskStall(); got != 0 {
			t.Errorf("DiskStall = %v after the read, want 0", got)
		}
	})
}
