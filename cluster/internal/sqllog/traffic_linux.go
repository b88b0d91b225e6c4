package sqllog

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// traffic returns how many bytes have arrived at either end of a TCP connection, or 0 if that is unknown. Counting writes
// would not do, because they return as soon as the kernel has buffered the data.
func traffic(socket net.Conn) (bytes uint64) {
	conn, ok := socket.(syscall.Conn)
	if !ok {
		return 0
	}
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				bytes = info.Bytes_acked + info.Bytes_received
			}
		})
	}
	return bytes
}
