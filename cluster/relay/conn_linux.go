package relay

import "golang.org/x/sys/unix"

// tcpEstablished is TCP_ESTABLISHED of Linux's tcp_states.h.
const tcpEstablished = 1

// established reports whether neither side has closed the connection.
func established(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	// An error means that fd is not a TCP socket. Its state is then unknown, so assume that it is open.
	return err != nil || info.State == tcpEstablished
}
