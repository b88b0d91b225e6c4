// Package fsync makes file system changes durable.
package fsync

import (
	"errors"
	"os"
)

// Dir makes the creation, renaming and removal of a directory's entries durable.
func Dir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
