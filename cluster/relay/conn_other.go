//go:build !linux

package relay

// established always returns true, because the TCP state is not available on this system.
func established(int) bool { return true }
