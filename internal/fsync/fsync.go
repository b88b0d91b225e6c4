// Package fsync makes file system changes durable.
package fsync

import (
	"errors"
	"os"
)

// Dir calls fsync on a directory, so that the creation, renaming or removal of its files survives a crash.
func Dir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
