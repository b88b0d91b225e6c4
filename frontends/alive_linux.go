package frontends

import (
	"encoding/binary"
	"syscall"
)

// tcpEstablished is TCP_ESTABLISHED from Linux's tcp_states.h.
const tcpEstablished = 1

// socketAlive reports whether the peer still has the socket fd open.
//   - For plain TCP, it peeks at the socket. If there is unread data, the peer counts as connected.
//   - For TLS, it asks the kernel for the TCP state. Unread data would prove nothing, because a TLS peer sends a
//     close_notify alert when it disconnects.
func socketAlive(fd int, isTLS bool) bool {
	if !isTLS {
		return peekAlive(fd)
	}
	// TCP_INFO returns a struct tcp_info, whose first byte is the connection's TCP state. Reading only the first four
	// bytes, as an int, is therefore enough.
	v, err := syscall.GetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_INFO)
	if err != nil {
		return peekAlive(fd) // fd is not a TCP socket
	}
	var b [4]byte
	binary.NativeEndian.PutUint32(b[:], uint32(v))
	return b[0] == tcpEstablished
}
