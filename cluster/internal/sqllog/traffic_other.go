//go:build !linux

package sqllog

import "net"

// traffic returns 0, because the TCP counters are not available on this system.
func traffic(net.Conn) uint64 { return 0 }
