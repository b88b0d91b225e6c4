//go:build darwin || dragonfly || freebsd || netbsd || openbsd

package frontends

// socketAlive reports whether the peer has neither closed nor reset fd.
func socketAlive(fd int, _ bool) bool { return peekAlive(fd) }
