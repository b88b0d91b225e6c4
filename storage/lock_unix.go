//go:build unix

package storage

import (
	"errors"
	"io"
	"os"
	"syscall"
)

// lockShared takes a read lock on an existing file. It works on a read-only file system.
func lockShared(path string) (io.Closer, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_RDLCK}); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
