package storage

import (
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/internal/errmatch"
)

// fileOnFullDisk rejects every write and counts the calls to Close.
type fileOnFullDisk struct {
	vfs.File
	closes int
}

func (f *fileOnFullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

func (f *fileOnFullDisk) Close() error {
	f.closes++
	return f.File.Close()
}

func TestTableIsClosedOnceAfterRunningOutOfSpace(t *testing.T) {
	for name, fail := range map[string]func(vfs.File) error{
		"write": func(f vfs.File) error { _, err := f.Write(make([]byte, tableWriteBytes)); return err },
		"sync":  vfs.File.Sync,
		"close": nil,
	} {
		created, err := vfs.NewMem().Create("000001.sst", vfs.WriteCategoryUnspecified)
		noError(t, err)
		file := &fileOnFullDisk{File: created}
		table := vfs.NewSyncingFile(newTableWriter(file), vfs.SyncingFileOptions{}) // Pebble wraps each table like this
		_, err = table.Write([]byte("buffered"))
		noError(t, err)
		if fail != nil && !errmatch.NoSpace(fail(table)) {
			t.Errorf("%s did not report the full disk", name)
		}
		if err := table.Close(); !errmatch.NoSpace(err) || file.closes != 1 {
			t.Errorf("failed %s: Close returned %v and closed the file %d times, want ENOSPC and once", name, err, file.closes)
		}
	}
}
