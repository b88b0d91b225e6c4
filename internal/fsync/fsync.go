// Package fsync makes file system changes durable.
package fsync

import (
	"errors"
	"os"
)

// Dir calls fsync on a directory. If files in it were created, renamed or removed, those changes then survive a crash.
func Dir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
