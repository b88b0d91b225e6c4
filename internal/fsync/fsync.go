// Package fsync makes file system changes durable.
package fsync

import (
	"errors"
	"os"
	"runtime"
)

// Dir calls fsync on a directory, so that the creation, renaming or removal of its files survives a crash.
//
// On Windows, Dir does nothing, because syncing a directory fails there with "access denied". Pebble does the same.
func Dir(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
