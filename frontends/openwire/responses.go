package openwire

import (
	"cmp"
	"time"

	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
)

// flushed runs after each write to the socket.
func (c *conn) flushed() {
	c.Lock()
	defer c.Unlock()
	if c.advisoryBytes > 0 {
		c.advisoryBytes = 0
		c.writeAdvisoriesLocked()
	}
}

// beginCommit counts a command of the given size as pending. Call endCommitLocked when its result is known.
func (c *conn) beginCommit(size int) {
	c.Lock()
	defer c.Unlock()
	c.Requests.Begin(size)
}

// endCommitLocked undoes beginCommit and responds to the command.
func (c *conn) endCommitLocked(h wire.Header, size int, err error) {
	c.Requests.End(size)
	c.NotifyLocked()
	c.respondLocked(h, err)
}

// endCommit is endCommitLocked for a caller without the lock, such as a core callback.
func (c *conn) endCommit(h wire.Header, size int, err error) {
	c.Lock()
	defer c.Unlock()
	c.endCommitLocked(h, size, err)
}

// awaitCommits blocks until the connection's earlier commands are durable or the connection is stopped.
func (c *conn) awaitCommits() {
	c.CommitAcks()
	c.Wait(c.Requests.Idle)
}

func (c *conn) respond(h wire.Header, err error) {
	if err != nil || h.ResponseRequired {
		c.Lock()
		defer c.Unlock()
		c.respondLocked(h, err)
	}
}

// respondLocked reports the result of the command with header h. If the client is not waiting for the result, only a
// failure is reported, which reaches the application's ExceptionListener.
func (c *conn) respondLocked(h wire.Header, err error) {
	switch {
	case err == nil && h.ResponseRequired:
		c.writeLocked(&wire.Response{CorrelationID: h.CommandID})
	case err == nil, c.StoppedLocked():
	case destination.Unavailable(err), c.faultTolerant && push.ShardLost(err):
		c.Activity().SetCause(err)
		// Send no exception, so that a failover client reconnects and repeats the command.
		c.clean = true
		c.StopLocked()
	case h.ResponseRequired:
		c.ReportError(err)
		c.writeLocked(&wire.ExceptionResponse{CorrelationID: h.CommandID, Exception: c.exceptionOf(err)})
	default:
		c.ReportError(err)
		c.errorAt = time.Now()
		c.writeLocked(&wire.ConnectionError{ConnectionID: c.id, Exception: c.exceptionOf(err)})
	}
}

// writeLocked queues a command that holds no application message.
func (c *conn) writeLocked(cmd wire.Command) {
	before := c.BufferedLocked()
	b, err := wire.Append(c.BufferLocked(), cmd, cmp.Or(c.version, wire.MaxVersion))
	c.WriteLocked(b)
	c.Requests.Responded(c.BufferedLocked() - before)
	if err != nil {
		c.server.LogError("encoding a command failed", err)
		c.StopLocked()
	}
}

// endLocked stops the connection. If the reason is not nil and the peer has negotiated OpenWire, the peer is told.
func (c *conn) endLocked(reason error) {
	c.Activity().SetCause(reason)
	if c.version != 0 {
		c.respondLocked(wire.Header{}, reason)
	}
	c.StopLocked()
}
