//go:build !unix

package storage

import "io/fs"

func allocatedBytes(fs.FileInfo) (n uint64, known bool) { return 0, false }
