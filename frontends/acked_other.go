//go:build !linux

package frontends

import "net"

// BytesAcked returns 0, because this platform does not report how many bytes a TCP peer has acknowledged.
func BytesAcked(net.Conn) int64 { return 0 }
