//go:build !unix

package storage

import "github.com/cockroachdb/pebble/v2/vfs"

// mapFile returns nil, which makes the caller use ordinary writes.
func mapFile(vfs.File, int) []byte { return nil }

func unmapFile([]byte) error { return nil }
