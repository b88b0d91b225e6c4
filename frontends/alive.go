package frontends

import (
	"net"
	"syscall"
)

// PeerAlive reports, without blocking, whether the other end of c is still connected. When it cannot tell, it returns
// true. That happens if the socket cannot be inspected, or if unread input hides a disconnect.
func PeerAlive(c net.Conn) bool {
	sc, ok := Unwrap(c).(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return false // the connection is already closed
	}
	alive := true
	// Use raw.Control to access the socket, because raw.Read fails once the connection's read deadline has passed.
	err = raw.Control(func(fd uintptr) { alive = socketAlive(int(fd), IsTLS(c)) })
	return alive && err == nil
}
