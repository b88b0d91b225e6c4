//go:build linux || darwin || dragonfly || freebsd || netbsd || openbsd

package frontends

import "syscall"

// peekAlive checks fd for EOF or an error without consuming input.
func peekAlive(fd int) bool {
	var b [1]byte
	n, _, err := syscall.Recvfrom(fd, b[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	switch err {
	case nil:
		return n > 0 // reading 0 bytes means that the peer closed the connection
	case syscall.EAGAIN, syscall.EINTR:
		return true
	}
	return false
}
