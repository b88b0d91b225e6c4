package storage

import "github.com/cockroachdb/pebble/v2/vfs"

// sizedMemFS is an in-memory file system that reports a fixed size. The store then handles a lack of memory in the
// same way as a full disk.
type sizedMemFS struct {
	vfs.FS
	size uint64
}

// GetDiskUsage counts the files in dir as used space.
func (fs sizedMemFS) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	names, err := fs.List(dir)
	used := uint64(0)
	for _, name := range names {
		if info, err := fs.Stat(fs.PathJoin(dir, name)); err == nil { // a compaction may have deleted the file
			used += uint64(info.Size())
		}
	}
	return vfs.DiskUsage{TotalBytes: fs.size, UsedBytes: used, AvailBytes: fs.size - min(used, fs.size)}, err
}
