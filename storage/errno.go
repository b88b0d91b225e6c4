package storage

import (
	"errors"
	"runtime"
	"strings"
	"syscall"

	"github.com/leasemq/broker/internal/errmatch"
)

// windowsSharingViolation is a Windows system error code. Go does not translate it to a POSIX error.
const windowsSharingViolation syscall.Errno = 32

// isExhausted reports whether err indicates a possibly temporary shortage of disk space or file descriptors.
func isExhausted(err error) bool {
	return errmatch.NoSpace(err) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// isLocked reports whether err means that the directory lock is already held.
func isLocked(err error) bool {
	if runtime.GOOS == "windows" && errors.Is(err, windowsSharingViolation) {
		return true
	}
	return errors.Is(err, syscall.EAGAIN) || strings.Contains(err.Error(), "lock held by current process")
}
