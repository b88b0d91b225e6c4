package push

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/tcpinfo"
)

// StallTimeout is how long a connection's output may make no progress while something else is waiting for it. Otherwise,
// a client may take any time to read.
const StallTimeout = time.Minute

// StallCheckInterval is how often unsent output is checked for progress.
const StallCheckInterval = 5 * time.Second

// minWatchedBytes spares connections with little output a timer. They delay nobody; see budget.Account.DelaysOthers.
const minWatchedBytes = 4 << 10

// The reasons for closing a stalled connection.
var (
	errMissedHeartBeat = errors.New("the client missed its heart-beat")
	errDelaysOthers    = fmt.Errorf("%w: deliveries are waiting for memory, and the client has read nothing for %v",
		budget.ErrExhausted, StallTimeout)
	errUnreadResponses = fmt.Errorf("%w: the client has sent requests without reading the responses for %v",
		budget.ErrExhausted, StallTimeout)
)

// stallWatch follows the progress of a connection's output.
type stallWatch struct {
	timer    *Timer    // calls checkStall
	progress int64     // see progressLocked
	since    time.Time // when it last changed
}

// watchStallLocked starts checking the output for progress, unless there is little of it.
func (c *Conn) watchStallLocked() {
	if c.out.stall == nil && c.BufferedLocked() > minWatchedBytes {
		c.out.stall = &stallWatch{timer: AfterFunc(StallCheckInterval, c.checkStall), since: time.Now()}
	}
}

// progressLocked returns a number that changes whenever the client reads or acknowledges something. Completed writes alone
// do not show that, because the kernel wakes a blocked writer only when much of the socket's buffer is free.
func (c *Conn) progressLocked() int64 {
	counts := c.Traffic()
	tcp, _ := tcpinfo.Read(frontends.Unwrap(c.Socket))
	return int64(counts.Load(traffic.BytesOut)+counts.Load(traffic.Acknowledged)) + tcp.Acked
}

// behindLocked reports whether output waits for the client, here or in the kernel.
func (c *Conn) behindLocked() bool {
	tcp, _ := tcpinfo.Read(frontends.Unwrap(c.Socket))
	return tcp.Unsent > 0 || c.BufferedLocked() > minWatchedBytes
}

// windowClosed reports whether output piles up in the kernel, because the client's receive window is closed.
func (c *Conn) windowClosed() bool {
	tcp, _ := tcpinfo.Read(frontends.Unwrap(c.Socket))
	return tcp.Room() <= 0
}

func (c *Conn) checkStall() {
	c.Lock()
	err := c.stallErrorLocked()
	if err != nil {
		c.WarnStalledLocked(err)
	}
	c.Unlock()
	if err != nil {
		c.Handler.Close(err)
	}
}

// stallErrorLocked returns why the connection must be closed, or else schedules the next check and returns nil.
func (c *Conn) stallErrorLocked() error {
	if c.out.closed || c.BufferedLocked() <= minWatchedBytes {
		c.out.stall = nil
		return nil
	}
	w := c.out.stall
	if progress := c.progressLocked(); progress != w.progress {
		w.progress = progress
		w.since = time.Now()
	}
	switch {
	case time.Since(w.since) < StallTimeout || c.Client == nil: // before login, writes have a deadline
	case c.Account.DelaysOthers():
		return errDelaysOthers
	case c.Requests.tooManyResponses():
		return errUnreadResponses // the handler has stopped reading, so it would not notice missed heart-beats
	}
	w.timer.Reset(StallCheckInterval)
	return nil
}

// WarnStalledLocked counts and logs that the connection is being closed because its output has stalled.
func (c *Conn) WarnStalledLocked(reason error) {
	c.Traffic().Add(traffic.Stalls, 1)
	c.warnSlowLocked(reason)
}

// WarnOverflow counts and logs that the connection is being closed by the overflow policy of one of its subscriptions.
func (c *Conn) WarnOverflow(reason error) {
	c.Traffic().Add(traffic.SlowSubscribers, 1)
	c.Lock()
	defer c.Unlock()
	c.warnSlowLocked(reason)
}

// warnSlowLocked logs a rate-limited warning about a client that has logged in.
func (c *Conn) warnSlowLocked(reason error) {
	c.server.slowConsumers.Warn(c.Socket.RemoteAddr(), "user", c.Client.Principal().Name, "reason", reason)
}
