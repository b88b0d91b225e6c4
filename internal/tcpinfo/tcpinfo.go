// Package tcpinfo reports how far the output of a TCP connection has got. Only Linux provides that information.
package tcpinfo

import "time"

const (
	// minWindow is how much output may wait in the kernel while the peer's receive window is closed. Without waiting
	// output, TCP would not probe the window.
	minWindow = 4 << 10

	minPause      = 200 * time.Microsecond
	maxPause      = time.Second
	pauseFraction = 8
)

// State describes the output of a TCP socket, in bytes. A field is 0 if the kernel is too old to report it.
type State struct {
	Acked  int64 // acknowledged by the peer since the connection was opened
	Unsent int64 // written, but not yet sent by the kernel
	Window int64 // the part of the peer's receive window that the kernel has not used yet
	Closed bool  // the connection has ended, as after a reset, so the kernel will send nothing more
}

// Room returns how many more bytes can be written without piling up in the kernel. It may be negative.
func (s State) Room() int64 { return max(s.Window, minWindow) - s.Unsent }

// Pause returns how soon to check a socket again that has had no room since the given time, because the kernel does not
// signal new room. The result is a fraction of that time, so that the peer still has input to work on when the pause ends.
func Pause(since time.Time) time.Duration {
	return min(max(time.Since(since)/pauseFraction, minPause), maxPause)
}
