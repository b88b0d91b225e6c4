package storage

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
)

func TestBadSectorCountsAsDamage(t *testing.T) {
	dir := t.TempDir()
	d, _ := mustOpen(t, Options{Dir: dir})
	mustCommit(t, d, put(ref(1, 1), make([]byte, recordBlockBytes)))
	mustCommit(t, d, put(ref(1, 2), body(2)))
	number := d.guard.tracker.snapshot()[1].num
	wal := fmt.Sprintf("%06d.log", number)
	noError(t, d.Close())

	badFirstSector := func(name string) vfs.FS {
		return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if strings.HasSuffix(op.Path, name) && op.Offset == 0 && (op.Kind == errorfs.OpFileRead || op.Kind == errorfs.OpFileReadAt) {
				return syscall.EIO
			}
			return nil
		}))
	}
	for name, want := range map[string]error{wal: change.ErrCorrupt, "MANIFEST-000001": change.ErrCorrupt, syncedName: nil} {
		if _, err := inspect(badFirstSector(name), dir); !errors.Is(err, want) {
			t.Errorf("bad sector in %s: got %v, want %v", name, err, want)
		}
	}
	records := 0
	_, err := scanRecords(badFirstSector(wal), filepath.Join(dir, wal), number, func(logRecord) { records++ })
	if records == 0 || !errors.Is(err, syscall.EIO) {
		t.Errorf("got %d records and error %v, want the records after the bad sector and EIO", records, err)
	}
}
