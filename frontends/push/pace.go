package push

import (
	"net"
	"slices"
	"time"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/tcpinfo"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// slowClientAfter is how long a window must have been closed for reopenGrace to apply, so that fast clients never wait.
	slowClientAfter = 50 * time.Millisecond
	// reopenGrace is enough for a busy broker to execute the requests that have already arrived.
	reopenGrace = 5 * time.Millisecond
)

// pacer limits a connection's deliveries to the client's TCP receive window; see ConsumeOptions.DeletesOnWrite. The kernel
// and a standby would otherwise accept megabytes for a slow client, and drop them when the connection ends. Responses are not
// limited.
type pacer struct {
	timer  *Timer    // calls checkWindow; nil while the window is open
	closed time.Time // when the window closed
	opened time.Time // when it was first seen open again, or zero
}

// remainingGrace returns how much longer deliveries must wait although the client has room. A client that closes first
// unsubscribes, and then discards its input, which opens the window. Its requests must take effect before the window is
// filled again.
func (p *pacer) remainingGrace(room int64) time.Duration {
	if room <= 0 || p.timer == nil {
		p.opened = time.Time{}
		return 0
	}
	if p.opened.IsZero() {
		p.opened = time.Now()
	}
	if p.opened.Sub(p.closed) < slowClientAfter {
		return 0
	}
	return reopenGrace - time.Since(p.opened)
}

// clientRoom returns how many more bytes the client at a socket has room to receive, or HighWater if that is unknown.
func clientRoom(socket net.Conn) int64 {
	socket = frontends.Unwrap(socket)
	if relayed, ok := socket.(interface{ ClientRoom() (int64, bool) }); ok {
		if room, ok := relayed.ClientRoom(); ok {
			return room
		}
	}
	if tcp, ok := tcpinfo.Read(socket); ok {
		return tcp.Room()
	}
	return HighWater
}

// paceLocked updates how much of the write buffer deliveries may use. If that is nothing, it schedules the next check.
func (c *Conn) paceLocked() {
	p := c.out.pacer
	if p == nil || c.out.closed {
		return
	}
	room := min(clientRoom(c.Socket), HighWater)
	if grace := p.remainingGrace(room); grace > 0 {
		p.timer.Reset(grace)
		return
	}
	c.out.withheld = HighWater - room
	switch {
	case room > 0:
		p.timer.Stop()
		p.timer = nil
	case p.timer == nil:
		p.closed = time.Now()
		p.timer = AfterFunc(tcpinfo.Pause(p.closed), c.checkWindow)
	default:
		p.timer.Reset(tcpinfo.Pause(p.closed))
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

// awaitSent waits until the kernel has sent a socket's output, which can be most of a large message. Once the socket is
// closed, any input would make the kernel drop that output, and a standby keeps reporting its client's room. The wait ends at
// shutdown, or after StallTimeout without progress.
func (s *Server) awaitSent(socket net.Conn) {
	var unsent int64
	var since time.Time
	for {
		tcp, _ := tcpinfo.Read(frontends.Unwrap(socket))
		if tcp.Unsent != unsent {
			unsent = tcp.Unsent
			since = time.Now()
		}
		finished := unsent == 0 || tcp.Closed
		if finished || time.Since(since) >= StallTimeout || !wait.For(s.ctx.Done(), tcpinfo.Pause(since)) {
			return
		}
	}
}
