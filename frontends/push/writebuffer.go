package push

import (
	"errors"
	"io"
	"os"
	"slices"
	"time"
	"weak"

	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/internal/bulk"
)

// HighWater is the number of unsent bytes at which message deliveries pause.
//
// Responses to the client's requests do not pause. To keep responses from piling up, the frontend must stop reading
// requests when too much output is waiting.
const HighWater = 256 << 10

const (
	maxPooledBuffer = 64 << 10 // larger buffers are pooled by size, in Server.largeBuffers
	// writeChunk is the size of the pieces in which output is written. Each piece gets a new deadline, so a client that
	// reads slowly but steadily does not time out.
	writeChunk   = 64 << 10
	abortTimeout = 20 * time.Millisecond // write timeout after AbortLocked
	hurryTimeout = 500 * time.Millisecond
)

// writeBuffer holds a connection's unsent output. An idle connection has no buffer memory and no writer goroutine.
type writeBuffer struct {
	buf      *[]byte // borrowed from Server.buffers, or nil
	queued   int64   // total bytes accepted by WriteLocked
	flushed  int64   // total bytes written to the socket
	reserved int64   // space set aside for messages that consumers are about to write
	// confirm is true if buf holds output that must not be sent until core.Client.ConfirmPrimary has succeeded.
	confirm bool
	writing bool // a goroutine is writing the buffer to the socket
	closed  bool // further writes are discarded
	aborted bool // a write failed, or AbortLocked was called
}

func (w *writeBuffer) free() int64 { return HighWater - (w.queued - w.flushed) - w.reserved }

// BufferLocked returns the write buffer. Append to it and pass the result to WriteLocked before unlocking.
func (c *Conn) BufferLocked() []byte {
	if c.out.buf == nil {
		c.out.buf = borrow[byte](&c.server.buffers)
	}
	return *c.out.buf
}

// GrowLocked is like BufferLocked, for a caller that is about to append about n bytes. If the output is large, it moves
// to a pooled buffer that has enough room. Slices from earlier calls to BufferLocked become invalid.
func (c *Conn) GrowLocked(n int) []byte {
	b := c.BufferLocked()
	if size := len(b) + n; size > max(cap(b), maxPooledBuffer) {
		grown := bulk.Append(c.server.largeBuffers.Get(max(size, 2*len(b))), b)
		c.server.recycle(c.out.buf)
		c.out.buf = &grown
	}
	return *c.out.buf
}

// WriteLocked queues output for sending. b must be the slice from BufferLocked with the new bytes appended.
//
// Output to a logged-in client is not sent until [core.Client.ConfirmPrimary] has confirmed that this node is still the
// primary. This keeps a deposed primary from responding. If the confirmation fails, the connection is closed.
func (c *Conn) WriteLocked(b []byte) {
	if len(b) > len(*c.out.buf) && c.Client != nil && !c.out.closed {
		c.out.confirm = true
	}
	c.WriteStatelessLocked(b)
}

// WriteStatelessLocked queues output that says nothing about queues or sessions, such as a keep-alive or a shutdown
// notice. b must be the slice from BufferLocked with the new bytes appended.
//
// Output from WriteLocked waits until the node confirms that it is still the primary, which can cost a write to the
// replication log. WriteStatelessLocked skips that confirmation.
func (c *Conn) WriteStatelessLocked(b []byte) {
	w := &c.out
	if !w.closed {
		w.queued += int64(len(b) - len(*w.buf))
		c.Account.AddOutput(len(b) - len(*w.buf))
		*w.buf = b
	}
	if len(*w.buf) == 0 {
		c.server.recycle(w.buf)
		w.buf = nil
	} else if !w.writing {
		w.writing = true
		c.server.workers.submit((*writer)(c), c.bucket)
	}
}

// BufferedLocked returns the number of queued bytes not yet written to the socket.
func (c *Conn) BufferedLocked() int64 { return c.out.queued - c.out.flushed }

// FlushedLocked returns the total number of bytes written to the socket.
func (c *Conn) FlushedLocked() int64 { return c.out.flushed }

// WaitFlushedLocked blocks until all output is written and OnFlush has returned, or until the socket fails. It releases
// the lock while it waits.
func (c *Conn) WaitFlushedLocked() { c.WaitLocked(func() bool { return !c.out.writing }) }

// AbortLocked gives up on a slow client. Current and later writes time out almost at once, and closing the socket will
// not wait for the client.
//
// The caller may still write a final response, and must then call StopLocked.
func (c *Conn) AbortLocked() {
	c.out.aborted = true
	_ = c.Socket.SetWriteDeadline(time.Now().Add(abortTimeout))
}

// HurryLocked gives the client a short time to read the remaining output, then aborts the connection. Call it when
// disconnecting a client. Without this limit, a client that has stopped reading could hold on to its unacknowledged
// messages.
func (c *Conn) HurryLocked() {
	conn := weak.Make(c) // the timer must not keep a finished connection in memory; see Server.closeSocket
	time.AfterFunc(hurryTimeout, func() {
		c := conn.Value()
		if c == nil {
			return
		}
		c.Lock()
		defer c.Unlock()
		if c.out.writing {
			c.AbortLocked()
		}
	})
}

func (s *Server) recycle(buf *[]byte) {
	if cap(*buf) <= maxPooledBuffer {
		*buf = (*buf)[:0]
		s.buffers.Put(buf)
	} else {
		s.largeBuffers.Put(*buf)
	}
}

// writer is the task that empties a connection's write buffer.
type writer Conn

func (w *writer) run() {
	c := (*Conn)(w)
	c.Lock()
	for c.out.buf != nil {
		buf := c.out.buf
		c.out.buf = nil
		if err := c.flushLocked(*buf); err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) && !c.out.aborted {
				c.Traffic().Add(traffic.Stalls, 1)
				c.Activity().SetCause(errors.New("the client stopped reading"))
			}
			c.Activity().SetCause(err)
			c.out.buf = nil
			c.out.aborted = true
			c.StopLocked()
			c.Unlock()
			c.server.options.Host.Logger.Debug("connection lost",
				"frontend", c.server.options.Name, "peer", c.Socket.RemoteAddr(), "error", err)
			c.Lock()
		} else if c.OnFlush != nil {
			c.Unlock()
			c.OnFlush()
			c.Lock()
		}
		c.Account.AddOutput(-len(*buf))
		c.server.recycle(buf)
		c.changed.Broadcast()
	}
	c.out.writing = false
	c.Unlock()
}

// flushLocked writes b to the socket, releasing the lock during each write.
func (c *Conn) flushLocked(b []byte) error {
	if c.out.confirm {
		c.out.confirm = false
		client := c.Client // another login can replace it once the lock is released
		c.Unlock()
		err := client.ConfirmPrimary()
		c.Lock()
		if err != nil {
			return err
		}
	}
	var out io.Writer = c.Socket
	if ws, ok := c.Socket.(*webSocket); ok && !c.server.options.BinaryOnly && len(b) > writeChunk {
		// A chunk can end inside a UTF-8 character. That is valid for a fragment, but not for a whole text message.
		out = &fragmentWriter{socket: ws, message: b}
	}
	for chunk := range slices.Chunk(b, writeChunk) {
		timeout := c.server.options.stallTimeout
		if c.out.aborted {
			timeout = abortTimeout
		}
		// Hold the lock while setting the deadline. Otherwise this call could overwrite a deadline set by AbortLocked.
		if err := c.Socket.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
			return err
		}
		c.Unlock()
		_, err := out.Write(chunk)
		c.Lock()
		if err != nil {
			return err
		}
	}
	if c.out.free() <= 0 {
		c.WakeLocked()
	}
	c.out.flushed += int64(len(b))
	return nil
}
