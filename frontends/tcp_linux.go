package frontends

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// TCPProgress returns how many bytes the peer of c has acknowledged, and how many written bytes the kernel has yet to send.
// Both are 0 if they are unknown.
func TCPProgress(c net.Conn) (acked, unsent int64) {
	sc, ok := Unwrap(c).(syscall.Conn)
	if !ok {
		return 0, 0
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return 0, 0
	}
	_ = raw.Control(func(fd uintptr) { // fails only if the socket is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			acked = int64(info.Bytes_acked)
			unsent = int64(info.Notsent_bytes)
		}
	})
	return acked, unsent
}
