//go:build !unix

package storage

import (
	"io"
	"os"
)

// lockShared opens an existing lock file. On Windows, this acts as a lock, because Pebble needs exclusive access to the
// file.
func lockShared(path string) (io.Closer, error) { return os.Open(path) }
