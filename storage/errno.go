package storage

import (
	"errors"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// Windows system error codes. Go does not translate them to POSIX errors such as ENOSPC.
const (
	windowsSharingViolation  syscall.Errno = 32
	windowsHandleDiskFull    syscall.Errno = 39
	windowsDiskFull          syscall.Errno = 112
	windowsDiskQuotaExceeded syscall.Errno = 1295
)

// isWindowsError reports whether the process runs on Windows and err has one of the given codes.
func isWindowsError(err error, codes ...syscall.Errno) bool {
	var code syscall.Errno
	return runtime.GOOS == "windows" && errors.As(err, &code) && slices.Contains(codes, code)
}

// isNoSpace reports whether err indicates a full disk or an exceeded quota.
func isNoSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) ||
		isWindowsError(err, windowsDiskFull, windowsHandleDiskFull, windowsDiskQuotaExceeded)
}

// isExhausted reports whether err indicates a possibly temporary shortage of disk space or file descriptors.
func isExhausted(err error) bool {
	return isNoSpace(err) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// isLocked reports whether err means that the directory lock is already held.
func isLocked(err error) bool {
	return errors.Is(err, syscall.EAGAIN) || isWindowsError(err, windowsSharingViolation) ||
		strings.Contains(err.Error(), "lock held by current process")
}
