//go:build !linux

package messaging

import "os"

// awaitRead returns at once, because there is no portable way for a writer to learn whether a pipe has been read.
func awaitRead(*os.File, <-chan struct{}) error { return nil }
