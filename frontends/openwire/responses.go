package openwire

import (
	"cmp"

	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
)

// While any of these limits is reached, the broker stops reading the client's commands.
const (
	maxPendingCommands = 1024
	maxPendingBytes    = 8 << 20 // total size of the messages that await their commit
	// maxResponseBytes limits the total size of unsent responses. Unsent messages do not count, so that a client that
	// is slow to read its messages can still acknowledge them.
	maxResponseBytes = 1 << 20
)

// backlog counts the work that a connection's commands have left unfinished.
type backlog struct {
	commands, bytes int // commands that await their commit, and their size
	// These two fields together count the bytes of responses that have not been sent yet.
	//   - oldResponses covers those queued before the latest socket write ended. The next write sends them.
	//   - newResponses covers those queued since then.
	oldResponses, newResponses int64
}

func (b *backlog) hasCapacity() bool {
	return b.commands < maxPendingCommands && b.bytes <= maxPendingBytes && b.oldResponses+b.newResponses < maxResponseBytes
}

// flushed runs after each write to the socket.
func (c *conn) flushed() {
	c.Lock()
	defer c.Unlock()
	c.backlog.oldResponses, c.backlog.newResponses = min(c.backlog.newResponses, c.BufferedLocked()), 0
}

// beginCommit counts a command of the given size as pending. Call endCommitLocked when its result is known.
func (c *conn) beginCommit(size int) {
	c.Lock()
	defer c.Unlock()
	c.backlog.commands++
	c.backlog.bytes += size
}

// endCommitLocked undoes beginCommit and responds to the command.
func (c *conn) endCommitLocked(h wire.Header, size int, err error) {
	c.backlog.commands--
	c.backlog.bytes -= size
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
func (c *conn) awaitCommits() { c.Wait(func() bool { return c.backlog.commands == 0 }) }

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
	case unavailable(err), c.faultTolerant && push.ShardLost(err):
		// Send no exception, so that a failover client reconnects and repeats the command.
		c.clean = true
		c.StopLocked()
	case h.ResponseRequired:
		c.server.counters.exceptions.Add(1)
		c.writeLocked(&wire.ExceptionResponse{CorrelationID: h.CommandID, Exception: c.server.exceptionOf(err)})
	default:
		c.server.counters.exceptions.Add(1)
		c.writeLocked(&wire.ConnectionError{ConnectionID: c.id, Exception: c.server.exceptionOf(err)})
	}
}

// writeLocked queues a command that holds no application message.
func (c *conn) writeLocked(cmd wire.Command) {
	before := c.BufferedLocked()
	b, err := wire.Append(c.BufferLocked(), cmd, cmp.Or(c.version, wire.MaxVersion))
	c.WriteLocked(b)
	c.backlog.newResponses += c.BufferedLocked() - before
	if err != nil {
		c.server.LogError("encoding a command failed", err)
		c.StopLocked()
	}
}

// endLocked stops the connection. If the reason is not nil and the peer has negotiated OpenWire, the peer is told.
func (c *conn) endLocked(reason error) {
	if c.version != 0 {
		c.respondLocked(wire.Header{}, reason)
	}
	c.StopLocked()
}
