//go:build !linux

package tcpinfo

import "net"

// Read returns false, because this platform does not report the state of a socket.
func Read(net.Conn) (state State, ok bool) { return State{}, false }
