//go:build !linux

package relay

import "net"

// established always returns true, because the TCP state is not available on this system.
func established(int) bool { return true }

// limitUnsent is needed only on Linux.
func limitUnsent(net.Conn) {}
