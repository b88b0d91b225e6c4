package errmatch

import (
	"runtime"
	"syscall"
)

// Windows system error codes. Go does not translate them to POSIX errors such as ENOSPC.
const (
	windowsHandleDiskFull    syscall.Errno = 39
	windowsDiskFull          syscall.Errno = 112
	windowsDiskQuotaExceeded syscall.Errno = 1295
)

// NoSpace reports whether err indicates a full disk or an exceeded quota.
func NoSpace(err error) bool {
	if runtime.GOOS == "windows" && Any(err, windowsHandleDiskFull, windowsDiskFull, windowsDiskQuotaExceeded) {
		return true
	}
	return Any(err, syscall.ENOSPC, syscall.EDQUOT)
}
