package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestOutputOfARunningCompactionDoesNotFillAStoreInMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 16 << 20
		d, _ := mustOpen(t, Options{Memory: true, MemoryBytes: size})
		output, err := d.opts.FS.Create(d.opts.FS.PathJoin(d.opts.Dir, "output"), vfs.WriteCategoryUnspecified)
		noError(t, err)
		_, err = output.Write(make([]byte, size*7/8))
		noError(t, err)
		noError(t, output.Close())
		time.Sleep(time.Minute)
		d.CheckSpace()
		synctest.Wait()
		if d.Metrics().DiskFull {
			t.Error("the empty store counts as full")
		}
		noError(t, d.Close())
	})
}
