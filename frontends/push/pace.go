package push

import (
	"slices"
	"time"

	"github.com/leasemq/broker/frontends"
)

const (
	// minWindow is how much output may wait in the kernel while the client's receive window is closed. Without waiting
	// output, TCP would not probe the window.
	minWindow = 4 << 10

	// The kernel does not signal that a window has opened, so it is polled. Each pause is a fraction of the time that the
	// window has been closed, so that the client still has input to work on when the pause ends.
	minWindowPause      = 200 * time.Microsecond
	maxWindowPause      = time.Second
	windowPauseFraction = 8
)

// pacer limits a connection's deliveries to the client's TCP receive window; see ConsumeOptions.DeletesOnWrite. The kernel
// would otherwise accept megabytes for a slow client, and drop them if the connection is reset. Responses are not limited.
type pacer struct {
	timer  *Timer    // calls checkWindow; nil while the window is open
	closed time.Time // when the window closed
}

// startPacingLocked paces the deliveries for the rest of the connection.
func (c *Conn) startPacingLocked() {
	if c.out.pacer != nil {
		return
	}
	c.out.pacer = new(pacer)
	if relayed, ok := frontends.Unwrap(c.Socket).(interface{ LimitBuffering() }); ok {
		relayed.LimitBuffering() // the window is that of a standby, which would grow it to megabytes
	}
	c.paceLocked()
}

// paceLocked updates how much of the write buffer deliveries may use. If that is nothing, it schedules the next check.
func (c *Conn) paceLocked() {
	p := c.out.pacer
	if p == nil || c.out.closed {
		return
	}
	room := int64(HighWater)
	if tcp, ok := frontends.ReadTCPState(c.Socket); ok {
		room = min(room, max(tcp.Window, minWindow)-tcp.Unsent)
	}
	c.out.withheld = HighWater - room
	switch {
	case room > 0:
		p.timer.Stop()
		p.timer = nil
	case p.timer == nil:
		p.closed = time.Now()
		p.timer = AfterFunc(minWindowPause, c.checkWindow)
	default:
		p.timer.Reset(min(max(time.Since(p.closed)/windowPauseFraction, minWindowPause), maxWindowPause))
	}
}

// checkWindow resumes the deliveries if the client's window has opened.
func (c *Conn) checkWindow() {
	c.Lock()
	defer c.Unlock()
	c.paceLocked()
	if c.out.free() > 0 {
		c.WakeLocked()
	}
}

// yieldLocked moves a consumer that is being served behind the others of a paced connection. The window often has room for
// only one batch, which goes to the consumer that is woken first.
func (k *Consumer) yieldLocked() {
	c := k.conn
	if c.out.pacer != nil {
		i := slices.Index(c.consumers, k)
		c.consumers = append(slices.Delete(c.consumers, i, i+1), k)
	}
}
