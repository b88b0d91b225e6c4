package relay

import (
	"net"

	"golang.org/x/sys/unix"
)

// tcpEstablished is TCP_ESTABLISHED of Linux's tcp_states.h.
const tcpEstablished = 1

// established reports whether neither side has closed the connection.
func established(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	// An error means that fd is not a TCP socket. Its state is then unknown, so assume that it is open.
	return err != nil || info.State == tcpEstablished
}

// limitUnsent makes writes to a slow client proceed in small steps, so that the primary sees its progress. By default, the
// kernel wakes a blocked writer only when a third of a buffer of several megabytes is free.
func limitUnsent(c net.Conn) {
	const unsentBytes = 8 * bufferBytes // enough to keep a fast link busy between two writes
	_ = control(c, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, unsentBytes) })
}
