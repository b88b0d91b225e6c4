//go:build unix

package storage

import (
	"io/fs"
	"syscall"
)

// allocatedBytes returns the disk space that a file occupies, if the file system tells.
func allocatedBytes(info fs.FileInfo) (n uint64, known bool) {
	const statBlockBytes = 512 // the unit of Stat_t.Blocks, whatever the file system's block size
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, false
	}
	return uint64(stat.Blocks) * statBlockBytes, true
}
