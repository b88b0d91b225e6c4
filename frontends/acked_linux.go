package frontends

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// BytesAcked returns how many bytes the TCP peer of c has acknowledged, or 0 if that is unknown.
func BytesAcked(c net.Conn) (n int64) {
	sc, ok := Unwrap(c).(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // fails only if the socket is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			n = int64(info.Bytes_acked)
		}
	})
	return n
}
