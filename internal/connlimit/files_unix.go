//go:build unix

package connlimit

import (
	"math"
	"syscall"
)

// OpenFiles returns the number of files that the process may open, or 0 if there is no known limit.
func OpenFiles() int {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil || limit.Cur > math.MaxInt32 {
		return 0
	}
	return int(limit.Cur)
}
