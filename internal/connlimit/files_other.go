//go:build !unix

package connlimit

// OpenFiles returns 0, because this system has no known limit on open files.
func OpenFiles() int { return 0 }
