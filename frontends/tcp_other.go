//go:build !linux

package frontends

import "net"

// ReadTCPState returns false, because this platform does not report the state of a socket.
func ReadTCPState(net.Conn) (state TCPState, ok bool) { return TCPState{}, false }
