//go:build !unix

package storage

import (
	"io"
	"os"
)

// lockShared opens an existing lock file. On Windows, keeping the file open is enough to lock the database, because
// Pebble cannot take its own lock unless it has exclusive access to the file.
func lockShared(path string) (io.Closer, error) { return os.Open(path) }
