package relay

import (
	"net"
	"syscall"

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
func limitUnsent(c net.Conn, bytes int) {
	_ = control(c, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes) })
}

// awaitWritable waits until c has less unsent output than limitUnsent allows, or until its write deadline. Write does not
// wait for that, because it first fills the last segment, which holds up to 64 KiB.
func awaitWritable(c net.Conn) error {
	sc, ok := c.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Write(func(fd uintptr) bool {
		// An unsuccessful poll also makes the kernel signal the runtime when the socket becomes writable.
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, 0)
		return ready > 0 || err != nil
	})
}
