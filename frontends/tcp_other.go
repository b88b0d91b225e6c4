//go:build !linux

package frontends

import "net"

// TCPProgress returns zeros, because this platform does not report the acknowledged and unsent bytes of a socket.
func TCPProgress(net.Conn) (acked, unsent int64) { return 0, 0 }
