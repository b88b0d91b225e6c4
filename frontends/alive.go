package frontends

import (
	"context"
	"net"
	"syscall"
	"time"
)

// lateRead is how long ReadLate waits.
const lateRead = 100 * time.Millisecond

// ReadLate reads again when a deadline has ended a read of c: a peer may have sent in
// time what could not be seen, since the process was paused or had no processor. ctx
// ends before the deadline is set that ends c.
func ReadLate(ctx context.Context, c net.Conn, p []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(lateRead)); err != nil {
		return 0, err
	}
	if ctx.Err() != nil {
		return 0, ctx.Err()
	}
	return c.Read(p)
}

// PeerAlive reports, without blocking, whether c's peer is still connected. It returns true if unread input
// is pending or the socket cannot be inspected.
func PeerAlive(c net.Conn) bool {
	sc, ok := Unwrap(c).(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return false // already closed
	}
	alive := true
	// Use Control, because Read fails once the read deadline has passed.
	err = raw.Control(func(fd uintptr) { alive = socketAlive(int(fd), IsTLS(c)) })
	return alive && err == nil
}
