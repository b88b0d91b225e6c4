package frontends

import (
	"encoding/binary"
	"syscall"
)

// tcpEstablished is TCP_ESTABLISHED from Linux's tcp_states.h.
const tcpEstablished = 1

// socketAlive reports whether the peer has neither closed nor reset fd. A TLS peer sends a close_notify alert before
// closing, which peekAlive would mistake for data from a live peer. For TLS, the TCP state is checked instead.
func socketAlive(fd int, isTLS bool) bool {
	if !isTLS {
		return peekAlive(fd)
	}
	// The state is the first byte of struct tcp_info.
	v, err := syscall.GetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_INFO)
	if err != nil {
		return peekAlive(fd) // fd is not a TCP socket
	}
	var b [4]byte
	binary.NativeEndian.PutUint32(b[:], uint32(v))
	return b[0] == tcpEstablished
}
