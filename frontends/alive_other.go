//go:build !(linux || darwin || dragonfly || freebsd || netbsd || openbsd)

package frontends

// socketAlive assumes that the peer is connected, because this platform cannot peek at a socket.
func socketAlive(int, bool) bool { return true }
