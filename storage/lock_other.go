//go:build !unix

package storage

import (
	"io"
	"os"
)

// lockShared opens an existing lock file. On Windows, that conflicts with Pebble's exclusive open.
func lockShared(path string) (io.Closer, error) { return os.Open(path) }
