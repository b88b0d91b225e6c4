//go:build unix

package storage

import (
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// mapFile maps the start of f into memory for writing. It returns nil if f cannot be mapped.
func mapFile(f vfs.File, size int) []byte {
	if f.Fd() == vfs.InvalidFd {
		return nil
	}
	b, _ := syscall.Mmap(int(f.Fd()), 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
	return b
}

func unmapFile(b []byte) error {
	if b == nil {
		return nil
	}
	return syscall.Munmap(b)
}
